// Checks that no lock stays held in Redis under an abandoned id. That is the id of a wait that was
// cancelled or has timed out, or of a hold that was released.

#include <map>

#include "checker.hpp"

namespace redis_lock_test::campaign {

namespace {

class LeftBehind : OneLock {
 public:
  explicit LeftBehind(const OneLock& one) : OneLock(one) {
    for (const auto* const hold : lock.holds) hold_of_[hold->acquisition] = hold;
    for (const auto* const operation : lock.operations) {
      if (operation->acquires()) acquisitions_[operation->process].push_back(operation);
      has_readers_ = has_readers_ || operation->permits == any_number;
    }
  }

  void check() {
    for (const auto* const sighting : lock.sightings) judge(*sighting);
  }

 private:
  /// Reports the sighted id if it outlives every acquisition to which it may belong. An id belongs
  /// to one acquisition, but the library does not always return it.
  void judge(const Sighting& sighting) {
    ++report.figures["ids seen"];
    auto wanted_until = sighting.span.begin;
    const Operation* latest = nullptr;
    const auto& acquisitions = acquisitions_[sighting.process];
    const auto has_returned_id = [&](const Operation* one) {
      return is_same_id(one->id, sighting.id);
    };
    const bool is_known = std::any_of(acquisitions.begin(), acquisitions.end(), has_returned_id);
    for (const auto* const acquisition : acquisitions) {
      if ((acquisition->permits == any_number) != (sighting.permits == any_number)) continue;
      if (is_known && !has_returned_id(acquisition)) continue;
      auto end = may_own(*acquisition, sighting) ? end_of(*acquisition)
                                                 : replaced_at(*acquisition, sighting);
      if (!is_known) end = std::max(end, forgotten_until(*acquisition, sighting));
      if (!is_known && may_have_stand_in(*acquisition, sighting))
        end = std::max(end, end_of(*acquisition));
      if (end == Time::min()) continue;
      if (latest && end <= wanted_until) continue;
      wanted_until = std::max(wanted_until, end);
      latest = acquisition;
    }
    Span unwanted{wanted_until, sighting.span.end};
    if (unwanted.length() <= bounds.release) return;
    const auto& outages = times.outages_of(sighting.process);
    if (!latest || !must_release_before_exit(*latest, outages))
      unwanted.end = std::min(unwanted.end, timeline.end_of(sighting.process));
    for (const auto& quiet : outages.gaps(unwanted)) {
      if (quiet.length() <= bounds.release) continue;
      report.findings.push_back(
          {Violation::left_behind, quiet.begin + bounds.release,
           '"' + name + "\" held by " + sighting.id + " for " + in_seconds(unwanted.length()) +
               " after " + (latest ? describe(timeline, *latest) : std::string{"no operation"})});
      return;
    }
  }

  /// Returns whether the worker of `acquisition` has destroyed its Clients and exited, without any
  /// of the `outages` since `acquisition` began. The id of any other worker that has ended may stay
  /// until its lease expires. A quorum is exempt, because its release awaits only a majority.
  [[nodiscard]] bool must_release_before_exit(const Operation& acquisition,
                                              const Spans& outages) const {
    const auto end = timeline.ended.find(acquisition.process);
    return !bounds.is_quorum && end != timeline.ended.end() && end->second.outcome == "finished" &&
           !outages.meets({acquisition.span.begin, end->second.at});
  }

  /// Returns whether two ids belong to one acquisition. The ids that a QuorumLock sets on its nodes
  /// may differ in their last four digits.
  [[nodiscard]] bool is_same_id(const std::string& one, const std::string& other) const {
    const auto length = one.size() - (bounds.is_quorum ? std::min<std::size_t>(one.size(), 4) : 0);
    return one.size() == other.size() && one.compare(0, length, other, 0, length) == 0;
  }

  /// Returns whether the sighted id may belong to `acquisition`.
  [[nodiscard]] bool may_own(const Operation& acquisition, const Sighting& sighting) const {
    if (acquisition.succeeded() && !acquisition.id.empty())
      return is_same_id(acquisition.id, sighting.id);
    return acquisition.span.begin <= sighting.span.begin;
  }

  /// Returns whether the sighted id may be the stand-in of the hold that `acquisition` began.
  [[nodiscard]] bool may_have_stand_in(const Operation& acquisition,
                                       const Sighting& sighting) const {
    return acquisition.succeeded() && acquisition.form == "renewed" &&
           is_stand_in_of(sighting.id, acquisition.id) &&
           acquisition.span.begin <= sighting.span.begin &&
           times.server_changes.meets(
               {acquisition.span.begin, std::min(sighting.span.begin, end_of(acquisition))});
  }

