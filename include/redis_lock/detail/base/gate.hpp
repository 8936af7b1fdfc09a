#pragma once

// The queue in which the threads of one process wait for a lock object.

#include <atomic>
#include <cstddef>
#include <list>
#include <mutex>
#include <new>
#include <utility>

#include <redis_lock/detail/base/cancellation.hpp>
#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/base/system_condition.hpp>

namespace redis_lock::detail {

/// The local mutex of a lock object. Threads that share the object queue here, so that only one of
/// them at a time talks to Redis.
///
/// A std::timed_mutex would not do: any thread may leave the gate, not only the one that entered,
/// and a wait can be cancelled. Asynchronous waiters share the same queue, through enqueue(). As
/// with std::mutex, whoever enters sees all memory writes that were made before the gate was left.
///
/// There are two ways out. leave() admits waiters in arrival order. leave_unordered() admits
/// whichever thread gets there first, which can save a context switch. It is used when the leaving
/// thread hands the lock off within the process.
///
/// Thread-safe. Entering a free gate is one atomic operation; mutex_ guards the queue.
class Gate {
 public:
  /// An entry in the queue. It must stay alive until it has entered or called dequeue().
  class Waiter : Pinned {
   protected:
    Waiter() = default;
    virtual ~Waiter() = default;

   private:
    friend Gate;
    /// Prompts the waiter to check soon whether it can enter. Called with the gate's mutex held.
    virtual void wake() noexcept = 0;
    /// The waiter's list node. It is spliced into queue_ during a wait, so that queueing does not
    /// allocate.
    std::list<Waiter*> spare_list_node_{this};
    const std::list<Waiter*>::iterator queue_position_ = spare_list_node_.begin();
    /// is_admitted_ is true if leave() has admitted this waiter. is_woken_ is true if
    /// leave_unordered() has woken this waiter, and it has not checked the gate yet. Both are
    /// guarded by mutex_.
    bool is_admitted_ = false, is_woken_ = false;
  };

  /// If the gate is free, enters it and returns true. Otherwise returns false. Never blocks.
  [[nodiscard]] bool try_enter() noexcept {
    bool open = false;
    return is_occupied_.compare_exchange_strong(open, true);
  }

  /// Blocks until the calling thread has entered, and returns true. Returns false if `deadline`
  /// passes or `cancellation`, which may be null, is requested first.
  ///
  /// The wait can also end with an exception, from a user's clock or from pthread_cancel(). If the
  /// thread has been admitted by then, this function calls `abandon_turn()`, which must leave the
  /// gate.
  [[nodiscard]] bool enter(const Deadline& deadline, Cancellation* cancellation,
                           const FunctionRef<void()>& abandon_turn) {
    if (try_enter()) return true;
    WaitingThread waiter;
    const Cancellation::Subscription wakes{cancellation, mutex_, waiter.changed};
    if (enqueue(waiter)) return true;
    try {
      std::unique_lock guard{mutex_};
      while (!try_admit(waiter)) {
        if (wakes.wait(guard, deadline)) continue;
        guard.unlock();
        return dequeue(waiter);
      }
      return true;
    } catch (...) {
      if (dequeue(waiter)) abandon_turn();
      throw;
    }
  }

  /// Queues `waiter` without blocking. Returns true if it has entered immediately. Otherwise its
  /// wake() is called when it should try try_enter_queued().
  [[nodiscard]] bool enqueue(Waiter& waiter) {
    const std::lock_guard guard{mutex_};
    waiter.is_admitted_ = false;
    queue_.splice(queue_.end(), waiter.spare_list_node_);
    ++waiter_count_;
    return try_admit(waiter);
  }
  /// Tries to admit a queued waiter, and returns whether it is now inside. Call it after the waiter
  /// was woken.
  [[nodiscard]] bool try_enter_queued(Waiter& waiter) {
    const std::lock_guard guard{mutex_};
    return try_admit(waiter);
  }
  /// Removes a queued waiter. Returns true if the waiter has entered nevertheless, in which case it
  /// must leave.
  [[nodiscard]] bool dequeue(Waiter& waiter) {
    const std::lock_guard guard{mutex_};
    if (waiter.is_admitted_) return true;
    remove(waiter);
    return try_enter();  // leave_unordered() may have relied on this waiter to enter
  }

