#pragma once

#include <cstdint>
#include <string>

namespace redis_lock_test::campaign {

struct WorkerConfig {
  int slot = 0;        ///< The index of the worker's role, and of its row in the Board.
  int process = 0;     ///< The worker's number in the history.
  std::string folder;  ///< The folder of the history and the Board.
  std::string uris;    ///< One URI, or those of a quorum's nodes, separated by spaces.
  std::uint64_t seed = 0;
};

/// The main function of a worker process. Runs its role until Board::finish is set.
void work(const WorkerConfig& config);

}  // namespace redis_lock_test::campaign
