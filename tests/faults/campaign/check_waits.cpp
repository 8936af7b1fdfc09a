// Checks that no lock, read lock or permit stays free while a caller waits for it, that no caller
// is refused without a reason, and that every operation ends in time.

#include <map>
#include <set>

#include "checker.hpp"

namespace redis_lock_test::campaign {

namespace {

class Waits : OneLock {
 public:
  explicit Waits(const OneLock& one) : OneLock(one) {}

  void check() const {
    const auto uses = all_uses();
    std::set<std::uint64_t> kinds;
    for (const auto& use : uses) kinds.insert(use.acquisition->permits);
    for (const auto permits : kinds) {
      check_wakeups(permits, uses);
      check_busy_results(permits, uses);
    }
    check_stuck_waiters();
    check_hangs();
    count_judged_waits();
  }

 private:
  /// The times in which one acquisition may have held the lock in Redis.
  struct Use {
    const Operation* acquisition;
    std::vector<Span> spans;
  };

  [[nodiscard]] std::vector<Use> all_uses() const {
    std::map<const Operation*, std::vector<Span>> spans;
    for (const auto* const hold : lock.holds) spans[hold->acquisition].push_back(held(*hold));
    for (const auto* const operation : lock.operations) {
      if (operation->acquires()) add_doubts(*operation, spans[operation]);
    }
    std::vector<Use> uses;
    uses.reserve(spans.size());
    for (auto& [acquisition, used] : spans)
      uses.push_back({acquisition, Spans{std::move(used)}.merged()});
    return uses;
  }

  /// Reports the waiters with these `permits` that stayed blocked for longer than Bounds::idle,
  /// although no acquisition can have held the lock at that time.
  void check_wakeups(std::uint64_t permits, const std::vector<Use>& uses) const {
    for (const auto& idle : Spans{busy_for(permits, uses)}.gaps(timeline.whole)) {
      if (idle.length() > bounds.idle) check_idle(idle, permits);
    }
  }

  /// Reports the acquisitions with these `permits` that returned false before their deadline, or
  /// although no other caller was holding or acquiring the lock.
  void check_busy_results(std::uint64_t permits, const std::vector<Use>& uses) const {
    const auto contended = contended_for(permits, uses);
    for (const auto& use : uses) {
      const auto& call = *use.acquisition;
      if (call.permits != permits || call.outcome != "busy") continue;
      const auto complain = [&](const char* reason) {
        report.findings.push_back(
            {Violation::false_busy, call.span.end, describe(timeline, call) + reason});
      };
      // A wait of less than Bounds::latency may end before its grant arrives. A wait of more than
      // Bounds::idle is left to check_wakeups().
      const bool must_take_free_lock =
          !call.waits() || (call.duration > bounds.latency && call.span.length() <= bounds.idle);
      // A node that has missed a release keeps the old key. While other nodes fail, that key can
      // deny a majority: see docs/quorum.md.
      const bool may_meet_leftover = bounds.is_quorum && times.disturbances.meets(call.span);
      if (call.has_time_limit() && call.span.length() < call.duration) {
        complain(" gave up before its deadline");
      } else if (must_take_free_lock && !contended.meets(call.span) && !may_meet_leftover) {
        complain(" did not get a free lock");
      }
    }
  }

  /// Returns the times in which a call with these `permits` has so many rivals that it may fail. A
  /// rival counts from its call until Bounds::idle after its release, to allow for a busy machine.
  [[nodiscard]] Spans contended_for(std::uint64_t permits, const std::vector<Use>& uses) const {
    std::vector<Span> callers;
    for (const auto& [acquisition, spans] : uses) {
      if (permits == any_number && acquisition->permits == any_number) continue;
      const auto& call = acquisition->span;
      const auto end = spans.empty() ? call.end : std::max(call.end, spans.back().end);
      callers.push_back({call.begin, end + bounds.idle});
    }
    // A reader may fail if there is one writer. Any other call may fail if its rivals take all
    // permits. Such a call is itself among `callers`, so `permits + 1` callers must overlap.
    return Spans{covered(callers, permits == any_number ? 1 : permits + 1)};
  }

