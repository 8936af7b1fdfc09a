#pragma once

#include <fstream>

#include <redis_lock/client.hpp>
#include <redis_lock/options.hpp>

#include "measure.hpp"
#include "support/no_lock_analysis.hpp"
#include "support/redis.hpp"

namespace redis_lock_benchmark {

/// Returns the number of threads of this process.
[[nodiscard]] inline double thread_count() {
  std::ifstream status{"/proc/self/status"};
  for (std::string word; status >> word && word != "Threads:";) {
  }
  double count = 0;
  status >> count;
  return count;
}

/// Holds many locks of one Client, and counts the threads and connections that they need.
template <class Locking>
class Renewed {
 public:
  /// Acquires `count` locks. `name_of(i)` returns the name of lock i.
  template <class NameOf>
  Renewed(const RedisServer& server, int count, const redis_lock::Options& options, NameOf name_of)
      : redis_(server.endpoint()), client_(server.endpoint()) {
    connections_before_ = redis_.info("connected_clients");
    threads_before_ = thread_count();
    for (int i = 0; i < count; ++i) {
      locks_.push_back(std::make_unique<Locking>(client_, name_of(i), options));
      locks_.back()->lock();
    }
  }

  [[nodiscard]] double threads() const { return thread_count() - threads_before_; }
  [[nodiscard]] double connections() const {
    return static_cast<double>(redis_.info("connected_clients") - connections_before_);
  }
  [[nodiscard]] bool all_owned() const {
    return std::all_of(locks_.begin(), locks_.end(),
                       [](const auto& lock) { return lock->owns_lock(); });
  }

 private:
  mutable redis_lock_test::Redis redis_;
  const redis_lock::Client client_;
  std::vector<std::unique_ptr<Locking>> locks_;
  long long connections_before_ = 0;
  double threads_before_ = 0;
};

}  // namespace redis_lock_benchmark
