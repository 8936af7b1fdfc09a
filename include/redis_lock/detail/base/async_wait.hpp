#pragma once

// The interfaces between a lock object, its asynchronous waits, and their receivers.

#include <atomic>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <utility>

#include <redis_lock/detail/base/cancellation.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/base/system_condition.hpp>
#include <redis_lock/error.hpp>

namespace redis_lock::detail {

/// The waits that must end before their owner is destroyed. The owner is a lock object, or an event
/// loop of the application. Thread-safe.
class WaitList : Pinned {
 public:
  /// A wait that can be registered in a WaitList. Unless the member has been removed earlier, its
  /// destructor must begin with remove(), because end_all() waits for that call.
  class Member : Pinned {
   public:
    virtual ~Member() = default;
    /// Ends the wait because its owner is being destroyed. Does not block for long.
    virtual void cancel_for_destruction() noexcept = 0;
    /// Called after cancel_for_destruction(). Blocks while an application callback of this wait is
    /// running and uses the list's owner (a lock object or an event loop). Does not block if called
    /// from that callback. The default implementation does nothing.
    virtual void await_callback() noexcept {}
    /// Stops posting to the list's owner, an event loop that has begun to shut down.
    /// cancel_for_destruction() follows later. The default implementation does nothing.
    virtual void suspend() noexcept {}
  };

  /// Registers `member` by a weak reference, and returns true. Returns false, and adds nothing, if
  /// end_all() has been called: the caller must then end the wait immediately.
  [[nodiscard]] bool add(const std::shared_ptr<Member>& member) {
    const std::lock_guard guard{mutex_};
    if (has_ended_) return false;
    members_.emplace(member.get(), member);
    if (is_suspended_) member->suspend();
    return true;
  }
  /// Unregisters `member` without ending its wait. Does nothing if it is not registered.
  void remove(const Member& member) noexcept {
    const std::lock_guard guard{mutex_};
    members_.erase(&member);
    member_removed_.notify_all();
  }

  /// Suspends all members, including those that are added later. end_all() must follow.
  void suspend_all() noexcept {
    {
      const std::lock_guard guard{mutex_};
      is_suspended_ = true;
    }
    for (auto member = member_after(nullptr); member; member = member_after(member.get()))
      member->suspend();
  }

  /// Ends all members, and then waits for their running callbacks. The order matters, because the
  /// callback of one member may be waiting for another member. Afterwards add() fails, and further
  /// calls of end_all() do nothing.
  void end_all() noexcept {
    {
      const std::lock_guard guard{mutex_};
      if (has_ended_.exchange(true) || members_.empty()) return;
    }
    for (auto member = member_after(nullptr); member; member = member_after(member.get()))
      member->cancel_for_destruction();
    for (auto member = member_after(nullptr); member; member = member_after(member.get()))
      member->await_callback();
  }
  /// Returns a flag that is false until end_all() begins to end the waits, and true from then on.
  [[nodiscard]] const std::atomic<bool>& has_ended() const noexcept { return has_ended_; }

 private:
  /// Returns the next member after `previous`, or null if there is none. Pass null to get the first
  /// member.
  ///
  /// If another thread is destroying the next member, blocks until that thread has called remove(),
  /// and then continues with the following member. That thread may have just used the list's owner,
  /// for example by posting to an event loop. Without the synchronisation in remove(), that use
  /// would race with the owner's destruction.
  [[nodiscard]] std::shared_ptr<Member> member_after(const Member* previous) noexcept {
    std::unique_lock guard{mutex_};
    for (;;) {
      const auto next = members_.upper_bound(previous);
      if (next == members_.end()) return nullptr;
      if (auto member = next->second.lock()) return member;
      member_removed_.wait(guard);
    }
  }

  std::mutex mutex_;
  ConditionVariable member_removed_;
  std::atomic<bool> has_ended_{false};                      // written with mutex_ held
  bool is_suspended_ = false;                               // guarded by mutex_
  std::map<const Member*, std::weak_ptr<Member>> members_;  // guarded by mutex_
};

/// Scope guard for a blocking call, such as lock(), that is made from a callback. Another thread
/// may destroy the lock object meanwhile, and that destructor waits for the object's callbacks. The
/// guard lets the destructor cancel the call, so that the destructor need not wait until the call
/// ends by itself.
class ReentrantCallGuard : Pinned {
 public:
  /// Registers the call in `waits`, the list of the lock object. `given` is the call's own
  /// Cancellation. If `given` is null, the guard provides one. If the lock object is already being
  /// destroyed, cancels the call immediately.
  ReentrantCallGuard(std::shared_ptr<WaitList> waits, Cancellation* given)
      : waits_(std::move(waits)), wait_list_entry_(std::make_shared<Member>()) {
    wait_list_entry_->cancellation = given ? given : &fallback_cancellation_;
    if (!waits_->add(wait_list_entry_)) cancellation()->request();
  }
  ~ReentrantCallGuard() {
    waits_->remove(*wait_list_entry_);
    const std::lock_guard guard{wait_list_entry_->mutex};
    wait_list_entry_->cancellation = nullptr;
  }

