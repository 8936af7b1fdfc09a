#pragma once

// Makes fork() wait while a thread of the library is inside OpenSSL.

#include <array>
#include <atomic>
#include <chrono>
#include <cstddef>
#include <thread>

#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/base/system.hpp>

namespace redis_lock::detail {

#ifdef REDIS_LOCK_TLS

/// A guard for calls of OpenSSL. Any number of threads may have one, and guards may be nested.
///
/// OpenSSL has global mutexes, and no fork handlers. A child that inherits one of these mutexes
/// locked can never open a TLS connection. So fork() waits until no other thread has a guard, and
/// new guards wait until fork() has returned.
class OpensslCall : Pinned {
 public:
  /// fork() first waits for the calls that read files, while brief calls continue. So a fork() does
  /// not delay renewals for as long as another thread loads certificates.
  enum class Kind : unsigned char { reads_files, brief };

  /// Blocks while a fork() is in progress, and then counts the calling thread as inside OpenSSL.
  /// Does nothing if the thread already has a guard.
  explicit OpensslCall(Kind kind = Kind::brief) noexcept {
    static_cast<void>(fork_handlers_registered_);
    if (counts_of_this_thread()) return;
    counts_ = counts_of_this_thread() = &counts_by_kind_[static_cast<std::size_t>(kind)];
    // Sequentially consistent: either fork() sees this thread, or this thread sees the fork().
    for (++counts_->threads; must_wait_for_fork(*counts_); ++counts_->threads) {
      --counts_->threads;
      pause();
    }
  }
  ~OpensslCall() {
    if (!counts_) return;
    --counts_->threads;
    counts_of_this_thread() = nullptr;
  }

 private:
  using Clock = std::chrono::steady_clock;
  /// The state of one Kind of calls.
  struct CallCounts {
    std::atomic<int> threads;  // the number of threads that have a guard
    std::atomic<int> forks;    // the number of forks in progress, which make new guards wait
  };

  /// How long fork() waits at most. A file on a network drive may never arrive.
  static constexpr std::chrono::seconds max_wait_for_calls{10};
  /// How long guards then wait for the end of fork() at most. A fork handler of the application may
  /// use the library, or wait for a thread that does.
  static constexpr std::chrono::milliseconds max_wait_for_fork{500};

  /// Returns a reference to a thread-local pointer. It points to the counters of the Kind of guard
  /// that the calling thread has, and is null if the thread has no guard.
  [[nodiscard]] static CallCounts*& counts_of_this_thread() noexcept {
    thread_local CallCounts* counts = nullptr;
    return counts;
  }
  /// Returns the calling thread's share of `counts.threads`, which counts the threads that have a
  /// guard for one Kind of calls. The share is 1 if that count includes the calling thread, and 0
  /// otherwise. A signal handler may call fork() inside a guard, and fork() must not wait for its
  /// own thread.
  [[nodiscard]] static int own_thread_count(const CallCounts& counts) noexcept {
    return counts_of_this_thread() == &counts ? 1 : 0;
  }
  /// Returns whether a new guard must wait, because a fork() is in progress and is not overdue.
  [[nodiscard]] static bool must_wait_for_fork(const CallCounts& counts) noexcept {
    return counts.forks > 0 && Clock::now() < fork_wait_deadline_.load();
  }
  /// Sleeps briefly between two checks of the counts. Is not a cancellation point.
  ///
  /// Waiting for a condition variable instead is not safe. The child would inherit the waiters of
  /// that variable without their threads, and fork() in a signal handler could find its mutex
  /// locked.
  static void pause() noexcept {
    const PthreadCancelGuard no_cancellation;
    std::this_thread::sleep_for(std::chrono::microseconds{100});
  }

  /// The handler that runs before fork(). For each Kind in turn, makes new guards wait, and blocks
  /// until no other thread has a guard of that Kind. Blocks for max_wait_for_calls at most in
  /// total.
  static void before_fork() noexcept {
    const auto give_up_at = Clock::now() + max_wait_for_calls;
    fork_wait_deadline_ = give_up_at;
    for (auto& counts : counts_by_kind_) {
      ++counts.forks;
      while (counts.threads > own_thread_count(counts) && Clock::now() < give_up_at) pause();
    }
    fork_wait_deadline_ = Clock::now() + max_wait_for_fork;
  }
  /// The handler that runs in the parent after fork(). Lets the waiting guards proceed, unless
  /// another fork() is in progress.
  static void after_fork_in_parent() noexcept {
    for (auto& counts : counts_by_kind_) --counts.forks;
  }
  /// The handler that runs in the child after fork(). Lets new guards proceed, and stops counting
  /// the guards of the other threads, which the child does not have.
  static void after_fork_in_child() noexcept {
    for (auto& counts : counts_by_kind_) {
      counts.threads = own_thread_count(counts);
      counts.forks = 0;
    }
  }

  static inline std::array<CallCounts, 2> counts_by_kind_{};  // in the order of Kind
  /// When new guards stop waiting for the forks that are under way.
  static inline std::atomic<Clock::time_point> fork_wait_deadline_{Clock::time_point{}};
  static inline const int fork_handlers_registered_ =
      system::at_fork(before_fork, after_fork_in_parent, after_fork_in_child);

  CallCounts* counts_ = nullptr;  // null if an outer guard counts this thread
};

#else

/// Without TLS, the guard does nothing.
struct [[maybe_unused]] OpensslCall : Pinned {};

#endif

}  // namespace redis_lock::detail
