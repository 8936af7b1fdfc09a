#pragma once

#include <cstddef>
#include <mutex>
#include <utility>
#include <vector>

namespace redis_lock_test {

/// A thread-safe list, to which callbacks append, and which the test reads.
template <class Value>
class SyncLog {
 public:
  void add(Value value) {
    const std::lock_guard guard{mutex_};
    values_.push_back(std::move(value));
  }
  [[nodiscard]] std::vector<Value> values() const {
    const std::lock_guard guard{mutex_};
    return values_;
  }
  [[nodiscard]] std::size_t size() const { return values().size(); }

 private:
  mutable std::mutex mutex_;
  std::vector<Value> values_;
};

}  // namespace redis_lock_test