  /// Returns the times in which an acquisition with these `permits` may have had to wait.
  [[nodiscard]] std::vector<Span> busy_for(std::uint64_t permits,
                                           const std::vector<Use>& uses) const {
    std::vector<Span> all;
    for (const auto& [acquisition, spans] : uses) {
      if (permits == any_number) {  // a reader waits for writers, even for waiting ones
        if (acquisition->permits == any_number) continue;
        all.push_back({acquisition->span.begin, acquisition->span.end + bounds.latency});
      }
      all.insert(all.end(), spans.begin(), spans.end());
    }
    return covered(all, permits == any_number ? 1 : permits);
  }

  /// Returns the longest span in which `hold` may have had the lock in Redis.
  [[nodiscard]] Span held(const Hold& hold) const {
    const auto& acquisition = *hold.acquisition;
    Span span{std::max(acquisition.span.begin, acquisition.span.end - bounds.latency),
              timeline.whole.end};
    const auto* const unlock = hold.unlock;
    if (!unlock) {
      // A renewal may have run just before the process ended.
      const auto end = std::min(timeline.end_of(acquisition.process), timeline.whole.end);
      span.end = expired_by(acquisition.process, end, hold.longest_lease);
    } else if (!unlock->is_deferred() && unlock->succeeded() &&
               !times.forgets.meets(unlock->span)) {
      span.end = unlock->span.end;
    } else if (may_have_expired_before_release(hold)) {
      // A release that finds its key gone sends no signal. If the waiters have seen a longer lease,
      // such as a claim, only their next probe wakes them: see "Late wake-ups" in docs/delays.md.
      span.end = std::max(expired_by(unlock->process, unlock->span.end, hold.longest_lease),
                          unlock->span.end + bounds.probe_interval);
    } else {
      span.end = released_by(*unlock, hold.longest_lease);
    }
    return span;
  }

  /// Returns whether the release of `hold`, which must have an unlock, may have found no key.
  [[nodiscard]] bool may_have_expired_before_release(const Hold& hold) const {
    return hold.loss || hold.claimed_until <= hold.unlock->span.end + bounds.latency;
  }

  /// Returns when the key is certainly gone, after an unlock or an unsuccessful acquisition that
  /// may have left its release to the background thread.
  [[nodiscard]] Time released_by(const Operation& operation, milliseconds lease) const {
    const auto expiry = expired_by(operation.process, operation.span.end, lease);
    if (!operation.returned || may_leave_key(operation)) return expiry;
    const auto delay = operation.failed() ? bounds.release : bounds.latency;
    auto released = operation.span.end + delay;
    times.outages_of(operation.process)
        .visit_those_that_meet({operation.span.end, expiry}, [&](const Span& outage) {
          if (outage.begin <= released) released = outage.end + delay;
        });
    return timeline.end_of(operation.process) <= released ? expiry : std::min(released, expiry);
  }

  /// Adds to `busy` the times in which `operation` may have held the lock without knowing, because
  /// a reply was lost.
  void add_doubts(const Operation& operation, std::vector<Span>& busy) const {
    const auto& [begin, end] = operation.span;
    const auto lease = lock.lease;
    const auto first_lease = operation.waits() ? std::max(lease, bounds.claim) : lease;
    const auto limit = operation.succeeded() ? end : released_by(operation, first_lease);
    if (!operation.returned) busy.push_back({end - bounds.latency, limit});
    if (operation.failed()) busy.push_back({begin, limit});
    times.disturbances.visit_those_that_meet(operation.span, [&](const Span& disturbance) {
      busy.push_back(
          {disturbance.begin - bounds.latency, std::min(disturbance.end + lease, limit)});
    });
  }

