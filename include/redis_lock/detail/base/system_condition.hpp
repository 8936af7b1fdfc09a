#pragma once

// The operating-system layer for timed waits on a condition variable.

#ifndef _WIN32
#include <pthread.h>
#endif

#include <chrono>
#include <condition_variable>
#include <ctime>
#include <mutex>
#include <new>

#include <redis_lock/detail/base/system.hpp>

namespace redis_lock::detail {

/// A std::condition_variable whose timed wait ignores the wall clock.
///
/// The standard class waits by the wall clock with musl, and with a libstdc++ that was built for an
/// old glibc, even if it is given a steady time. If that clock is set back, the I/O loop would
/// sleep through its renewals, and another process could get the lock. So this class hides the
/// standard timed waits, and names the clock itself. Call wait_until() to wait for a Time.
class ConditionVariable : private std::condition_variable {
 public:
  using std::condition_variable::notify_all;
  using std::condition_variable::notify_one;
  using std::condition_variable::wait;

#if !defined(_WIN32) && !defined(__APPLE__)
  /// Replaces the native condition variable, whose clock is fixed when it is initialized. That is
  /// needed even if this file's waits name their clock, because code that was built for an older
  /// glibc may wait on the same object. Throws std::bad_alloc on systems that allocate here, such
  /// as FreeBSD.
  ConditionVariable() {
    pthread_condattr_t attributes;
    if (::pthread_condattr_init(&attributes) != 0) throw std::bad_alloc{};
    ::pthread_condattr_setclock(&attributes, CLOCK_MONOTONIC);
    ::pthread_cond_destroy(native_handle());
    const int error = ::pthread_cond_init(native_handle(), &attributes);
    ::pthread_condattr_destroy(&attributes);
    if (error != 0) throw std::bad_alloc{};
  }
#endif

  /// Waits until notified, but for no longer than `duration`, which must not be negative, and must
  /// fit into a time_t. May wake spuriously.
  void wait_at_most(std::unique_lock<std::mutex>& guard, std::chrono::nanoseconds duration) {
#if defined(REDIS_LOCK_HAS_CLOCK_WAITS)
    const auto end = system::monotonic_time_after(duration);
    ::pthread_cond_clockwait(native_handle(), guard.mutex()->native_handle(), CLOCK_MONOTONIC,
                             &end);
#elif !defined(REDIS_LOCK_HAS_POSIX_THREADS)
    (void)wait_for(guard, duration);  // Windows itself takes only relative timeouts
#elif defined(_WIN32) || defined(__APPLE__)
    const auto timeout = system::to_timespec(duration);
    ::pthread_cond_timedwait_relative_np(native_handle(), guard.mutex()->native_handle(), &timeout);
#else
    const auto end = system::monotonic_time_after(duration);
    ::pthread_cond_timedwait(native_handle(), guard.mutex()->native_handle(), &end);
#endif
  }
};

}  // namespace redis_lock::detail
