// Checks that no caller acquires a lock that another certainly holds, and that no holder loses its
// lock before its lease has expired. Readers may hold a lock together, and a Semaphore may have as
// many holders as permits. After a restart that loses data, a stand-in must keep other callers out.

#include <set>

#include "checker.hpp"

namespace redis_lock_test::campaign {

namespace {

/// The limits of the stand-in and the pause after one restart, without data or from a snapshot.
/// "Restarts that lose data" in README.md lists them.
class LossyRestart {
 public:
  LossyRestart(const Timeline& timeline, const Bounds& bounds, const Fault& restart)
      : timeline_(timeline),
        bounds_(bounds),
        restart_(restart),
        until_stand_ins_{restart.span.begin, restart.span.end + bounds.pause} {}

  /// Returns whether the restart may have erased `hold`, and no stand-in had to replace its key at
  /// `time`.
  [[nodiscard]] bool may_expose(const Hold& hold, Time time) const {
    const auto& grant = *hold.acquisition;
    if (hold.vouched_from > restart_.span.end) return false;
    if (is_hindered(grant, until_stand_ins_) || has_unpaused_caller(grant.name)) return true;
    // The history does not show when a read lock was granted, but no fault has delayed its reply.
    if (grant.permits == any_number && grant.span.end > restart_.span.end + bounds_.latency)
      return false;
    return grant.form != "renewed" || may_have_lost_stand_in(hold, time);
  }

  /// Returns whether the new server certainly lacks the key of `hold`, because that key is newer
  /// than the snapshot, or because there is no snapshot.
  [[nodiscard]] bool has_erased(const Hold& hold) const {
    const auto granted = hold.certain().begin;
    if (granted >= restart_.span.begin) return false;
    if (restart_.kind->has(FaultKind::wipes)) return true;
    return std::ranges::any_of(timeline_.faults, [&](const Fault& snapshot) {
      return snapshot.kind->has(FaultKind::forgets) && snapshot.span.meets(restart_.span) &&
             snapshot.span.begin + bounds_.latency < granted;
    });
  }

  /// Returns whether a stall of the machine excuses the lack of any stand-in after this restart.
  [[nodiscard]] bool meets_stall() const {
    const auto is_stall = [](const Fault& fault) { return fault.kind->name == "machine-stall"; };
    return timeline_.spans_where(is_stall, bounds_.reconnect()).meets(until_stand_ins_);
  }

 private:
  /// Returns whether the stand-in of `hold` may have ended by `time`. The workers ask owns_lock(),
  /// so they learn of their losses, and a stand-in then lasts only for a limited time.
  [[nodiscard]] bool may_have_lost_stand_in(const Hold& hold, Time time) const {
    const auto& grant = *hold.acquisition;
    const Span meanwhile{restart_.span.begin, time};
    const bool needs_renewal = meanwhile.length() >= std::min(hold.lease, bounds_.claim);
    return timeline_.end_of(grant.process) <= time ||
           meanwhile.length() >= bounds_.longest_stand_in ||
           (needs_renewal && is_hindered(grant, meanwhile));
  }

  /// Returns whether another fault can have kept the worker of `call` from Redis during `span`.
  [[nodiscard]] bool is_hindered(const Operation& call, const Span& span) const {
    return std::ranges::any_of(timeline_.faults, [&](const Fault& fault) {
      return &fault != &restart_ && fault.hinders(call.process, call.name) &&
             span.meets({fault.span.begin, fault.span.end + bounds_.reconnect()});
    });
  }

  /// Returns whether a caller that does not pause may have taken the lock before the stand-in. A
  /// stand-in never replaces that caller's id, so later callers can enter too.
  [[nodiscard]] bool has_unpaused_caller(const std::string& name) const {
    return std::ranges::any_of(timeline_.locks.at(name).operations, [&](const Operation* call) {
      return call->acquires() && call->span.meets(until_stand_ins_) &&
             (call->form == "borrowed" || may_have_missed_outage(call->process));
    });
  }

