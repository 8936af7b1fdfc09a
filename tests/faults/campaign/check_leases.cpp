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
        require_fault(*call, lease_time_of(*call), lock.lease);
    }
  }

 private:
  void check_renewal(const Hold& hold) const {
    if (hold.claimed_until > hold.acquisition->span.end + hold.longest_lease)
      ++report.figures["holds that were renewed"];
    // check_exclusion() judges a loss before the end of the lease.
    if (!hold.loss || hold.loss->span.end < hold.claimed_until - bounds.loss_told_early) return;
    if (may_lack_a_majority(hold)) {
      ++report.figures["losses of renewed locks excused"];
    } else {
      require_fault(*hold.loss, {hold.vouched_from, hold.loss->span.end}, last_lease_of(hold));
    }
  }

  /// Returns the shortest lease that `hold` may have had when it was lost. The lease of an extend()
  /// applies until the next renewal, or to the rest of the hold if the call may lack a reply.
  [[nodiscard]] milliseconds last_lease_of(const Hold& hold) const {
    auto shortest = hold.lease;
    for (const auto* const change : hold.lease_changes) {
      if (change->span.begin > hold.loss->span.begin) break;
      const bool is_replaced = hold.claimed_until > change->span.end + change->duration;
      if (!is_replaced || may_lack_a_reply(hold, *change))
        shortest = std::min(shortest, change->duration);
    }
    return shortest;
  }

  /// Returns whether a node of a QuorumLock has failed while so many others may have lacked the key
  /// that no majority was left. A node that has missed a release keeps the old key for a lease, and
  /// so cannot take the new one. A paused or killed rival can block a whole minority in that way.
  [[nodiscard]] bool may_lack_a_majority(const Hold& hold) const {
    const Span at_risk{hold.acquisition->span.end - hold.longest_lease - bounds.settle(),
                       hold.loss->span.end};
    const auto minority = bounds.servers / 2;
    std::uint64_t missing = 0;
    bool has_node_failed = false;
    for (const auto& fault : timeline.faults) {
      if (!fault.span.meets(at_risk) || !fault.concerns(name)) continue;
      if (fault.process != 0 && fault.process != hold.acquisition->process) missing += minority;
      if (!bounds.hits_a_node(fault)) continue;
      ++missing;
      has_node_failed = has_node_failed || !fault.kind->has(FaultKind::spares_renewals);
    }
    return has_node_failed && missing > minority;
  }

  /// Returns the part of the call_once() `call` in which its lease may have expired. That part
  /// begins one lease before the job, because the process may have been paused after the grant.
  [[nodiscard]] Span lease_time_of(const Operation& call) const {
    for (const auto* const job : lock.operations) {
      if (job->what == "job" && job->process == call.process && job->hold == call.number)
        return call.span.shared_with({job->span.begin - lock.lease, call.span.end});
    }
    return call.span;
  }

  /// Reports the loss that `call` has found, unless faults can have stopped the renewals of a
  /// `lease` for long enough. `unconfirmed` begins when Redis last confirmed the lease.
  void require_fault(const Operation& call, const Span& unconfirmed, milliseconds lease) const {
    // A renewal is due when two thirds of the lease are left. On a busy machine, both the renewal
    // and its reply may be late, and a very short lease then expires without a fault.
    const auto tolerated = lease * 2 / 3 - 2 * bounds.latency;
    const Span overdue{unconfirmed.begin + lease / 3, unconfirmed.end};
    const auto stopped =
        times.renewal_failures_of(call.process, bounds.reconnect()).shared_with(overdue);
    if (stopped >= tolerated || times.frees.meets(unconfirmed)) {
      ++report.figures["losses of renewed locks excused"];
      return;
    }
    report.findings.push_back(
        {Violation::not_renewed, call.span.end,
         describe(timeline, call) +
             " found the lock lost, although faults stopped renewals for only " +
             in_seconds(stopped)});
  }

  /// Compares each confirmed extend() with what expires_at() returns until the next extend().
  /// check_exclusion() then checks that Redis keeps the lock for that long.
  void check_extensions(const Hold& hold) const {
    // Redis may still run an extend() that got no reply, so its lease caps all later extensions.
    auto cap = milliseconds::max();
    // A waiter for a QuorumLock cuts its claim down to a shorter lease with an extension, which may
    // get no reply either: see "Waiting" in docs/quorum.md.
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
      if (may_lack_a_reply(hold, call)) cap = lease;
    }
  }

  /// Returns whether a command of the extend() `call` may have got no reply. Even a successful call
  /// may have timed out and been retried. An error reply leaves no such doubt.
  [[nodiscard]] bool may_lack_a_reply(const Hold& hold, const Operation& call) const {
    // A QuorumLock gives each node a tenth of the lease. A node that is slower than that does not
    // delay the call, so the history cannot show its timeout.
    if (bounds.is_quorum && hold.lease / 10 <= bounds.latency) return true;
    return (!call.succeeded() && call.outcome != "refused") ||
           call.span.length() >= bounds.command_timeout ||
           times.lost_replies_of(call.process).meets(call.span);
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
