#pragma once

#include <filesystem>
#include <iterator>

namespace redis_lock_test {

/// Returns how many file descriptors this process has open, including the one that counts them.
/// Needs Linux.
[[nodiscard]] inline int open_descriptors() {
  const std::filesystem::directory_iterator all{"/proc/self/fd"};
  return static_cast<int>(std::distance(begin(all), end(all)));
}

}  // namespace redis_lock_test
