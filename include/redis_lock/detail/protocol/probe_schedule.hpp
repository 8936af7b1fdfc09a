#pragma once

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <string>
#include <utility>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/protocol/id.hpp>
#include <redis_lock/detail/protocol/probe.hpp>
#include <redis_lock/detail/protocol/timing.hpp>
#include <redis_lock/options.hpp>

namespace redis_lock::detail {

/// Decides when a lock that has waiters is probed, and in which mode. Does no I/O, and does not
/// read the clock.
///
///   the probe finds           the next probe
///   ------------------------  ---------------------------------------------------------------
///   a holder                  comes at the end of that lease, or after the probe interval
///   no holder                 comes within about 20 ms, and wakes the first waiter if the lock
///                             is still free. One probe is not enough, because a hand-off may be
///                             in progress.
///   that it woke a waiter     comes soon, to learn the lease of the next holder
///   more free permits than    comes immediately, and wakes further waiters, if waiters have taken
///   it may signal             all of the signals
///
/// Purging. A paused or unreachable waiter stays in the queue, and stalls it for a whole claim (see
/// timing::claim) when its turn comes. Many such waiters would stall it for minutes. So if a lease
/// has expired without a release, and the next one is about to expire too, a probe wakes all
/// waiters while the lock is still held. The live waiters queue again, in any order. The others do
/// not.
class LockProbeSchedule {
 public:
  /// The delay of the probe that follows a wake-up or a failed probe. A routine probe may also be
  /// sent this much early, so that it shares a write with the probes of other locks.
  static constexpr milliseconds reprobe_delay{300};
  /// How long after the end of a lease the probe comes, so that Redis has expired the lease.
  static constexpr milliseconds expiry_margin{1};
  /// How long to leave a lock at the end of a min_hold to the Client that released it. That Client
  /// wakes the first waiter.
  static constexpr milliseconds min_hold_wake_delay{10};
  /// The range of the random delay of a wake-up. If two Clients wake a waiter at the same moment,
  /// the second waiter finds the lock taken and loses its position.
  static constexpr milliseconds wake_jitter{20};
  /// The shortest time for which a paused waiter stalls the queue. A writer that waits for readers
  /// closes the writer gate for this long, instead of a claim. write_lock_script has the same
  /// number.
  static constexpr milliseconds shortest_queue_stall{3000};

  /// Creates a schedule whose first routine probe is due one probe interval after `now`.
  explicit LockProbeSchedule(Time now) : routine_probe_at_(now + timing::probe_interval) {}

  /// Returns the time of the next probe.
  [[nodiscard]] Time next_probe_at() const noexcept {
    return wake_after_min_hold_is_due_ ? Time::min()
                                       : std::min({routine_probe_at_, may_be_free_at_, purge_at_});
  }
  /// Returns whether to probe the lock in a batch that is sent now.
  [[nodiscard]] bool is_due(Time now) const noexcept {
    return next_probe_at() <= now || routine_probe_at_ <= now + reprobe_delay;
  }
  /// Returns whether the next probe is needed even if this Client has no waiter.
  [[nodiscard]] bool must_wake_after_min_hold() const noexcept {
    return wake_after_min_hold_is_due_;
  }
  /// Returns the id whose lease a purge is planned for.
  [[nodiscard]] const std::string& holder_to_purge() const noexcept { return holder_to_purge_; }

  /// Records a new waiter, which has seen that the holder's lease has `left`. Never postpones a
  /// probe, because other waiters rely on it. `uses_min_hold` is true if the waiter has that
  /// option, which the holder then presumably has too.
  void add_waiter(Time now, milliseconds left, bool uses_min_hold) noexcept {
    waiter_uses_min_hold_ = uses_min_hold;
    if (left != no_expiry)
      may_be_free_at_ = std::min(may_be_free_at_, after(now, left + expiry_margin));
  }
  /// Makes a wake-up due immediately, because a min_hold of this Client has ended.
  void on_min_hold_ended() noexcept { wake_after_min_hold_is_due_ = true; }

  /// Starts a probe, and returns its mode. `requeued_at` is the time at which this Client's first
  /// waiter queued again, or Time::min() if that waiter is still in its first BLPOP.
  [[nodiscard]] ProbeMode start_probe(Time now, Time requeued_at) noexcept {
    const bool purges = purge_at_ <= now;
    if (purges) purge_at_ = never;
    has_purged_for_holder_ = has_purged_for_holder_ || purges;
    if (std::exchange(wake_after_min_hold_is_due_, false) || last_probe_found_free_)
      return ProbeMode::wake_first;
    // If our first waiter queued again within the purge window, another Client has purged already.
    return purges && requeued_at < holder_lease_end_ - timing::purge_window ? ProbeMode::purge
                                                                            : ProbeMode::inspect;
  }

