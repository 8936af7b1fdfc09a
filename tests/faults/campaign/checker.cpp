#include "checker.hpp"

namespace redis_lock_test::campaign {

std::string_view name_of(Violation violation) {
  switch (violation) {
    case Violation::overlap: return "overlap";
    case Violation::token: return "token not increasing";
    case Violation::lost_early: return "lost early";
    case Violation::not_renewed: return "not renewed";
    case Violation::short_extension: return "short extension";
    case Violation::false_busy: return "false busy";
    case Violation::lost_update: return "lost update";
    case Violation::doubled_update: return "doubled update";
    case Violation::refused_update: return "refused update applied";
    case Violation::stale_update: return "stale update";
    case Violation::unknown_update: return "unknown update";
    case Violation::second_run: return "second run";
    case Violation::stuck_waiter: return "stuck waiter";
    case Violation::over_limit: return "over limit";
    case Violation::leak: return "leak";
    case Violation::lost_wakeup: return "lost wakeup";
    case Violation::left_behind: return "left behind";
    case Violation::hang: return "hang";
    case Violation::crash: return "crash";
    case Violation::unexpected_error: return "unexpected error";
  }
  return {};
}

namespace {

/// Returns whether the old or the new lease may have expired during the call `extend`.
bool may_have_expired_during(const Operation& extend, const OneLock& one) {
  // The library gives up a lease a little early, to allow for clock drift and to warn the holder.
  auto early = one.bounds.loss_told_early;
  if (extend.duration > milliseconds::zero()) early = std::min(early, extend.duration * 2 / 5);
  return std::any_of(one.lock.holds.begin(), one.lock.holds.end(), [&](const Hold* hold) {
    return hold->acquisition->process == extend.process &&
           hold->acquisition->number == extend.hold &&
           hold->claimed_until <= extend.span.end + early;
  });
}

/// Returns whether a fault or a busy machine explains the error of `operation`. `failovers` are the
/// times in which any master was being replaced.
bool is_explained(const Operation& operation, const OneLock& one, const Spans& failovers) {
  const auto& times = one.times;
  const auto& error = operation.outcome;
  // Until a replica has replaced a master, the other masters of a cluster refuse commands too.
  if (error == "no-master")
    return times.disturbances.meets(operation.span) || failovers.meets(operation.span);
  if (error == "refused" || error == "maxclients") {
    auto span = operation.span;
    // An unlock() repeats the error of an earlier unlock() that gave up retrying, until another
    // operation succeeds: see "Time limits" in docs/errors.md.
    const auto& retried = error == "refused" ? times.retried_refusals : times.connection_limits;
    if (operation.unlocks() && !one.bounds.is_quorum &&
        retried.meets({span.begin - one.bounds.settle(), span.end}))
      return true;
    // If the lease expires during the extend() of a QuorumLock, the error can repeat an earlier
    // refusal of a node: see the comment on QuorumLock.
    if (one.bounds.is_quorum && operation.what == "extend" &&
        may_have_expired_during(operation, one))
      span.begin = Time::min();
    return (error == "refused" ? times.refusals : times.connection_limits).meets(span);
  }
  if (error == "lease_lost") return true;  // check_exclusion() and check_leases() judge the loss
  return error == "connection_failed" || error == "timed_out" || error == "loading";
}

/// Counts the operations on one lock, and reports those whose errors have no explanation.
void check_outcomes(const OneLock& one, const Spans& failovers) {
  auto& report = one.report;
  for (const auto* const each : one.lock.operations) {
    const auto& operation = *each;
    if (!operation.returned) continue;
    if (operation.acquires() && operation.succeeded()) {
      ++report.figures["acquisitions"];
      if (operation.form == "borrowed") ++report.figures["acquisitions over borrowed connections"];
      if (operation.permits == any_number) {
        ++report.figures["acquisitions of read locks"];
      } else if (operation.permits > 1) {
        ++report.figures["acquisitions of permits"];
      }
    }
    if (operation.waits()) ++report.figures["waits"];
    if (operation.outcome == "busy") ++report.figures["refused as busy or too late"];
    if (!operation.failed()) continue;
    ++report.figures["errors"];
    ++report.figures["error of " + operation.what + ": " + operation.outcome];
    if (!is_explained(operation, one, failovers)) {
      report.findings.push_back(
          {Violation::unexpected_error, operation.span.end,
           describe(one.timeline, operation) + " failed: " + operation.outcome});
    }
  }
}

/// Applies the rules that judge each lock separately.
void check_locks(const Timeline& timeline, const Bounds& bounds, Report& report) {
  const auto failovers = timeline.spans_where(
      [](const Fault& fault) { return fault.kind->has(FaultKind::forgets); }, bounds.settle());
  std::map<std::string, FaultTimes> families;
  for (const auto& [name, lock] : timeline.locks) {
    const auto family = family_of(name);
    const auto& times = families.try_emplace(family, timeline, family, bounds).first->second;
    const OneLock one{timeline, bounds, report, name, lock, times};
    check_outcomes(one, failovers);
    check_jobs(one);
    check_leases(one);
    check_waits(one);
    check_left_behind(one);
  }
  report.figures["names"] = timeline.locks.size();
  for (const auto& [family, times] : families) {
    const auto calm = timeline.whole.length() - times.disturbances.shared_with(timeline.whole);
    report.figures["undisturbed ms of " + family] =
        static_cast<std::size_t>(calm / milliseconds{1});
  }
}

void count_faults(const std::vector<Fault>& faults, Report& report) {
  for (const auto& fault : faults) {
    ++report.figures["fault " + std::string{fault.kind->name}];
    if (!fault.kind->has(FaultKind::observed)) ++report.figures["faults"];
    if (fault.kind->has(FaultKind::frees)) ++report.figures["faults that free locks"];
  }
}

/// Reports the workers that crashed, or that did not finish when the run ended.
void check_ends(const Timeline& timeline, Report& report) {
  for (const auto& [process, record] : timeline.ended) {
    if (record.outcome == "finished" || record.outcome == "killed") continue;
    const bool hung = record.outcome == "unfinished";
    report.findings.push_back({hung ? Violation::hang : Violation::crash, record.at,
                               "process " + std::to_string(process) + ": " + record.outcome});
  }
}

}  // namespace

FaultTimes::FaultTimes(const Timeline& timeline, const std::string& family, const Bounds& bounds)
    : forgets(timeline.spans_with(FaultKind::forgets, family)),
      frees(timeline.spans_with(FaultKind::frees, family)),
      refusals(timeline.spans_with(FaultKind::refuses, family)),
      retried_refusals(timeline.spans_with(FaultKind::retried, family)),
      connection_limits(timeline.spans_with(FaultKind::limits_connections, family)),
      expiry_delays(timeline.spans_with(FaultKind::delays_expiry, family)),
      empty_masters(timeline.spans_with(FaultKind::empties_master, family)),
      server_changes(timeline.spans_with(FaultKind::changes_server, family)),
      timeline_(timeline),
      bounds_(bounds),
      family_(family) {
  const auto concerns = [&](const Fault& fault) { return fault.concerns(family); };
  faults = timeline.spans_where(concerns);
  disturbances = timeline.spans_where(concerns, bounds.settle());
}

const Spans& FaultTimes::hindrances_of(int process, milliseconds prolonged_by,
                                       unsigned ignored_effects) const {
  const auto hinders = [&](const Fault& fault) {
    return fault.hinders(process, family_) && (fault.kind->effects & ignored_effects) == 0;
  };
  const auto [entry, is_new] = hindrances_.try_emplace({process, prolonged_by, ignored_effects});
  if (is_new) entry->second = timeline_.spans_where(hinders, prolonged_by);
  return entry->second;
}

const Spans& FaultTimes::failures_of(int process) const { return hindrances_of(process, {}); }

const Spans& FaultTimes::outages_of(int process) const {
  return hindrances_of(process, bounds_.settle());
}

const Spans& FaultTimes::lost_replies_of(int process) const {
  return hindrances_of(process, bounds_.settle(), FaultKind::refuses);
}

Spans FaultTimes::blockages_of(int process, milliseconds recovery) const {
  const auto blocks = [&](const Fault& fault) {
    return fault.hinders(process, family_) && !bounds_.hits_a_node(fault);
  };
  return timeline_.spans_where(blocks, recovery);
}

Spans FaultTimes::renewal_failures_of(int process, milliseconds recovery) const {
  // A QuorumLock has no reserved connections, so a limit of descriptors can stop its renewals too.
  if (bounds_.is_quorum) return blockages_of(process, recovery);
  const auto interrupts = [&](const Fault& fault) {
    return fault.hinders(process, family_) && !fault.kind->has(FaultKind::spares_renewals) &&
           !fault.kind->has(FaultKind::limits_connections);
  };
  // A limit of connections stops renewals only if another fault has cost the holder its reserved
  // connection: see "When connections run out" in docs/connections.md.
  const auto reconnects = timeline_.spans_where(interrupts, bounds_.settle());
  const auto stops_renewals = [&](const Fault& fault) {
    if (!fault.kind->has(FaultKind::limits_connections)) return interrupts(fault);
    return fault.hinders(process, family_) && reconnects.meets(fault.span);
  };
  return timeline_.spans_where(stops_renewals, recovery);
}

Time OneLock::expired_by(int process, Time sent, milliseconds lease) const {
  // A paused server or proxy delays the command until the fault ends.
  auto run = sent;
  times.failures_of(process).visit_those_that_meet({sent, sent},
                                                   [&](const Span& fault) { run = fault.end; });
  auto expiry = run + lease;
  times.expiry_delays.visit_those_that_meet({sent, expiry},
                                            [&](const Span& delay) { expiry += delay.length(); });
  return expiry;
}

bool OneLock::may_leave_key(const Operation& operation) const {
  // A Client resends a failed release. Nothing is resent over a borrowed connection.
  if (operation.failed() && operation.form == "borrowed") return true;
  // Faults can delay the release until after a snapshot, so that a rollback loses it.
  const auto& [begin, end] = operation.span;
  auto released_by = end + bounds.latency;
  times.failures_of(operation.process)
      .visit_those_that_meet({begin, end + lock.lease}, [&](const Span& failure) {
        if (failure.begin <= released_by)
          released_by = std::max(released_by, failure.end + bounds.release);
      });
  return times.forgets.meets({begin, std::max(released_by, end + bounds.settle())});
}

std::string in_seconds(nanoseconds time) {
  return std::to_string(std::chrono::duration<double>(time).count()) + " s";
}

std::string describe(const Timeline& timeline, const Operation& operation) {
  return operation.what + ' ' + std::to_string(operation.process) + '.' +
         std::to_string(operation.number) + " of \"" + operation.name + "\" (" +
         in_seconds(operation.span.begin - timeline.whole.begin) + " to " +
         in_seconds(operation.span.end - timeline.whole.begin) + ')';
}

Report check(const std::vector<Record>& records, const Bounds& bounds) {
  const Timeline timeline{records};
  Report report;
  report.begin = timeline.whole.begin;
  report.complete_until = timeline.whole.end;
  for (const auto& operation : timeline.operations) {
    if (!operation.returned && timeline.end_of(operation.process) == Time::max())
      report.complete_until = std::min(report.complete_until, operation.span.begin);
  }
  count_faults(timeline.faults, report);
  count_faults(timeline.harmless_faults, report);
  check_ends(timeline, report);
  check_exclusion(timeline, bounds, report);
  check_tokens(timeline, bounds, report);
  check_updates(timeline, report);
  check_locks(timeline, bounds, report);
  check_resources(timeline, bounds, report);
  std::stable_sort(report.findings.begin(), report.findings.end(),
                   [](const Finding& a, const Finding& b) { return a.at < b.at; });
  return report;
}

}  // namespace redis_lock_test::campaign