  /// Reports the waiters with these `permits` that were blocked during `idle`, when the lock was
  /// free.
  void check_idle(const Span& idle, std::uint64_t permits) const {
    for (const auto* const operation : lock.operations) {
      if (!operation->waits() || operation->permits != permits) continue;
      if (operation->span.shared_with(idle).length() <= bounds.idle) continue;
      const auto blocked = noticeable_part(idle, *operation);
      // Faults excuse a delay. For a writer, add_doubts() has already removed their times from
      // `idle`. It does not do so for a read lock or a permit, which others can take as well.
      const auto excuses =
          with_pause(with_restart_waits(times.disturbances, *operation), *operation);
      if (blocked.length() - excuses.shared_with(blocked) <= bounds.idle) continue;
      report.findings.push_back({Violation::lost_wakeup, blocked.end,
                                 describe(timeline, *operation) + ": the lock was available for " +
                                     in_seconds(idle.length())});
    }
  }

  /// Returns `excuses`, and the beginning of `wait` if its Client may meet a new server process in
  /// that call. A Client that has been idle pauses long after the fault.
  [[nodiscard]] Spans with_pause(const Spans& excuses, const Operation& wait) const {
    const auto changed_at =
        timeline.spans_with(FaultKind::causes_pause, name).last_end_before(wait.span.begin);
    const auto has_met_server = [&](const Operation& call) {
      return call.process == wait.process && call.acquires() && call.succeeded() &&
             call.span.begin > changed_at && call.span.end < wait.span.begin &&
             family_of(call.name) == family_of(name);
    };
    const auto knew_old_server = [&](const Operation& call) {
      return call.process == wait.process && call.span.begin < changed_at;
    };
    if (wait.form == "borrowed" || std::ranges::none_of(timeline.operations, knew_old_server) ||
        std::ranges::any_of(timeline.operations, has_met_server))
      return excuses;
    auto spans = excuses.merged();
    spans.push_back({wait.span.begin, wait.span.begin + bounds.pause});
    return Spans{std::move(spans)};
  }

  /// Returns `excuses`, and the times in which `wait` may be waiting for a holder that it presumes
  /// erased by a restart. That needs a master without an AOF that has started during the wait.
  /// Here, only a promoted replica can be such a master.
  [[nodiscard]] Spans with_restart_waits(const Spans& excuses, const Operation& wait) const {
    auto spans = excuses.merged();
    const auto longest_wait = bounds.settle() + std::min(lock.lease, bounds.restart_wait);
    for (const auto& fault : timeline.faults) {
      if (fault.kind->has(FaultKind::promotes) && fault.concerns(name) &&
          fault.span.meets(wait.span) && has_replica_started(wait, fault.span) &&
          !is_held_until_reconnect(fault.span, excuses))
        spans.push_back({fault.span.begin, fault.span.end + longest_wait});
    }
    return Spans{std::move(spans)};
  }

  /// Returns whether a sole holder has kept its key from before the `promotion` until the waiters
  /// must have reconnected, which the `excuses` can delay. They have then found that holder's key.
  [[nodiscard]] bool is_held_until_reconnect(const Span& promotion, const Spans& excuses) const {
    auto reconnected_by = promotion.end + bounds.settle();
    excuses.visit_those_that_meet({promotion.begin, reconnected_by}, [&](const Span& excuse) {
      reconnected_by = std::max(reconnected_by, excuse.end);
    });
    return std::ranges::any_of(lock.holds, [&](const Hold* hold) {
      const auto* const unlock = hold->unlock;
      const bool has_kept_key = unlock && unlock->succeeded() && !unlock->is_deferred();
      return has_kept_key && hold->acquisition->permits == 1 &&
             hold->certain().begin < promotion.begin && hold->certain().end > reconnected_by;
    });
  }

  /// Returns whether a replica may have started during `wait`, and before the `promotion`.
  [[nodiscard]] bool has_replica_started(const Operation& wait, const Span& promotion) const {
    const auto is_such_start = [&](const Fault& fault) {
      return fault.kind->has(FaultKind::starts_replica) && fault.concerns(name) &&
             fault.span.end + bounds.uptime_error > wait.span.begin &&
             fault.span.begin < promotion.begin && fault.span.end < promotion.end;
    };
    const auto& harmless = timeline.harmless_faults;
    return std::any_of(timeline.faults.begin(), timeline.faults.end(), is_such_start) ||
           std::any_of(harmless.begin(), harmless.end(), is_such_start);
  }

