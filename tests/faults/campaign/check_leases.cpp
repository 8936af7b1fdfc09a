// Checks that a holder keeps its lock: a lease with automatic renewal does not expire, and a
// confirmed extend() gives the holder the time that it has requested.

#include "checker.hpp"

namespace redis_lock_test::campaign {

namespace {

class Leases : OneLock {
 public:
  explicit Leases(const OneLock& one) : OneLock(one) {}

  void check() const {
    for (const auto* const hold : lock.holds) {
      if (hold->acquisition->form == "renewed") check_renewal(*hold);
      check_extensions(*hold);
    }
    for (const auto* const call : lock.operations) {
      if (call->what == "call_once" && call->outcome == "lease_lost")
        require_fault(*call, call->span.begin);
    }
  }

 private:
  void check_renewal(const Hold& hold) const {
    if (hold.claimed_until > hold.acquisition->span.end + hold.longest_lease)
      ++report.figures["holds that were renewed"];
    // check_exclusion() judges a loss before the end of the lease.
    if (!hold.loss || hold.loss->span.end < hold.claimed_until - bounds.loss_told_early) return;
    auto shortest = hold.lease;
    for (const auto* const change : hold.lease_changes) {
      if (change->span.begin <= hold.loss->span.begin)
        shortest = std::min(shortest, change->duration);
    }
    // A renewal is due when two thirds of the lease are left. On a busy machine, both the renewal
    // and its reply may be late, and a very short lease then expires without a fault.
    if (shortest * 2 / 3 > 2 * bounds.latency) require_fault(*hold.loss, hold.vouched_from);
  }

  /// Reports the loss that `call` has found, unless a fault can have stopped the renewals after
  /// Redis had `confirmed` the lease.
  void require_fault(const Operation& call, Time confirmed) const {
    if (times.renewal_failures_of(call.process)
            .meets({confirmed - bounds.settle(), call.span.end})) {
      ++report.figures["losses of renewed locks excused"];
      return;
    }
    report.findings.push_back({Violation::not_renewed, call.span.end,
                               describe(timeline, call) + " found the lock lost without a fault"});
  }

  /// Compares each confirmed extend() with what expires_at() returns until the next extend().
  /// check_exclusion() then checks that Redis keeps the lock for that long.
  void check_extensions(const Hold& hold) const {
    // Redis may still run an extend() that got no reply, so its lease caps all later extensions.
    auto cap = milliseconds::max();
    // A QuorumLock may also lack the reply to the command that has shortened its claim: see
    // "Waiting" in docs/quorum.md.
    if (bounds.is_quorum && hold.acquisition->waits() && hold.lease < bounds.claim)
      cap = hold.lease;
    const auto& calls = hold.extensions;
    for (std::size_t i = 0; i < calls.size(); ++i) {
      const auto& call = *calls[i];
      const auto requested = call.duration > milliseconds::zero() ? call.duration : hold.lease;
      const auto lease = std::min(requested, cap);
      // Another thread's sample may begin just before the next call, and already show its effect.
      const auto next = i + 1 < calls.size() ? calls[i + 1]->span.begin - bounds.idle : Time::max();
      if (call.succeeded()) check_promises(hold, call, lease, next);
      if (may_lack_a_reply(call)) cap = lease;
    }
  }

  /// Returns whether a command of `call` may have got no reply. Even a successful call may have been
  /// retried, and a QuorumLock does not wait for all nodes.
  [[nodiscard]] bool may_lack_a_reply(const Operation& call) const {
    return !call.succeeded() || bounds.is_quorum || call.span.length() >= bounds.command_timeout ||
           times.outages_of(call.process).meets(call.span);
  }

  /// Reports `extension` if a promise before the time `next` ends earlier than `lease` requires.
  void check_promises(const Hold& hold, const Operation& extension, milliseconds lease,
                      Time next) const {
    ++report.figures["extensions confirmed"];
    const auto drift_allowance = lease / 100 + milliseconds{2};
    const auto due = extension.span.begin + lease - drift_allowance - bounds.loss_told_early;
    const Span valid{extension.span.end, std::max(extension.span.end, next)};
    for (const auto& [at, until] : hold.promises) {
      const bool is_lost = until <= at;  // other rules judge a loss
      if (!valid.meets({at, at}) || is_lost || until >= due) continue;
      report.findings.push_back({Violation::short_extension, at,
                                 describe(timeline, extension) + " counted for " +
                                     in_seconds(until - extension.span.begin) + " instead of " +
                                     in_seconds(lease)});
      return;
    }
  }
};

}  // namespace

void check_leases(const OneLock& one) { Leases{one}.check(); }

}  // namespace redis_lock_test::campaign
