#pragma once

// Reports the end of an acquisition whose unlock() did not wait for Redis.

#include <atomic>
#include <cstddef>
#include <exception>
#include <memory>
#include <optional>
#include <utility>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/failure.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/lock/event_dispatcher.hpp>
#include <redis_lock/detail/lock/lease.hpp>
#include <redis_lock/detail/protocol/error_messages.hpp>
#include <redis_lock/detail/protocol/lock_commands.hpp>
#include <redis_lock/detail/protocol/pending_release.hpp>
#include <redis_lock/event.hpp>

namespace redis_lock::detail {

/// Reports the result of an unlock() that did not wait for the server, once that result is known.
///
/// The callbacks run on callback threads, because the thread that reads the reply may be in the
/// middle of another operation. The lock object may already be destroyed: see
/// EventDispatcher::notify_deferred_unlock(). If this object is destroyed without a result, it
/// reports the lease as abandoned.
class DeferredUnlockReport : Pinned {
 public:
  /// Prepares the report for `lease`, whose unlock happens now. Reports nothing yet.
  explicit DeferredUnlockReport(std::shared_ptr<Lease> lease)
      : lease_(std::move(lease)), on_error_(lease_->dispatcher->on_error_for_deferred_unlock()) {}
  ~DeferredUnlockReport() { notify(Event::Kind::abandoned); }

  /// Counts and reports that the acquisition has ended as `how`. If `failure` is not null, it is
  /// passed to on_error. Only the first call has an effect.
  void notify(Event::Kind how, const Failure* failure = nullptr) noexcept {
    const auto lease = std::exchange(lease_, nullptr);
    if (!lease) return;
    auto& dispatcher = *lease->dispatcher;
    std::optional<Notification> report;
    if (lease->count_end_once(how, unlocked_at_) && (failure || lease->has_listener(how))) {
      report = lease->make_notification(how, unlocked_at_);
      try {
        if (failure) report->error = error_of("unlock", dispatcher.name(), *failure);
      } catch (const std::exception&) {  // out of memory: report it without the error
      }
    }
    dispatcher.notify_deferred_unlock(std::move(report), std::move(on_error_));
  }
  /// Reports that the release found the lock lost; `reason` comes from the server's reply. Reports
  /// `released` instead if the next acquisition may already have freed this lease.
  void notify_loss(LossReason reason) noexcept {
    if (!lease_) return;
    if (lease_->may_be_freed_by_resend) return notify(Event::Kind::released);
    lease_->record_loss(reason);
    try {
      const auto loss = lease_->make_loss_failure();
      // The lock object may be destroyed before on_lost or on_event receives the loss, so attach
      // the error. If one of these callbacks does run, the dispatcher does not print the error.
      const bool is_error =
          lease_->dispatcher->is_loss_an_error(lease_->is_loss_shown(), /*gets_event=*/false);
      notify(Event::Kind::lost, is_error ? &loss : nullptr);
    } catch (const std::exception&) {  // out of memory: report it without the error
      notify(Event::Kind::lost);
    }
  }

 private:
  std::shared_ptr<Lease> lease_;  // null once the result is reported
  std::shared_ptr<const EventDispatcher::OnError> on_error_;
  const Time unlocked_at_ = Time::clock::now();  // the time of the unlock
};

/// The pending release of an unlock() that does not wait for the reply. It reports its result to
/// the lock's callbacks. If the result never becomes known, the lease counts as abandoned.
class BackgroundRelease final : public PendingRelease {
 public:
  /// Creates the release of `lease`, which is needed for one more full lease from now. Sends
  /// nothing.
  explicit BackgroundRelease(const std::shared_ptr<Lease>& lease)
      : PendingRelease(lease, after(Time::clock::now(), lease->requested_duration), false),
        report_(lease),
        pending_release_mark_(lease->pending_release_mark) {}

  /// Returns true, because the result of this release goes to the lock's callbacks.
  [[nodiscard]] bool reports_result_to_user() const noexcept override { return true; }

  /// Reports the lease as abandoned, and passes `failure` to on_error, unless a result was reported
  /// before.
  void on_failure(const Failure& failure) noexcept override {
    clear_pending_release_mark();
    report_.notify(Event::Kind::abandoned, &failure);
  }

 private:
  /// Reports the lease as released if `result` is `ok`, and otherwise as lost.
  void on_release_confirmed(ScriptResult result) noexcept override {
    clear_pending_release_mark();
    result == ScriptResult::ok ? report_.notify(Event::Kind::released)
                               : report_.notify_loss(reason_of(result));
  }
  void clear_pending_release_mark() noexcept {
    if (pending_release_mark_)
      std::exchange(pending_release_mark_, nullptr)->store(0, std::memory_order_relaxed);
  }

  DeferredUnlockReport report_;
  /// The lease's pending_release_mark; null once it is cleared.
  std::atomic<std::size_t>* pending_release_mark_;
};

}  // namespace redis_lock::detail