  /// Returns the Cancellation that the blocking call must observe. Never null.
  [[nodiscard]] Cancellation* cancellation() const noexcept {
    return wait_list_entry_->cancellation;
  }
  /// Returns whether the destruction of the lock object has begun. If so, the object may already be
  /// gone.
  [[nodiscard]] bool is_closed() const noexcept { return waits_->has_ended(); }

 private:
  struct Member final : WaitList::Member {
    /// Cancels the blocking call, unless it has already returned.
    void cancel_for_destruction() noexcept override {
      const std::lock_guard guard{mutex};
      if (cancellation) cancellation->request();
    }
    std::mutex mutex;
    /// Cancels the call; null once the call has returned. Guarded by `mutex`, except that the
    /// calling thread may read it without the mutex.
    Cancellation* cancellation = nullptr;
  };

  Cancellation fallback_cancellation_;
  const std::shared_ptr<WaitList> waits_;
  const std::shared_ptr<Member> wait_list_entry_;
};

/// The result of an asynchronous wait: the lock was acquired, an error occurred, or the wait was
/// cancelled. If no member is set, the wait timed out.
struct WaitOutcome {
  std::optional<Error> error{};
  bool is_acquired = false;
  bool is_cancelled = false;
};

/// Interface of an asynchronous wait, independent of the class of the lock. Thread-safe.
class PendingAcquisition : public WaitList::Member {
 public:
  /// Ends the wait without the lock, unless its outcome has already been taken. If a callback has
  /// taken the outcome, that callback has begun by the time this function returns. Does not wait
  /// for Redis or for the end of the callback. Does nothing in a forked child.
  virtual void cancel() noexcept = 0;
  /// Returns the outcome of the wait, at most once. Returns nothing if there is no outcome yet: the
  /// receiver will then be called again. If the lock was acquired, the calling thread becomes its
  /// holder, and the destructor of the lock object waits for on_outcome_delivered(), unless that
  /// destructor runs on this thread. Call take_outcome() through CompletionScope.
  [[nodiscard]] virtual std::optional<WaitOutcome> take_outcome() noexcept = 0;
  /// Records that the application's callback is about to run with the outcome from take_outcome().
  virtual void on_callback_starting() noexcept = 0;
  /// Records that the outcome from take_outcome() has been delivered, so that the lock object may
  /// be destroyed.
  virtual void on_outcome_delivered() noexcept = 0;
};

/// Scope in which a receiver takes the outcome of an asynchronous wait and hands it to the
/// application. The destructor of the lock object waits for the end of this scope. So declare the
/// scope first, then anything that may own the lock object, and then the lock guard.
class CompletionScope : Pinned {
 public:
  /// Takes the outcome of the wait `from`, if it has one, and stores it in `outcome`.
  explicit CompletionScope(PendingAcquisition& from) noexcept
      : outcome(from.take_outcome()), acquisition_(from) {}
  ~CompletionScope() {
    if (outcome) acquisition_.on_outcome_delivered();
  }

  /// Records that the application's callback is about to run. Call it immediately before the
  /// callback.
  void on_callback_starting() const noexcept { acquisition_.on_callback_starting(); }

  /// The outcome of the wait. If it is empty, there is none yet, and the receiver will be called
  /// again.
  const std::optional<WaitOutcome> outcome;

 private:
  PendingAcquisition& acquisition_;
};

/// Interface of the object that is notified when the outcome of an asynchronous wait is ready.
class WaitReceiver : Pinned {
 public:
  enum class Kind : unsigned char {
    callback,    // receive() calls the application
    poster,      // receive() calls a function of the application that posts to its event loop
    event_loop,  // receive() posts to an event loop, and never blocks: it needs no callback thread
  };

  explicit WaitReceiver(Kind of) noexcept : kind(of) {}
  virtual ~WaitReceiver() = default;

  /// Takes the outcome from `from`, or asks an event loop to take it. Called with no mutex held.
  /// Runs on a callback thread, except for Kind::event_loop, where it may run on any thread.
  virtual void receive(const std::shared_ptr<PendingAcquisition>& from) noexcept = 0;

  const Kind kind;
  /// The wait that this object receives the outcome of. Set before the wait begins.
  std::weak_ptr<PendingAcquisition> acquisition;
};

}  // namespace redis_lock::detail