  /// Returns whether the Client of `process` may have met neither the old server nor its outage.
  [[nodiscard]] bool may_have_missed_outage(int process) const {
    const Operation* first = nullptr;
    for (const auto& call : timeline_.operations) {
      if (call.span.begin > restart_.span.end - bounds_.latency) break;
      if (call.process != process) continue;
      if (call.succeeded() && call.span.end < restart_.span.begin) return false;
      if (!first) first = &call;
    }
    return !first || is_hindered(*first, {first->span.begin, restart_.span.end});
  }

  const Timeline& timeline_;
  const Bounds& bounds_;
  const Fault& restart_;
  const Span until_stand_ins_;  // from the crash until undisturbed holders have their stand-ins
};

class Exclusion {
 public:
  Exclusion(const Timeline& timeline, const Bounds& bounds, Report& report)
      : timeline_(timeline), bounds_(bounds), report_(report) {
    for (const auto& fault : timeline.faults) {
      if (fault.kind->has(FaultKind::frees)) losses_.push_back(&fault);
    }
  }

  void check_overlaps() {
    std::map<std::string, std::vector<const Hold*>> active;
    for (const auto& hold : timeline_.holds) {
      const auto certain = hold.certain();
      if (certain.end <= certain.begin) continue;  // the lease expired before the call returned
      auto& others = active[hold.acquisition->name];
      const auto is_over = [&](const Hold* other) { return other->certain().end <= certain.begin; };
      others.erase(std::remove_if(others.begin(), others.end(), is_over), others.end());
      judge_overlap(others, hold);
      others.push_back(&hold);
    }
    report_.figures["faults that let two hold one lock"] = excuses_.size();
  }

  /// Counts the erased holds that only a stand-in has protected when the pause ended.
  void count_protected_holds() {
    for (const auto* const loss : losses_) {
      if (!loss->kind->restarts_with_loss()) continue;
      const LossyRestart restart{timeline_, bounds_, *loss};
      const auto pause_end = loss->span.end + bounds_.pause;
      if (restart.meets_stall()) ++report_.figures["restarts during a stall"];
      for (const auto& hold : timeline_.holds) {
        if (hold.certain().end <= pause_end || !restart.has_erased(hold) ||
            restart.may_expose(hold, pause_end))
          continue;
        ++report_.figures["holds that needed a stand-in"];
        if (has_other_id(hold, pause_end)) ++report_.figures["stand-ins beside another id"];
      }
    }
    report_.lacks_stand_ins =
        bounds_.expects_stand_ins && report_.figure("holds that needed a stand-in") == 0;
  }

  void check_early_losses() {
    std::map<std::pair<int, std::uint64_t>, const Hold*> hold_of;
    for (const auto& hold : timeline_.holds)
      hold_of[{hold.acquisition->process, hold.acquisition->number}] = &hold;
    for (const auto& operation : timeline_.operations) {
      if (operation.outcome != "lease_lost") continue;
      const auto found = hold_of.find({operation.process, operation.hold});
      if (found == hold_of.end()) continue;
      const auto& hold = *found->second;
      const auto reported = operation.span.end;
      if (reported >= hold.claimed_until - bounds_.loss_told_early) continue;
      const auto any = [](const Fault&) { return true; };
      if (loss_between(operation.name, {hold.vouched_from, reported}, any)) continue;
      report_.findings.push_back({Violation::lost_early, reported,
                                  describe(timeline_, operation) + " found the lock lost, that " +
                                      describe(timeline_, *hold.acquisition) + " had for longer"});
    }
  }

 private:
  using Holds = std::vector<const Hold*>;

