#pragma once

#include <atomic>
#include <random>
#include <string>

namespace redis_lock_test {

/// Returns a name that no other test or process uses, because concurrent tests may share a server.
inline std::string unique_name(const std::string& about = "test") {
  static std::atomic<unsigned> counter{0};
  return about + "-" + std::to_string(std::random_device{}()) + "-" + std::to_string(++counter);
}

}  // namespace redis_lock_test
