#pragma once

#include <atomic>
#include <cstdint>
#include <thread>
#include <utility>

#include <redis_lock/detail/base/cancellation.hpp>
#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/failure.hpp>
#include <redis_lock/detail/base/fork.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/base/system.hpp>
#include <redis_lock/detail/base/system_socket.hpp>
#include <redis_lock/detail/base/thread.hpp>
#include <redis_lock/error.hpp>

namespace redis_lock::detail {

/// Knows whether exit() is running. One thread then destroys static objects, while the others
/// continue, and may still use these objects. So the library follows three rules during exit():
///
/// - Destructors of locks and Clients free nothing, and stop no thread: see Survivor.
/// - These destructors send the pending releases, because the I/O loop may not get to them in time.
/// - Other threads pause briefly before they acquire a lock, because the process would end before
///   they could release it: see wait_for_possible_exit().
class ExitState {
 public:
  /// Returns whether the calling thread is running exit().
  [[nodiscard]] static bool is_exiting_thread() noexcept {
    return exiting_thread_ == this_thread_number();
  }
  /// Returns whether the calling thread may be running exit(). Also true for any thread that is
  /// destroying its thread_local variables, which cannot be distinguished from exit(): see
  /// detect_exit_on_this_thread().
  [[nodiscard]] static bool may_be_exiting_thread() noexcept {
    return is_exiting_thread() || thread_state() == ThreadState::ending;
  }
  /// Returns whether any thread is running exit().
  [[nodiscard]] static bool is_any_thread_exiting() noexcept { return exiting_thread_ != 0; }
  /// Returns whether a thread other than the caller is running exit().
  [[nodiscard]] static bool is_other_thread_exiting() noexcept {
    return is_any_thread_exiting() && !is_exiting_thread();
  }

  /// If another thread is running exit(), returns the time before which the caller must not try to
  /// acquire a lock, so that the process can end first. Otherwise returns Time::min(). The delay is
  /// short (acquire_pause), because a static destructor may be waiting for the caller.
  [[nodiscard]] static Time acquire_pause_end() {
    detect_exit_on_this_thread();
    if (!is_exit_handler_registered_ && !is_exit_handler_registered_.exchange(true))
      system::ExitFunctions::add(on_exit_started);
    return is_other_thread_exiting() ? acquire_pause_end_.load() : Time::min();
  }
  /// Sleeps until acquire_pause_end(), so that an exit() on another thread can finish. Throws
  /// Failure if `cancellation` is requested meanwhile, or if the lock object of the thread's
  /// AcquireScope is destroyed. `cancellation` may be null.
  ///
  /// It polls, because the destructor of any lock object would have to wake it. A condition
  /// variable for that would be a static object, which exit() may already have destroyed.
  static void wait_for_possible_exit(const Cancellation* cancellation) {
    const auto time = acquire_pause_end();
    if (time == Time::min()) return;
    while (Time::clock::now() < time) {
      const auto* const is_closed = AcquireScope::closed_flag();
      if ((is_closed && *is_closed) || (cancellation && cancellation->requested()))
        throw Failure{errc::connection_failed, "the program is ending"};
      std::this_thread::sleep_for(milliseconds{1});
    }
  }

  /// Returns true until record_wait_timeout() has been called max_wait_timeouts times during this
  /// exit(). Does not wait. While the result is true, the destructor of a lock object that another
  /// thread holds waits a moment for that thread to unlock. Without the limit, each lock of a large
  /// MultiLock, or each reader, would delay exit() further.
  [[nodiscard]] static bool may_wait_for_holders() noexcept {
    return wait_timeout_count_ < max_wait_timeouts;
  }
  /// Records that exit() has waited for another thread until the timeout.
  static void record_wait_timeout() noexcept { ++wait_timeout_count_; }

  /// A guard for the whole work of a library thread that calls the application. If the application
  /// calls exit() there, the library knows it before any static object is destroyed.
  ///
  /// It also keeps dlclose() from unloading the library under the thread: the C library unloads no
  /// code that the destructor of a thread_local variable needs. To a destructor, dlclose()
  /// is the same as exit(), so it would not stop the thread.
  struct LibraryThread : Pinned {
    LibraryThread() noexcept {
      detect_exit_on_this_thread();
      thread_state() = ThreadState::in_library_work;
    }
    ~LibraryThread() { thread_state() = ThreadState::running; }
  };

