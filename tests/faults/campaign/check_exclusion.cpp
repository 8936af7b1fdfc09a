// Checks that no caller acquires a lock that another certainly holds, and that no holder loses its
// lock before its lease has expired. Readers may hold a lock together, and a Semaphore may have as
// many holders as permits.

#include <set>

#include "checker.hpp"

namespace redis_lock_test::campaign {

namespace {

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

  /// Returns a loss of data that may have freed either hold, or null if there was none.
  [[nodiscard]] const Fault* excuse_for(const Hold& one, const Hold& other) const {
    // Redis has confirmed each hold at some time. The loss must lie between those two times, or
    // before the second acquisition returned.
    const Span meanwhile{
        std::min(one.vouched_from, other.vouched_from),
        std::max({one.vouched_from, other.vouched_from, other.acquisition->span.end})};
    return loss_between(one.acquisition->name, meanwhile, [&](const Fault& loss) {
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
  exclusion.check_early_losses();
}

}  // namespace redis_lock_test::campaign
