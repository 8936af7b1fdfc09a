#pragma once

// The scope guards that count and report a wait that ended without the lock.

#include <exception>
#include <memory>
#include <optional>
#include <system_error>
#include <utility>

#include <redis_lock/detail/base/cancellation.hpp>
#include <redis_lock/detail/base/counters.hpp>
#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/lock/event_dispatcher.hpp>
#include <redis_lock/error.hpp>
#include <redis_lock/event.hpp>

namespace redis_lock::detail {

/// Scope guard whose destructor reports a wait that ended without the lock to on_wait_ended. The
/// callback may destroy the lock object, so do not use that object after the guard is destroyed.
class EndedWaitReporter : Pinned {
 public:
  /// Starts to time a wait, if the lock has an on_wait_ended callback. The wait counts as cancelled
  /// until another outcome is recorded.
  explicit EndedWaitReporter(const std::shared_ptr<EventDispatcher>& dispatcher)
      : counters_(dispatcher->counters()) {
    if (!dispatcher->has_on_wait_ended) return;
    dispatcher_ = dispatcher;
    started_at_ = Time::clock::now();
  }

  /// Calls on_wait_ended on this thread with the recorded outcome, unless the wait has succeeded.
  ~EndedWaitReporter() {
    if (!dispatcher_) return;
    EndedWait wait{outcome_, dispatcher_->name(), Time::clock::now() - started_at_};
    if (error_) {
      wait.error = error_->code();
      wait.message = error_->what();
    } else if (outcome_ == EndedWait::Kind::failed) {
      wait.error = std::make_error_code(std::errc::not_enough_memory);
    }
    dispatcher_->notify_ended_wait(wait);
  }

  /// Records that the wait has succeeded, so that nothing is reported.
  void record_success() noexcept { dispatcher_.reset(); }

  /// Returns whether record_failure() has recorded that the wait ended with an error. Returns false
  /// for a timeout or a cancellation.
  [[nodiscard]] bool has_failed() const noexcept { return outcome_ == EndedWait::Kind::failed; }
  /// Records that the wait was cancelled, if `cancellation` is requested. Otherwise records a
  /// timeout, and counts it in the statistics. `contended` is true if another acquisition held or
  /// wanted the lock. Always returns false, for the caller to return.
  [[nodiscard]] bool record_timeout_or_cancellation(bool contended,
                                                    const Cancellation* cancellation) noexcept {
    if (cancellation && cancellation->requested()) return false;
    outcome_ = EndedWait::Kind::timed_out;
    counters_.timed_out(contended);
    return false;
  }
  /// Records that the wait has failed, and counts that in the statistics. Use it if no Error is
  /// available: on_wait_ended then gets std::errc::not_enough_memory.
  void record_failure() noexcept {
    outcome_ = EndedWait::Kind::failed;
    counters_.failed();
  }
  /// Records and counts a failure with this error. Returns the error, for the caller to throw.
  [[nodiscard]] Error record_failure(Error error) {
    record_failure();
    return error_.emplace(std::move(error));
  }

 private:
  Counters& counters_;
  std::shared_ptr<EventDispatcher> dispatcher_;  // null if there is nothing to report
  Time started_at_{};
  /// How the wait ended. The default also applies if pthread_cancel() unwinds the thread.
  EndedWait::Kind outcome_ = EndedWait::Kind::cancelled;
  std::optional<Error> error_;
};

/// The EndedWaitReporter of a blocking call: an exception that leaves its scope counts as a
/// failure. Create it before entering the gate, so that the callback runs after the gate is left.
class BlockingWaitReporter : public EndedWaitReporter {
 public:
  using EndedWaitReporter::EndedWaitReporter;
  ~BlockingWaitReporter() {
    if (std::uncaught_exceptions() > uncaught_exceptions_at_start_ && !has_failed())
      record_failure();
  }

 private:
  const int uncaught_exceptions_at_start_ = std::uncaught_exceptions();
};

}  // namespace redis_lock::detail
