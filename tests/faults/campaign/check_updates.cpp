// Compares the calls of guarded_eval() with the ledgers. A confirmed update must be there once, a
// refused update not at all, and an update in doubt at most once. No update may follow an update
// of a later holder.

#include <map>

#include "checker.hpp"

namespace redis_lock_test::campaign {

namespace {

using Update = std::pair<int, std::uint64_t>;  // process, number

std::string named(const Record& applied) {
  return "update " + std::to_string(applied.process) + '.' + std::to_string(applied.number) +
         " of \"" + applied.name + "\" with token " + std::to_string(applied.token);
}

/// Checks that the tokens in each ledger never decrease. Entries without a token are skipped.
void check_order(const Timeline& timeline, Report& report) {
  std::map<std::pair<std::string, std::uint64_t>, const Record*> latest;
  for (const auto& applied : timeline.applied) {
    if (applied.token == 0) continue;
    auto& before = latest[{applied.name, applied.hold}];
    if (before && applied.token < before->token) {
      report.findings.push_back({Violation::stale_update, timeline.whole.end,
                                 named(applied) + " is after " + named(*before)});
    } else {
      before = &applied;
    }
  }
}

/// Returns the faults that may delete entries of a lock's ledger before the campaign has read them.
Spans losses_of_unread_entries(const Timeline& timeline, const std::string& name) {
  return timeline.spans_where([&](const Fault& fault) {
    const auto& kind = *fault.kind;
    const bool wipes_unread = kind.has(FaultKind::wipes) && !kind.has(FaultKind::keeps_ledger);
    return (wipes_unread || kind.has(FaultKind::forgets)) && fault.concerns(name);
  });
}

}  // namespace

void check_updates(const Timeline& timeline, Report& report) {
  check_order(timeline, report);
  std::map<Update, std::size_t> times;
  for (const auto& applied : timeline.applied) ++times[{applied.process, applied.number}];

  std::map<std::string, Spans> unread_losses;  // by lock
  for (const auto& operation : timeline.operations) {
    if (operation.what != "guarded_eval") continue;
    ++report.figures["guarded updates"];
    const auto found = times.find({operation.process, operation.number});
    const auto count = found == times.end() ? 0 : found->second;
    if (found != times.end()) times.erase(found);
    const auto complain = [&](Violation violation) {
      report.findings.push_back({violation, timeline.whole.end, describe(timeline, operation)});
    };
    if (count > 1) complain(Violation::doubled_update);
    if (operation.succeeded()) {
      const auto [losses, is_new] = unread_losses.try_emplace(operation.name);
      if (is_new) losses->second = losses_of_unread_entries(timeline, operation.name);
      const bool may_be_lost = losses->second.meets(operation.span);
      if (may_be_lost) ++report.figures["guarded updates lost with data"];
      if (count == 0 && !may_be_lost) complain(Violation::lost_update);
    } else if (operation.outcome == "lease_lost" || operation.outcome == "loading" ||
               operation.outcome == "no-master" || operation.outcome == "refused") {
      ++report.figures["guarded updates refused"];
      if (count != 0) complain(Violation::refused_update);
    } else {
      ++report.figures["guarded updates in doubt"];
    }
  }
  for (const auto& applied : timeline.applied) {
    if (times.count({applied.process, applied.number}) != 0)
      report.findings.push_back({Violation::unknown_update, timeline.whole.end, named(applied)});
  }
}

}  // namespace redis_lock_test::campaign