  /// Plans the next probe from the result of one that was sent at `sent`. `random` is any number
  /// that differs between Clients.
  void on_probe_result(const ProbeResult& result, Time sent, Time now, std::uint64_t random) {
    routine_probe_at_ = now + timing::probe_interval;
    may_be_free_at_ = purge_at_ = never;
    const bool is_free = result.state == ProbeResult::State::free;
    const bool wakes_more =
        result.state == ProbeResult::State::partly_signalled && !result.queue_was_empty;
    last_probe_found_free_ = is_free || wakes_more;
    if (shows_unreleased_expiry(result, now)) record_expiry(now);
    holder_lease_end_ = never;
    if (wakes_more) {
      may_be_free_at_ = now;
    } else if (is_free) {
      may_be_free_at_ = now + (waiter_uses_min_hold_ ? min_hold_wake_delay : expiry_margin) +
                        random_fraction_of(wake_jitter, random);
    } else if (result.state != ProbeResult::State::held) {
      may_be_free_at_ = now + reprobe_delay;
    } else if (result.lease_left >= milliseconds::zero()) {
      const bool is_released = is_placeholder(result.holder);
      may_be_free_at_ = after(now, result.lease_left + expiry_margin +
                                       (is_released ? min_hold_wake_delay : milliseconds::zero()));
      // Counting from `sent` allows for the time that a probe takes to reach the server: a probe
      // that is sent at holder_lease_end_ arrives as the lease ends.
      holder_lease_end_ = after(sent, result.lease_left);
      if (!is_released && result.lease_left <= timing::claim) plan_purge(result, now, random);
    }
  }

  /// Plans the next probe after one that has failed.
  void on_probe_failed(Time now) noexcept {
    routine_probe_at_ = now + reprobe_delay;
    may_be_free_at_ = never;
  }

 private:
  /// Returns whether the previous lease seems to have ended without a release. Another Client may
  /// have woken the next waiter already: then that waiter's claim has only just begun. A false
  /// alarm is harmless, because the script only purges a lease that is really about to expire.
  [[nodiscard]] bool shows_unreleased_expiry(const ProbeResult& result, Time now) const noexcept {
    if (result.state != ProbeResult::State::held) return true;
    return holder_lease_end_ <= now && result.lease_left <= timing::claim &&
           result.lease_left > timing::claim - timing::purge_window;
  }

  /// Records that a lease has expired, unless an expiry was recorded within the last two claims.
  /// The permits of a Semaphore may expire one after another. If each expiry replaced the previous
  /// one, no claim would end long enough after the latest expiry to be purged.
  void record_expiry(Time now) noexcept {
    if (unreleased_expiry_at_ < now - 2 * timing::claim) unreleased_expiry_at_ = now;
  }

  /// Plans a purge if the lease may be a claim that was granted since the recorded expiry. Each
  /// Client picks its own moment, so that usually only the first one purges.
  ///
  /// A claim outlasts the probe interval, so some probe finds it before its purge window opens. If
  /// a lease is already inside the window when a probe first finds it, its holder is alive and has
  /// a very short `expire`. No purge is planned then, because it would only reorder the queue.
  ///
  /// That rule does not apply while a Semaphore has several holders. A probe reports only the lease
  /// that ends first, so the short lease of a live holder can hide a claim until its last moments.
  void plan_purge(const ProbeResult& result, Time now, std::uint64_t random) {
    const bool is_found_late =
        result.holder != holder_to_purge_ && result.lease_left <= timing::purge_window;
    if (is_found_late && !result.has_several_holders()) return;
    const bool follows_expiry =
        holder_lease_end_ > unreleased_expiry_at_ + shortest_queue_stall - timing::purge_window &&
        holder_lease_end_ < unreleased_expiry_at_ + 2 * timing::claim + timing::purge_window;
    const auto window_opens = holder_lease_end_ - timing::purge_window;
    has_purged_for_holder_ =
        has_purged_for_holder_ && result.holder == holder_to_purge_ && now >= window_opens;
    if (!follows_expiry || has_purged_for_holder_) return;
    holder_to_purge_ = result.holder;
    purge_at_ = window_opens + timing::purge_window / 6 +
                random_fraction_of(timing::purge_window / 2, random);
  }

  [[nodiscard]] static std::chrono::microseconds random_fraction_of(std::chrono::microseconds whole,
                                                                    std::uint64_t random) noexcept {
    return whole * static_cast<int>(random % 1024) / 1024;
  }

  /// The time at which the next routine probe is due.
  Time routine_probe_at_;
  /// The time at which the lock may be free although no waiter was woken, or `never`.
  Time may_be_free_at_ = never;
  /// The time of the planned purge, or `never` if none is planned.
  Time purge_at_ = never;
  /// The end of the lease that the latest probe found, or `never` if it found none that expires.
  Time holder_lease_end_ = never;
  /// The time at which a lease was seen to end without a release, or Time::min() if none was.
  Time unreleased_expiry_at_ = Time::min();
  /// The id whose lease the latest purge was planned for.
  std::string holder_to_purge_;
  /// True once the purge for the lease of holder_to_purge_ has become due.
  bool has_purged_for_holder_ = false;
  /// True if the latest probe found the lock or some permits free, and woke no waiter for them.
  bool last_probe_found_free_ = false;
  /// True if the latest waiter has Options::min_hold.
  bool waiter_uses_min_hold_ = false;
  /// True if a min_hold of this Client has ended, and the probe that wakes a waiter is not sent
  /// yet.
  bool wake_after_min_hold_is_due_ = false;
};

}  // namespace redis_lock::detail
