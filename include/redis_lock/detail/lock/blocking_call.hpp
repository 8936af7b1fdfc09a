#pragma once

// The steps of a blocking call, such as lock(). LockState::acquire() takes them in order.

#include <algorithm>
#include <memory>
#include <optional>
#include <string>
#include <system_error>
#include <utility>

#include <redis_lock/detail/base/async_wait.hpp>
#include <redis_lock/detail/base/cancellation.hpp>
#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/exit_state.hpp>
#include <redis_lock/detail/base/failure.hpp>
#include <redis_lock/detail/base/gate.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/base/system.hpp>
#include <redis_lock/detail/lock/entry_points.hpp>
#include <redis_lock/detail/lock/event_dispatcher.hpp>
#include <redis_lock/detail/lock/local_state.hpp>
#include <redis_lock/detail/lock/wait_reporter.hpp>
#include <redis_lock/detail/protocol/error_messages.hpp>
#include <redis_lock/detail/protocol/lock_commands.hpp>
#include <redis_lock/event.hpp>

namespace redis_lock::detail {

/// One blocking call that acquires a lock, from its start to become_holder() or end_without_lock().
///
/// The lock object can be closed during any step: by exit(), by a callback, or by a thread that
/// destroys the object while this call runs in one of its callbacks. So the caller checks
/// may_continue() before each step, and end_without_lock() undoes what the steps have done.
///
/// If a step throws, the destructor leaves the gate, and then reports the failure to on_wait_ended.
///
/// Threads. Only the calling thread uses this object.
template <class Backend>
class BlockingCall : Pinned {
 public:
  using LeasePtr = LocalState<Backend>::LeasePtr;

  /// `operation` is the function name for error messages. `cancellation` may be null.
  BlockingCall(LocalState<Backend>& state, const char* operation, const Deadline& deadline,
               Cancellation* cancellation)
      : state_(state),
        operation_name_(operation),
        deadline_(deadline),
        cancellation_(cancellation) {
    if (!is_in_callback_ || !may_continue()) return;
    // The destructor of the lock object waits for callbacks, so it must be able to end this call.
    cancellation_ = reentrant_call_guard_.emplace(state.pending_waits, cancellation).cancellation();
    kept_alive_ = {state.pending_waits, state.dispatcher};
  }

  /// Returns false if an earlier step has ended the wait, or if the lock object is closed.
  [[nodiscard]] bool may_continue() noexcept {
    if (status_ == CallStatus::running && pending_waits_.has_ended())
      status_ = CallStatus::object_closed;
    return status_ == CallStatus::running;
  }

  /// Blocks until it is this caller's turn among the callers of the lock object. Ends the wait at
  /// the deadline, or on cancellation.
  void enter_gate() {
    end_reporter_.emplace(state_.dispatcher);
    thread_lifetime_token_ = &system::thread_lifetime_token();
    contended_ = !state_.gate.try_enter();
    called_at_ = Time::clock::now();
    const auto leave_gate_without_lock = [this] {
      state_.leave_gate_without_lock(ReleaseMode::blocking);
    };
    if (contended_ && !(deadline_.at() > called_at_ &&
                        state_.gate.enter(deadline_, cancellation_,
                                          FunctionRef<void()>{leave_gate_without_lock})))
      return end_as_timed_out_or_cancelled();
    leave_gate_guard_.gate = &state_.gate;
  }

  /// Takes over the lock if the previous holder has handed it off, and returns whether it did.
  [[nodiscard]] bool accept_handoff() {
    acquired_at_ = state_.accept_handoff(ReleaseMode::blocking);
    return acquired_at_.has_value();
  }

  [[nodiscard]] AcquireArguments<Backend> make_arguments(const Deadline& retry_deadline,
                                                         AwaitedValue* awaited_value) const {
    auto arguments = state_.make_arguments(deadline_, retry_deadline);
    arguments.cancellation = cancellation_;
    arguments.awaited_value = awaited_value;
    return arguments;
  }

  /// Prepares for Backend::acquire(). If an earlier caller of this lock object found Redis
  /// unreachable, counts that outage against this call's retry time. Also starts the renewer, and
  /// pauses if another thread runs exit(). Throws Failure.
  void prepare_request(AcquireArguments<Backend>& arguments) {
    arguments.outage_since = state_.inherit_outage(called_at_);
    requested_at_ = contended_ ? Time::clock::now() : called_at_;
    if (state_.renewer_if_needed) state_.renewer_if_needed->start();
    ExitState::wait_for_possible_exit(cancellation_);
  }

  /// Handles the result of Backend::acquire(). Makes `lease` the latest acquisition if it
  /// `is_granted`, and otherwise ends the wait.
  void on_result(bool is_granted, LeasePtr lease, const AcquireArguments<Backend>& arguments) {
    state_.outage.clear();
    contended_ = contended_ || arguments.contended;
    if (arguments.awaited_value && arguments.awaited_value->found) {
      end_reporter_->record_success();
      status_ = CallStatus::ended_without_lock;
    } else if (is_granted) {
      acquired_at_ = state_.adopt_granted_lease(std::move(lease));
    } else {
      end_as_timed_out_or_cancelled();
    }
  }

