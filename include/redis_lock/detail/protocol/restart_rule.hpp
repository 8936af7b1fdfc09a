#pragma once

#include <algorithm>
#include <chrono>
#include <cstddef>
#include <optional>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/protocol/acquire_attempt.hpp>
#include <redis_lock/detail/protocol/commands.hpp>
#include <redis_lock/detail/protocol/errors.hpp>
#include <redis_lock/detail/protocol/id.hpp>
#include <redis_lock/detail/protocol/info.hpp>
#include <redis_lock/detail/protocol/probe.hpp>
#include <redis_lock/detail/protocol/timing.hpp>
#include <redis_lock/reply.hpp>

namespace redis_lock::detail {

/// Decides whether a waiter keeps waiting beside a free lock, because a restart may have erased the
/// key of a holder that is still working. Does no I/O, and does not read the clock.
///
/// Only a waiter knows that the lock was held. So after it has reconnected, it sends a *restart
/// check* before its next attempt. The waiter keeps waiting if the server has restarted without an
/// AOF, and has neither a holder nor a signal. That wait ends with any signal, such as the one that
/// the holder sends when it unlocks: see ReleaseTarget::wakes_waiter_if_gone. Without a signal, it
/// ends one lease after the connection broke, because the holder has given up by then.
class RestartRule {
 public:
  /// Prepares the rule for a waiter that asks for a lease of `full_lease`. The holder's lease is
  /// presumed to be as long.
  explicit RestartRule(milliseconds full_lease) noexcept
      : longest_wait_(std::min(full_lease, timing::long_block)) {}

  /// Records that an attempt, which was sent at `sent`, has found the lock held.
  void on_lock_held(Time sent) noexcept {
    found_held_at_ = sent;
    wait_until_.reset();
  }
  /// Records that the holder has left, because the waiter has got a grant, or a signal during a
  /// pause. A restart before the acquisition ends erases at most the waiter's own grant.
  void on_holder_left() noexcept {
    found_held_at_ = never;
    wait_until_.reset();
  }
  /// Records that a step of the acquisition has failed `now`.
  void on_failure(Time now) noexcept {
    if (found_held_at_ != never && !wait_until_) wait_until_ = after(now, longest_wait_);
  }

  /// Returns whether a connection that the waiter begins to use `now` needs the restart check.
  [[nodiscard]] bool needs_check(Time now) const noexcept {
    return wait_until_ && now < *wait_until_;
  }

  /// Appends the restart check for the lock of `attempt`. It reads the keys with a probe, which
  /// needs no right that a waiter lacks. The probe also writes, and the first reply has the run_id,
  /// so the check serves the RestartPause too. Before Redis 7.0, INFO takes only one section.
  static void add_check(Commands& commands, const AcquireAttempt& attempt) {
    const auto& keys = attempt.keys;
    commands.add({"INFO", "server"}).add({"INFO", "persistence"});
    add_call(commands, probe_call(keys, ProbeMode::inspect, attempt.signal_expire,
                                  attempt.awaited_value ? attempt.awaited_value->key : ""));
    if (keys.kind == Keys::Kind::writing)
      commands.add({"EXISTS", keys.opposite_holders_key, keys.readers_gone_signal});
  }

  /// Returns how much longer to wait, given the `replies` to the restart check. Returns zero if the
  /// next attempt need not wait, as after a refused INFO. Throws Failure if the server cannot read
  /// its keys or accept writes yet, for example while it loads a snapshot.
  [[nodiscard]] milliseconds time_to_wait(const Replies& replies, Time now) const {
    const auto& probe = replies[probe_index];
    if (is_transient_error(probe) && !is_split_keys_error(probe)) throw failure_of(probe);
    const bool has_key_of_readers =
        replies.size() > readers_index && replies[readers_index].integer > 0;
    const bool is_erased = may_have_restarted(replies[server_index], now) &&
                           shows_no_aof(replies[persistence_index]) &&
                           shows_no_holder_or_signal(probe) && !has_key_of_readers;
    return is_erased ? time_until(wait_until_.value_or(now), now) : milliseconds::zero();
  }

 private:
  /// The positions of the replies to add_check().
  static constexpr std::size_t server_index = 0, persistence_index = 1, probe_index = 2,
                               readers_index = 3;

  /// Returns whether the reply to INFO shows a server that may have started after the lock was
  /// found held.
  [[nodiscard]] bool may_have_restarted(const Reply& info, Time now) const {
    return uptime_of(info) < now - found_held_at_ + std::chrono::seconds{1};
  }

  /// Returns whether the server has replied to INFO without claiming an AOF. Garnet, Kvrocks and
  /// Dragonfly before 2.2 have no such field.
  [[nodiscard]] static bool shows_no_aof(const Reply& info) {
    return !info.is_error() && info_field(info, "aof_enabled") != "1";
  }

  /// Returns whether the lock is free, and has had no holder since the restart. The stand-in of one
  /// permit does not count, because the holders of the other permits may have none.
  [[nodiscard]] static bool shows_no_holder_or_signal(const Reply& probe) {
    const auto has_mark = [](const auto& id) { return is_stand_in(id.text); };
    const auto result = ProbeResult::parse(probe);
    return result && result->state == ProbeResult::State::free && !result->queue_was_empty &&
           std::ranges::all_of(*result->holder_ids, has_mark);
  }

  milliseconds longest_wait_;
  /// When the latest attempt that found the lock held was sent, or `never` if there is none
  /// since on_holder_left().
  Time found_held_at_ = never;
  /// When the wait for an erased holder would end. Nothing if no step has failed since the lock was
  /// last found held.
  std::optional<Time> wait_until_;
};

}  // namespace redis_lock::detail
