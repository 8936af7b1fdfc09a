// Checks that an acquisition gets a greater fencing token than all that returned before it began,
// also across each restart, failover and FLUSHALL.

#include "checker.hpp"

namespace redis_lock_test::campaign {

namespace {

using Operations = std::vector<const Operation*>;

/// Checks the acquisitions `begun`, which are sorted by the times of their calls. All are of one
/// lock, and no fault between them excuses a smaller token.
void check_one_fence(const Timeline& timeline, const Operations& begun, Report& report) {
  auto returned = begun;
  std::sort(returned.begin(), returned.end(),
            [](const auto* a, const auto* b) { return a->span.end < b->span.end; });
  const auto complain = [&](const Operation& operation, const Operation& earlier) {
    report.findings.push_back(
        {Violation::token, operation.span.end,
         describe(timeline, operation) + " has token " + std::to_string(operation.token) +
             ", and " + describe(timeline, earlier) + " had " + std::to_string(earlier.token)});
  };
  std::map<std::uint64_t, const Operation*> seen;
  const Operation* greatest = nullptr;
  auto next = returned.begin();
  for (const auto* const operation : begun) {
    for (; (*next)->span.end < operation->span.begin; ++next) {
      if (!greatest || (*next)->token > greatest->token) greatest = *next;
    }
    const auto [same, is_new] = seen.emplace(operation->token, operation);
    if (!is_new) {
      complain(*operation, *same->second);
    } else if (greatest && operation->token <= greatest->token) {
      complain(*operation, *greatest);
    }
  }
  report.figures["tokens compared"] += begun.size();
}

/// Returns the faults that have lost the counter of the lock `name` while the server's clock was
/// behind. A fault that sets the clock back lasts until the clock has caught up, but the counter
/// has grown meanwhile, and so stays ahead for a moment longer.
Spans losses_behind_the_clock(const Timeline& timeline, const Bounds& bounds,
                              const std::string& name) {
  const auto behind = timeline.spans_where(
      [](const Fault& fault) { return fault.kind->has(FaultKind::delays_expiry); }, bounds.latency);
  return timeline.spans_where([&](const Fault& fault) {
    return fault.kind->has(FaultKind::wipes) && fault.concerns(name) && behind.meets(fault.span);
  });
}

}  // namespace

void check_tokens(const Timeline& timeline, const Bounds& bounds, Report& report) {
  std::map<std::string, Operations> acquisitions;
  for (const auto& operation : timeline.operations) {
    if (operation.acquires() && operation.succeeded() && operation.token != 0)
      acquisitions[operation.name].push_back(&operation);
  }
  for (const auto& [name, operations] : acquisitions) {
    const auto losses = losses_behind_the_clock(timeline, bounds, name);
    std::map<Time, Operations> lives;  // by the end of the latest of these losses
    for (const auto* const operation : operations) {
      if (losses.meets(operation->span)) {
        ++report.figures["tokens not compared"];  // the token may be from either counter
        continue;
      }
      lives[losses.last_end_before(operation->span.begin)].push_back(operation);
    }
    for (const auto& life : lives) check_one_fence(timeline, life.second, report);
  }
}

}  // namespace redis_lock_test::campaign