  /// A member of each object whose memory must survive exit().
  class Survivor {
   public:
    /// Returns whether the calling thread runs exit(), and the object is older than that call. A
    /// younger object, such as a local variable of a static destructor, is destroyed as usual.
    [[nodiscard]] bool must_survive_exit() const noexcept {
      return is_exiting_thread() && !was_created_during_exit_;
    }

   private:
    const bool was_created_during_exit_ = is_exiting_thread();
  };

  /// Scope guard that marks the calling thread as acquiring a lock in Redis. `is_closed` becomes
  /// true when the lock object is destroyed.
  ///
  /// While another thread runs exit(), the acquiring thread sleeps briefly in
  /// wait_for_possible_exit(), so that the process can end before it takes a lock. Meanwhile exit()
  /// may destroy the lock object, if that object is static. `is_closed` then ends the sleep, so
  /// that the thread can undo what it has begun in Redis.
  struct AcquireScope : Pinned {
    explicit AcquireScope(const std::atomic<bool>& is_closed) noexcept {
      closed_flag() = &is_closed;
    }
    ~AcquireScope() { closed_flag() = nullptr; }
    /// Returns the `is_closed` flag of the calling thread's scope, or null outside a scope.
    [[nodiscard]] static const std::atomic<bool>*& closed_flag() noexcept {
      return ForkSafeThreadLocal<AcquireScope, const std::atomic<bool>*>::get();
    }
  };

 private:
  /// How long other threads delay their acquisitions, counted from the start of exit().
  static constexpr milliseconds acquire_pause{500};
  static constexpr int max_wait_timeouts = 5;

  enum class ThreadState : unsigned char {
    running,
    in_library_work,  // the thread has a LibraryThread, so only exit() can end it
    ending,           // its thread_local variables are being destroyed, or have been
  };
  [[nodiscard]] static ThreadState& thread_state() noexcept {
    return ForkSafeThreadLocal<ExitState, ThreadState>::get();
  }

  /// Makes an exit() on the calling thread run on_exit_started() before it destroys any static
  /// object. This works only on the main thread and on a LibraryThread. exit() first destroys the
  /// thread_local variables of its thread, and then runs the function that was registered last. On
  /// other threads, the destructor of such a variable cannot distinguish exit() from the end of the
  /// thread. With musl, exit() does not destroy the thread_local variables first, so static objects
  /// may be destroyed before on_exit_started() runs, whichever thread exits.
  static void detect_exit_on_this_thread() noexcept {
    struct ThreadEndHook : Pinned {
      ~ThreadEndHook() {
        const auto before = std::exchange(thread_state(), ThreadState::ending);
        if (before == ThreadState::in_library_work || system::is_main_thread())
          system::ExitFunctions::add(on_exit_started);
      }
    };
    thread_local const ThreadEndHook of_thread;
    static_cast<void>(of_thread);
  }

  /// The exit handler. Records the exiting thread, and shuts down the connections that are blocked
  /// in Redis, so that this process leaves the queues of waiters.
  static void on_exit_started() {
    if (exiting_thread_ != 0) return;
    acquire_pause_end_ = Time::clock::now() + acquire_pause;
    wait_timeout_count_ = 0;
    exiting_thread_ = this_thread_number();
    system::OpenSockets::of_this_copy().shut_down_waiting();
  }

  /// The this_thread_number() of the thread that runs exit(), or 0 if there is none.
  static inline std::atomic<std::uint64_t> exiting_thread_{0};
  static inline std::atomic<Time> acquire_pause_end_{Time{}};
  /// The number of calls of record_wait_timeout() since exit() began.
  static inline std::atomic<int> wait_timeout_count_{0};
  static inline std::atomic<bool> is_exit_handler_registered_{false};
  /// Calls detect_exit_on_this_thread() at start-up, because the main thread may never acquire a
  /// lock. Also resets the state in a forked child, which keeps running even if its parent is
  /// exiting.
  static inline const int startup_registration_ =
      (detect_exit_on_this_thread(), system::at_fork_in_child([] { exiting_thread_ = 0; }));
};

}  // namespace redis_lock::detail