  /// Handles a Failure of prepare_request() or Backend::acquire(). Throws it as an Error, unless
  /// the call was cancelled or the lock object is closed, which may have caused the Failure.
  void on_failure(const Failure& failure, const AcquireArguments<Backend>& arguments) {
    if (!may_continue()) return;
    if (cancellation_ && cancellation_->requested()) return end_as_timed_out_or_cancelled();
    if (requested_at_)
      state_.record_outage(failure, *requested_at_, arguments.outage_since,
                           arguments.retry_deadline);
    throw end_reporter_->record_failure(error_of(operation_name_, dispatcher_.name(), failure));
  }

  /// Makes the calling thread the holder, which stays inside the gate. Then notifies on_event,
  /// which may destroy the lock object.
  void become_holder() {
    end_reporter_->record_success();
    leave_gate_guard_.gate = nullptr;
    const auto waited = *acquired_at_ - called_at_;
    if (const auto lease = state_.mark_held_by_this_thread(called_at_, *acquired_at_, contended_,
                                                           *thread_lifetime_token_))
      lease->dispatcher->notify({Event::Kind::acquired, {}, lease->id, waited});
  }

  /// Leaves the gate, and notifies on_wait_ended. If the lock object is closed, releases whatever
  /// the call has acquired, and throws operation_canceled.
  ///
  /// During exit(), an exception could abort the program. So the call first waits as if the lock
  /// were held, and returns normally at its deadline or its cancellation.
  void end_without_lock() {
    if (status_ == CallStatus::ended_without_lock) {
      if (leave_gate_guard_.gate) std::exchange(leave_gate_guard_.gate, nullptr)->leave();
      end_reporter_.reset();
      // The destructor of the lock object cancels calls that come from callbacks. Such a call must
      // throw, and not look like an ordinary timeout.
      if (!reentrant_call_guard_ || !pending_waits_.has_ended()) return;
    }
    const auto message =
        error_prefix(operation_name_, dispatcher_.name());  // while the object exists
    if (acquired_at_)
      (void)state_.stop_renewing_and_release(state_.latest_lease, ReleaseMode::blocking);
    if (std::exchange(leave_gate_guard_.gate, nullptr))
      state_.leave_gate_without_lock(ReleaseMode::blocking);
    if (ExitState::is_other_thread_exiting() && !is_in_callback_) {
      const auto now = Time::clock::now();
      sleep_until(std::clamp(deadline_.at(), now, now + longest_block_at_exit), cancellation_);
      if (Time::clock::now() < now + longest_block_at_exit) return;
    }
    throw std::system_error(std::make_error_code(std::errc::operation_canceled),
                            message + "the lock object is being destroyed");
  }

 private:
  enum class CallStatus : unsigned char {
    running,
    ended_without_lock,  // by the deadline, a cancellation or the awaited value
    object_closed        // the lock object is being destroyed, or is gone
  };

  /// How long a call on a closed lock object blocks during exit() before it throws.
  static constexpr milliseconds longest_block_at_exit{10'000};

  void end_as_timed_out_or_cancelled() noexcept {
    (void)end_reporter_->record_timeout_or_cancellation(contended_, cancellation_);
    status_ = CallStatus::ended_without_lock;
  }

  LocalState<Backend>& state_;
  const WaitList& pending_waits_ = *state_.pending_waits;
  const EventDispatcher& dispatcher_ = *state_.dispatcher;
  /// The owners of pending_waits_ and dispatcher_, in case the lock object is destroyed while this
  /// call is outside the gate. Null unless the call comes from a callback.
  std::pair<std::shared_ptr<WaitList>, std::shared_ptr<EventDispatcher>> kept_alive_;
  const char* const operation_name_;
  const Deadline& deadline_;
  Cancellation* cancellation_;
  const bool is_in_callback_ = state_.this_thread.is_in_callback();

  CallStatus status_ = CallStatus::running;
  bool contended_ = false;  // true if another acquisition held or wanted the lock
  const std::shared_ptr<const void>* thread_lifetime_token_ = nullptr;
  Time called_at_{};
  std::optional<Time> requested_at_;  // when this caller began to talk to Redis, if it has
  std::optional<Time> acquired_at_;   // when the lock was granted or handed off, if it was

  // Members are destroyed in reverse order: leave_gate_guard_ leaves the gate before end_reporter_
  // calls on_wait_ended.
  std::optional<ReentrantCallGuard> reentrant_call_guard_;  // set if the call comes from a callback
  std::optional<BlockingWaitReporter> end_reporter_;        // set by enter_gate()
  LeaveGate leave_gate_guard_{nullptr};
};

}  // namespace redis_lock::detail