  /// A writer holds the writer gate while it waits for the readers. If a fault then breaks its
  /// connection, it continues under a fresh id, and only that id is in the history. Returns the
  /// last time at which a fault can have replaced the sighted id in this way, or Time::min() if
  /// none can.
  [[nodiscard]] Time replaced_at(const Operation& acquisition, const Sighting& sighting) const {
    auto last = Time::min();
    const bool are_writers = sighting.permits != any_number;
    const Span rest{sighting.span.begin, acquisition.span.end};
    if (!has_readers_ || !are_writers || rest.begin < acquisition.span.begin ||
        rest.end < rest.begin)
      return last;
    for (const auto& fault : timeline.faults) {
      if (fault.span.meets(rest) && fault.concerns(name))
        last = std::max(last, std::min(fault.span.end, rest.end));
    }
    return last;
  }

  /// An acquisition that loses a reply releases its id, and continues under a fresh one. A
  /// promotion or a rollback may forget that release, and the new server then keeps the id.
  /// Returns until when the sighted id may stay for this reason. Returns Time::min() if no
  /// such fault met `acquisition`, or if the id was sighted before `acquisition` began.
  [[nodiscard]] Time forgotten_until(const Operation& acquisition, const Sighting& sighting) const {
    const bool may_be_forgotten =
        acquisition.span.begin <= sighting.span.begin && times.forgets.meets(acquisition.span);
    if (!may_be_forgotten) return Time::min();
    return kept_until(acquisition, acquisition.span.end + lock.lease);
  }

  /// Returns until when the acquisition, or the hold that it began, may keep its id in Redis.
  [[nodiscard]] Time end_of(const Operation& acquisition) const {
    if (!acquisition.returned) return Time::max();
    const auto* last = &acquisition;
    auto lease = lock.lease;
    if (acquisition.succeeded()) {
      const auto found = hold_of_.find(&acquisition);
      if (found == hold_of_.end() || !found->second->unlock) return Time::max();
      last = found->second->unlock;
      lease = found->second->longest_lease;
      if (!last->returned) return Time::max();
      if (may_be_misinformed(*found->second))
        return expired_by(last->process, last->span.end, lease);
    }
    if (!may_leave_key(*last)) return last->span.end;
    return kept_until(acquisition, expired_by(last->process, last->span.end, lease));
  }

  /// Returns until when a stand-in may keep the id of `acquisition`, which would otherwise last
  /// until `expiry`. That needs an exclusive holder whose key a rollback or a promotion has
  /// replaced before that time.
  [[nodiscard]] Time kept_until(const Operation& acquisition, Time expiry) const {
    if (acquisition.permits != 1) return expiry;
    for (const auto& fault : timeline.faults) {
      if (fault.span.begin > expiry) break;
      const auto& kind = *fault.kind;
      if (!kind.has(FaultKind::frees) || !kind.has(FaultKind::changes_server) ||
          kind.has(FaultKind::wipes) || !fault.concerns(name))
        continue;
      for (const auto* const hold : lock.holds) {
        const auto& grant = *hold->acquisition;
        const auto* const unlock = hold->unlock;
        const auto end = unlock ? unlock->span.end
                                : std::min(timeline.end_of(grant.process), timeline.whole.end);
        if (grant.form != "renewed" || grant.permits != 1 ||
            !fault.span.meets({grant.span.begin, end}))
          continue;
        const auto lease = std::min(hold->longest_lease, bounds.claim);
        expiry = std::max(expiry, expired_by(grant.process, end, lease));
      }
    }
    return expiry;
  }

  /// Until the sentinels announce the new master, a killed one that returns without its data tells
  /// a holder that its key is gone. That holder sends no release, although the new master has the
  /// key. Returns whether such a kill came between the last renewal of `hold` and its loss.
  [[nodiscard]] bool may_be_misinformed(const Hold& hold) const {
    if (!bounds.has_sentinels || !hold.loss) return false;
    const auto confirmed = std::max(hold.acquisition->span.end, hold.vouched_from);
    return times.empty_masters.meets({confirmed, hold.loss->span.end});
  }

  std::map<const Operation*, const Hold*> hold_of_;
  std::map<int, std::vector<const Operation*>> acquisitions_;  // by process
  bool has_readers_ = false;
};

}  // namespace

void check_left_behind(const OneLock& one) { LeftBehind{one}.check(); }

}  // namespace redis_lock_test::campaign
