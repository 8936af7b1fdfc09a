#pragma once

#include <cstdlib>
#include <map>
#include <memory>

#include <dirent.h>
#include <sys/socket.h>

#include "history.hpp"

namespace redis_lock_test::campaign {

/// Measures the resources of this process, and writes them to the history. It keeps its folders of
/// /proc open, so that it also works when the process has no descriptor left.
class UsageMeter {
 public:
  /// Records the usage at the start. `callers` is the number of threads that will use the library.
  UsageMeter(const HistoryFile& history, int process, int callers)
      : history_(history), process_(process), callers_(callers), at_start_(measure()) {
    write(at_start_, "start");
  }

  /// Records each resource whose usage has changed.
  void record() { write(measure(), ""); }
  /// Records the usage after the process has destroyed its Clients.
  void record_end() { write(measure(), "end"); }
  [[nodiscard]] bool is_as_at_start() { return measure() == at_start_; }

 private:
  using Usage = std::map<std::string, std::uint64_t>;  // by the name of the resource
  using Folder = std::unique_ptr<DIR, int (*)(DIR*)>;

  [[nodiscard]] static Folder open_folder(const char* path) {
    Folder folder{::opendir(path), ::closedir};
    if (!folder) throw std::system_error(errno, std::generic_category(), path);
    return folder;
  }

  /// Returns the present entries of a folder whose entries are numbers.
  [[nodiscard]] static std::vector<int> numbers_in(const Folder& folder) {
    std::vector<int> numbers;
    ::rewinddir(folder.get());
    while (const auto* const entry = ::readdir(folder.get())) {
      if (entry->d_name[0] != '.') numbers.push_back(std::atoi(entry->d_name));
    }
    return numbers;
  }

  /// Returns the greatest number of the `descriptors` that are connected to the same server.
  [[nodiscard]] static std::uint64_t most_connections(const std::vector<int>& descriptors) {
    std::map<std::string, std::uint64_t> connections;  // by the bytes of the server's address
    std::uint64_t most = 0;
    for (const int descriptor : descriptors) {
      sockaddr_storage peer{};
      socklen_t size = sizeof peer;
      const bool has_peer =
          ::getpeername(descriptor, reinterpret_cast<sockaddr*>(&peer), &size) == 0;
      if (!has_peer || size == sizeof peer.ss_family) continue;  // a socket pair has no address
      most = std::max(most, ++connections[{reinterpret_cast<const char*>(&peer), size}]);
    }
    return most;
  }

  [[nodiscard]] Usage measure() const {
    const auto descriptors = numbers_in(descriptors_);
    return {{"descriptors", descriptors.size()},
            {"connections", most_connections(descriptors)},
            {"threads", numbers_in(threads_).size()}};
  }

  void write(const Usage& usage, const std::string& outcome) {
    Record record{Event::usage, steady_clock::now(), process_, callers_};
    record.outcome = outcome;
    for (const auto& [resource, count] : usage) {
      record.what = resource;
      record.number = count;
      if (!outcome.empty() || count != written_[resource]) history_.write(record);
    }
    written_ = usage;
  }

  const HistoryFile& history_;
  const int process_, callers_;
  const Folder descriptors_ = open_folder("/proc/self/fd"),
               threads_ = open_folder("/proc/self/task");
  const Usage at_start_;
  Usage written_;
};

}  // namespace redis_lock_test::campaign