  /// Returns the part of `free` in which `wait` can have noticed that the lock was free. Nothing
  /// probes for a wait over a borrowed connection, so without a signal it sleeps until its BLPOP
  /// ends. That BLPOP is long if the wait was overtaken, unless the wait has a stop token: see
  /// "Borrowed connections" in docs/delays.md.
  [[nodiscard]] Span noticeable_part(const Span& free, const Operation& wait) const {
    auto part = wait.span.shared_with(free);
    const bool may_block_long = wait.form == "borrowed" && wait.what != "lock_until_stop";
    if (!may_block_long || was_freed_with_signal(free.begin)) return part;
    if (const auto overtaken = last_overtaken(wait, free.begin))
      part.begin = std::max(part.begin, end_of_long_blpop(wait, *overtaken, free.begin));
    return part;
  }

  /// Returns whether the last holder before `free_from` has sent a signal, which neither a fault
  /// nor a failed acquisition can have consumed.
  [[nodiscard]] bool was_freed_with_signal(Time free_from) const {
    const Hold* last = nullptr;
    for (const auto* const hold : lock.holds) {
      if (hold->acquisition->span.end <= free_from) last = hold;
    }
    if (!last || !last->unlock || !last->unlock->succeeded()) return false;
    if (last->unlock->is_deferred() && may_have_expired_before_release(*last)) return false;
    const Span since{last->unlock->span.begin, free_from};
    const auto has_failed_since = [&](const Operation* call) {
      return call->acquires() && call->failed() && call->span.meets(since);
    };
    return !times.disturbances.meets(since) &&
           std::none_of(lock.operations.begin(), lock.operations.end(), has_failed_since);
  }

  /// Returns the last time until `free_from` at which a rival may have been granted the lock during
  /// `wait`, or nothing if there is no such time.
  [[nodiscard]] std::optional<Time> last_overtaken(const Operation& wait, Time free_from) const {
    std::optional<Time> last;
    for (const auto* const rival : lock.operations) {
      const auto shared = rival->span.shared_with({wait.span.begin, free_from});
      if (rival == &wait || !rival->acquires() || shared.end < shared.begin) continue;
      const bool was_granted = rival->succeeded() && rival->span.end <= free_from;
      if (was_granted || rival->failed() || times.disturbances.meets(shared))
        last = std::max(last.value_or(Time::min()), shared.end);
    }
    return last;
  }

  /// Returns the latest end of the long BLPOP of `wait`. The waiter sends it after the BLPOP during
  /// which it was `overtaken`, if the lock is still held. The long BLPOP lasts for the rest of the
  /// holder's lease or claim, but at least for twice the wait so far.
  [[nodiscard]] Time end_of_long_blpop(const Operation& wait, Time overtaken,
                                       Time free_from) const {
    const auto after = [&](Time time, nanoseconds timeout) {  // allows for the waiter's faults
      return expired_by(wait.process, time, std::chrono::ceil<milliseconds>(timeout));
    };
    const bool blocks_once = wait.has_time_limit() && wait.duration <= bounds.single_block;
    const auto earlier_timeout = blocks_once ? wait.duration : bounds.probe_interval;
    const auto sent = after(std::min(after(overtaken, earlier_timeout), free_from), {});
    auto end = std::max(after(sent, 2 * (sent - wait.span.begin)), after(overtaken, bounds.claim));
    for (const auto* const hold : lock.holds) {
      const auto& grant = *hold->acquisition;
      const auto held_until =
          hold->unlock ? hold->unlock->span.end : timeline.end_of(grant.process);
      if (grant.span.end > sent || held_until < wait.span.begin) continue;
      const auto lease = std::min(hold->longest_lease, bounds.lease_block);
      end = std::max(end, after(std::min(held_until, sent), lease));
    }
    return end;
  }

