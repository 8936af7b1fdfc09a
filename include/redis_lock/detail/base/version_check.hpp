#pragma once

// Detects parts of one process that were built with different versions of the library. The
// constructor of Client runs the check. endpoint.hpp and options.hpp include this header, so that
// each file of a program registers its version in the compiled form, too.

#include <atomic>
#include <stdexcept>
#include <string>

#include <redis_lock/detail/base/config.hpp>
#include <redis_lock/version.hpp>

namespace redis_lock::detail {

/// Records the library versions whose symbols are shared in this process, for example by two shared
/// libraries whose functions the dynamic linker has merged. Versions detect each other through this
/// struct, so it must never change. The numbers are values of REDIS_LOCK_VERSION.
struct MetReleases {
  /// The first version that was registered, and a different one. Each is 0 if there is none.
  static inline std::atomic<int> first{0}, other{0};

  /// Records `release` in `first` if that is 0, or in `other` if `first` is a different version.
  /// Returns `release`, for the initializer of a variable.
  static int add(int release) noexcept {
    int none = 0;
    if (!first.compare_exchange_strong(none, release) && none != release) other = release;
    return release;
  }
};

/// Registers the version of this translation unit when its program or shared library is loaded. It
/// is not `inline`, because the linker would then keep only one of the initializers.
[[maybe_unused]] static const int this_version = MetReleases::add(REDIS_LOCK_VERSION);

/// Throws std::logic_error if two different versions have been registered, because their functions
/// are incompatible.
inline void require_one_version() {
  // The constructor of a static Client may run before the initializers of the compiled library.
  MetReleases::add(REDIS_LOCK_VERSION);
  const int other = MetReleases::other;
  if (other == 0) return;
  const auto text = [](int release) {
    return std::to_string(release / 10000) + '.' + std::to_string(release / 100 % 100) + '.' +
           std::to_string(release % 100);
  };
  throw std::logic_error("redis_lock: parts of this process were built with release " +
                         text(MetReleases::first) + ", others with " + text(other) +
                         ", and they share functions that do not fit together: build all with one "
                         "release, or the shared libraries with -fvisibility=hidden");
}

}  // namespace redis_lock::detail