  /// Returns whether the key of the exclusive `hold` had the id of another holder at `time`.
  [[nodiscard]] bool has_other_id(const Hold& hold, Time time) const {
    const auto& grant = *hold.acquisition;
    const auto is_other = [&](const Sighting* seen) {
      return seen->permits == 1 && seen->span.begin <= time && time <= seen->span.end &&
             seen->id != grant.id && !is_stand_in_of(seen->id, grant.id);
    };
    return grant.permits == 1 &&
           std::ranges::any_of(timeline_.locks.at(grant.name).sightings, is_other);
  }

  /// Reports an overlap if `hold` and `others` are more holders than the lock permits. `others` are
  /// the holds that were certain when `hold` was acquired.
  void judge_overlap(const Holds& others, const Hold& hold) {
    if (!are_too_many(others, hold)) return;
    Holds sure;  // the other holds whose overlap with `hold` no loss of data excuses
    std::set<const Fault*> losses;
    for (const auto* const other : others) {
      if (const auto* const loss = excuse_for(*other, hold)) {
        losses.insert(loss);
      } else {
        sure.push_back(other);
      }
    }
    if (!are_too_many(sure, hold)) {
      ++report_.figures["overlaps excused"];
      excuses_.insert(losses.begin(), losses.end());
      return;
    }
    std::string all;
    for (const auto* const other : sure) all += describe(timeline_, *other->acquisition) + " and ";
    report_.findings.push_back({Violation::overlap, hold.certain().begin,
                                all + describe(timeline_, *hold.acquisition) + " held it at once",
                                hold.acquisition->name});
  }

  /// Returns whether the holds together exceed the `permits` of any one of them.
  [[nodiscard]] static bool are_too_many(const Holds& others, const Hold& hold) {
    auto most = hold.acquisition->permits;
    for (const auto* const other : others) most = std::min(most, other->acquisition->permits);
    return others.size() + 1 > most;
  }

  /// Returns a loss of data that may have freed either hold, or null if there was none. `other` was
  /// acquired after `one`.
  [[nodiscard]] const Fault* excuse_for(const Hold& one, const Hold& other) const {
    // Redis has confirmed each hold at some time. The loss must lie between those two times, or
    // before the second acquisition returned.
    const Span meanwhile{
        std::min(one.vouched_from, other.vouched_from),
        std::max({one.vouched_from, other.vouched_from, other.acquisition->span.end})};
    return loss_between(one.acquisition->name, meanwhile, [&](const Fault& loss) {
      if (loss.kind->restarts_with_loss()) {
        const LossyRestart restart{timeline_, bounds_, loss};
        const auto entered = other.certain().begin;
        return restart.may_expose(one, entered) || restart.may_expose(other, entered);
      }
      return !loss.kind->has(FaultKind::forgets) || is_of(loss, one) || is_of(loss, other);
    });
  }

  /// Returns whether Redis may have confirmed `hold` for the last time during `loss`. A promotion
  /// keeps what was confirmed before it, and what is confirmed after it comes from the new master.
  [[nodiscard]] bool is_of(const Fault& loss, const Hold& hold) const {
    return loss.span.meets(
        {hold.vouched_from,
         std::max(hold.vouched_by, hold.vouched_from + bounds_.command_timeout)});
  }

  /// Returns the first fault in `span` that may have freed the lock, and for which `explains` is
  /// true. Returns null if there is none.
  template <class Explains>
  [[nodiscard]] const Fault* loss_between(const std::string& name, const Span& span,
                                          Explains&& explains) const {
    for (const auto* const loss : losses_) {
      if (loss->concerns(name) && loss->span.meets(span) && explains(*loss)) return loss;
    }
    return nullptr;
  }

  const Timeline& timeline_;
  const Bounds& bounds_;
  Report& report_;
  std::vector<const Fault*> losses_;
  std::set<const Fault*> excuses_;
};

}  // namespace

void check_exclusion(const Timeline& timeline, const Bounds& bounds, Report& report) {
  Exclusion exclusion{timeline, bounds, report};
  exclusion.check_overlaps();
  exclusion.count_protected_holds();
  exclusion.check_early_losses();
}

}  // namespace redis_lock_test::campaign