  /// Counts the waits for an exclusive lock that were woken by a release, and that no fault would
  /// have excused for sleeping another Bounds::idle.
  void count_judged_waits() const {
    auto& count = report.figures["waits judged"];
    for (std::size_t i = 1; i < lock.holds.size(); ++i) {
      const auto& wait = *lock.holds[i]->acquisition;
      const auto* const unlock = lock.holds[i - 1]->unlock;
      const bool was_woken = unlock && unlock->succeeded() && wait.span.begin < unlock->span.begin;
      if (wait.waits() && wait.permits == 1 && was_woken &&
          !times.disturbances.meets({wait.span.begin, wait.span.end + bounds.idle}))
        ++count;
    }
  }

  /// Reports each waiter that kept waiting for Bounds::patience while all surveys found its lock
  /// free. After a fault, check_wakeups() must assume that a lost reply has left the lock taken for
  /// a whole lease. This rule looks at Redis instead, so a long lease cannot hide a stuck waiter.
  void check_stuck_waiters() const {
    for (const auto* const operation : lock.operations) {
      if (!operation->waits()) continue;
      if (is_hit_before_first_probe(*operation)) ++report.figures["waits hit before a probe"];
      if (operation->span.length() <= bounds.patience) continue;
      const auto blockages =
          with_restart_waits(times.blockages_of(operation->process, bounds.settle()), *operation);
      for (const auto& free : free_spans(operation->span)) {
        const auto blocked = noticeable_part(free, *operation);
        if (blocked.length() - blockages.shared_with(blocked) <= bounds.patience) continue;
        report.findings.push_back({Violation::stuck_waiter, free.end,
                                   describe(timeline, *operation) +
                                       ": the lock was free in Redis for " +
                                       in_seconds(free.length())});
      }
    }
  }

  /// Returns whether a fault began after the wait, and before the wait's first probe.
  [[nodiscard]] bool is_hit_before_first_probe(const Operation& wait) const {
    const Span early{wait.span.begin,
                     std::min(wait.span.end, wait.span.begin + bounds.probe_interval)};
    bool is_hit = false;
    times.faults.visit_those_that_meet(
        early, [&](const Span& fault) { is_hit = is_hit || fault.begin > early.begin; });
    return is_hit;
  }

  /// Returns the parts of `span` in which an unbroken series of surveys found the lock free.
  [[nodiscard]] std::vector<Span> free_spans(const Span& span) const {
    const auto is_before = [](const Record& survey, Time time) { return survey.at < time; };
    const auto& surveys = timeline.surveys;
    std::vector<Span> spans;
    bool was_free = false;
    for (auto survey = std::lower_bound(surveys.begin(), surveys.end(), span.begin, is_before);
         survey != surveys.end() && survey->at <= span.end; ++survey) {
      const bool continues = was_free && survey->at - spans.back().end <= bounds.survey_gap;
      was_free = !is_listed(name, survey->name);
      if (!was_free) continue;
      if (!continues) spans.push_back({survey->at, survey->at});
      spans.back().end = survey->at;
    }
    return spans;
  }

  void check_hangs() const {
    for (const auto* const operation : lock.operations) {
      const auto& span = operation->span;
      const auto taken = span.length();
      if (taken <= bound_of(*operation) ||
          taken - times.faults.shared_with(span) <= bound_of(*operation))
        continue;
      report.findings.push_back({Violation::hang, span.end, describe(timeline, *operation)});
    }
  }

  /// Returns how long `operation` may take, not counting the time of faults.
  [[nodiscard]] milliseconds bound_of(const Operation& operation) const {
    const auto timeouts = 2 * bounds.command_timeout + bounds.margin;
    if (operation.what == "lock" || operation.what == "call_once") return bounds.lock;
    if (operation.has_time_limit()) return operation.duration + timeouts;
    return bounds.retry_for + timeouts;
  }
};

}  // namespace

void check_waits(const OneLock& one) { Waits{one}.check(); }

}  // namespace redis_lock_test::campaign