  /// Admits the first waiter, or frees the gate if nobody waits. Any thread may call it, not only
  /// the one that entered.
  void leave() {
    const std::lock_guard guard{mutex_};
    if (queue_.empty()) {
      is_occupied_ = false;
      return;
    }
    auto& next = *queue_.front();
    remove(next);
    next.is_admitted_ = true;
    next.wake();  // under the mutex: `next` may be destroyed as soon as its thread wakes
  }

  /// Tries to enter the gate permanently, before it is destroyed. Returns true if the caller has
  /// entered and nobody waits. Returns false if another thread is still inside or waits: the gate
  /// must then not be destroyed.
  [[nodiscard]] bool close_forever() noexcept {
    if (!try_enter()) return false;
    const std::lock_guard guard{mutex_};  // the thread that has left may still have it
    return queue_.empty();
  }

  /// If anybody waits, frees the gate for whichever thread comes first, and returns true. If nobody
  /// waits, returns false, and the caller stays inside.
  [[nodiscard]] bool leave_unordered() {
    if (waiter_count_ == 0) return false;
    is_occupied_ = false;
    if (!has_woken_waiter_) wake_front();
    return waiter_count_ != 0 || !try_enter();  // the last waiter may have given up meanwhile
  }

 private:
  /// A thread that is blocked at the gate, and sleeps on the condition variable `changed`.
  struct WaitingThread final : Waiter {
    void wake() noexcept override { changed.notify_one(); }
    ConditionVariable changed;
  };

  // The functions below require mutex_ to be held, except wake_front(), which locks it.

  /// Admits `waiter` if the gate is free. Returns whether the waiter is inside.
  [[nodiscard]] bool try_admit(Waiter& waiter) {
    if (waiter.is_admitted_) return true;
    acknowledge_wake_up(waiter);
    if (!try_enter()) return false;
    remove(waiter);
    return true;
  }

  /// Acknowledges the wake-up of `waiter`, if any, so that the next leave_unordered() wakes a
  /// waiter again.
  void acknowledge_wake_up(Waiter& waiter) {
    if (std::exchange(waiter.is_woken_, false)) has_woken_waiter_ = false;
  }

  void remove(Waiter& waiter) noexcept {
    acknowledge_wake_up(waiter);
    waiter.spare_list_node_.splice(waiter.spare_list_node_.end(), queue_, waiter.queue_position_);
    --waiter_count_;
  }

  /// Wakes the first waiter, which then competes for the gate with any newcomer. Does nothing if
  /// the queue is empty, or if a waiter that was woken earlier has not called acknowledge_wake_up()
  /// yet. Locks mutex_ itself.
  void wake_front() {
    const std::lock_guard guard{mutex_};
    if (queue_.empty() || has_woken_waiter_) return;
    auto& next = *queue_.front();
    has_woken_waiter_ = next.is_woken_ = true;
    next.wake();
  }

  // These three atomics are sequentially consistent. If the last waiter gives up during
  // leave_unordered(), either leave_unordered() sees that nobody waits, or the waiter sees the free
  // gate.
  std::atomic<bool> is_occupied_{false};
  std::atomic<std::size_t> waiter_count_{0};
  /// True while a woken waiter has not checked the gate yet. No other waiter is woken meanwhile.
  std::atomic<bool> has_woken_waiter_{false};
  std::mutex mutex_;
  std::list<Waiter*> queue_;  // guarded by mutex_
};

/// A guard that leaves an entered gate at the end of a scope. Set `gate` to null to stay inside.
struct LeaveGate : Pinned {
  explicit LeaveGate(Gate* entered) : gate(entered) {}
  ~LeaveGate() {
    if (gate) gate->leave();
  }
  Gate* gate;
};

}  // namespace redis_lock::detail
