#pragma once

// The time until which a holder may rely on its key, and the only code that changes that time.

#include <algorithm>
#include <atomic>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/ownership.hpp>

namespace redis_lock::detail {

/// The holder's own estimate of when its key expires.
///
/// Redis does not notify a holder of an expiry, and may run a command long after it was sent.
/// Mutual exclusion rests on one invariant: **certain_until() is never later than the time at which
/// Redis can free the key, whichever of the commands already sent Redis has run or will run.** Two
/// rules keep it:
///
/// 1. An extension can also shorten the lease. So before one is sent, the time is lowered to at
///    most what that extension would give.
/// 2. Only a reply raises the time. The new lease counts from before the send, less an allowance
///    for clock drift. It is never longer than the lease of an extension in doubt, because Redis
///    may still run that extension.
///
/// An extension is in doubt from on_extension_sent() until on_confirmed() or on_refused(). If its
/// reply is lost, the sender calls neither, and the extension stays in doubt permanently. A
/// renewal cannot shorten the lease, so it needs only rule 2, and leaves no doubt.
///
/// The class does no I/O, and does not read the clock.
///
/// Threads. Any thread may call the const members at any time. The others must not run
/// concurrently, and only the reply to the latest extension or renewal may be reported.
class LeaseEnd : Pinned {
 public:
  /// `full_lease` is the lease that a renewal asks for.
  explicit LeaseEnd(milliseconds full_lease = milliseconds::max())
      : certain_full_lease_(minus_clock_drift(full_lease)) {}

  /// Returns the time until which Redis certainly keeps the key. That is `never` if the key does
  /// not expire, and Time::min() before the grant.
  [[nodiscard]] Time certain_until() const noexcept { return certain_until_; }
  /// Returns the time at which to report a loss, so that the holder learns of it in time. That is a
  /// tenth of the lease, and at most 100 ms, before certain_until().
  [[nodiscard]] Time report_loss_at() const noexcept { return report_loss_at_; }
  /// Returns how long the holder could rely on a renewal, counted from before its send.
  [[nodiscard]] milliseconds certain_renewal() const noexcept { return certain_renewal_; }
  /// Returns the time from `now` to certain_until(), plus the allowance for clock drift. A renewal
  /// that asks for this lease does not make certain_until() earlier.
  [[nodiscard]] milliseconds remaining_lease(Time now) const noexcept {
    return (time_until(certain_until(), now) + milliseconds{2}) * 100 / 99;
  }

  /// Records that Redis has created the key with this `lease`, by a command that was not sent
  /// before `sent`. The key has a new id, so no earlier extension can affect it.
  void on_granted(Time sent, milliseconds lease) noexcept {
    const auto certain = minus_clock_drift(lease);
    publish({after(sent, certain), certain});
  }
  /// Records that a renewal to at least `lease` is about to be sent, at `now` or later. Its reply
  /// proves no more than `lease`, because a new master may have missed an earlier, longer
  /// extension.
  void on_renewal_sent(Time now, milliseconds lease) noexcept { prepare_outcomes(now, lease); }
  /// Records that an extension to exactly `lease` is about to be sent, at `now` or later.
  void on_extension_sent(Time now, milliseconds lease) noexcept {
    prepare_outcomes(now, lease);
    auto in_doubt = if_confirmed_.until < if_refused_.until ? if_confirmed_ : if_refused_;
    in_doubt.shortest_in_doubt = if_confirmed_.lease;
    publish(in_doubt);
  }
  /// Records that Redis has run the latest extension or renewal.
  void on_confirmed() noexcept { publish(if_confirmed_); }
  /// Records that Redis has replied to the latest extension or renewal without running it.
  void on_refused() noexcept { publish(if_refused_); }
  /// Copies the time of `key`. A QuorumLock follows the key that completes its majority. The call
  /// must not run concurrently with a change of `key`.
  void follow(const LeaseEnd& key) noexcept { publish(key.current_); }

 private:
  /// What the commands and replies so far guarantee. All values allow for clock drift.
  struct Guarantee {
    Time until = Time::min();
    milliseconds lease{};  // the lease that ends at `until`
    /// The shortest lease among the extensions in doubt, or max() if there is none.
    milliseconds shortest_in_doubt = milliseconds::max();
  };

  /// Returns the part of `lease` that the holder can rely on. It allows 1 % and 2 ms for drift
  /// between the clocks of client and server, but at most half of the lease.
  /// https://redis.io/docs/latest/develop/use/patterns/distributed-locks/
  [[nodiscard]] static constexpr milliseconds minus_clock_drift(milliseconds lease) {
    if (lease == milliseconds::max()) return lease;  // no expiry
    return lease - std::min(lease / 100 + milliseconds{2}, lease / 2);
  }

  void prepare_outcomes(Time sent, milliseconds lease) noexcept {
    const auto certain = std::min(minus_clock_drift(lease), current_.shortest_in_doubt);
    if_refused_ = current_;
    if_confirmed_ = {after(sent, certain), certain, current_.shortest_in_doubt};
  }
  void publish(const Guarantee& guarantee) noexcept {
    current_ = guarantee;
    // Renewals are timed by the full lease. So the warning must not grow with a longer extension,
    // or the loss would be reported before the next renewal is due.
    const auto warning =
        std::min(std::min(guarantee.lease, certain_full_lease_) / 10, milliseconds{100});
    certain_until_ = guarantee.until;
    report_loss_at_ = guarantee.until == never ? never : guarantee.until - warning;
    certain_renewal_ = std::min(certain_full_lease_, guarantee.shortest_in_doubt);
  }

  const milliseconds certain_full_lease_;
  Guarantee current_;
  Guarantee if_confirmed_, if_refused_;  // the two possible outcomes of the latest extension
  // The results of the const members, derived from current_.
  std::atomic<Time> certain_until_{Time::min()}, report_loss_at_{Time::min()};
  std::atomic<milliseconds> certain_renewal_{certain_full_lease_};
};

}  // namespace redis_lock::detail
