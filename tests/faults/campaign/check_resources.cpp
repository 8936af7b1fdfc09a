// Checks that the connections, descriptors and threads of each worker stay within the bounds of
// docs/connections.md and docs/internals/architecture.md ("Threads and mutexes"),
// and that they come back down after a fault.

#include <map>

#include "checker.hpp"

namespace redis_lock_test::campaign {

namespace {

/// How much of one resource a worker may have.
struct Limit {
  std::uint64_t peak;  ///< At any time.
  std::uint64_t calm;  ///< Once the effects of all faults have passed.
};

/// Returns the limit of connections to one server, for `callers` threads that share a Client.
Limit connection_limit(std::uint64_t callers, const Bounds& bounds) {
  // A Client has the reserved connection, an extra one for renewals, and one for discovery. On a
  // quorum, it has two more: the connection that all held locks share, and a connection that is set
  // aside because its reply is overdue.
  const std::uint64_t background = bounds.is_quorum ? 5 : 3;
  // Each caller has the connection of its operation, and another for an ASK redirect or for the
  // release that precedes the operation. During a fault, it may also have a connection that is
  // closing.
  return {3 * callers + background, 2 * callers + background};
}

/// Returns the limit for the resource of `usage`, in addition to what the worker had at its start.
Limit limit_of(const Record& usage, const Bounds& bounds) {
  const auto callers = static_cast<std::uint64_t>(usage.thread);
  const auto clients = bounds.is_quorum ? bounds.servers : 1;
  const auto connections = connection_limit(callers, bounds);
  if (usage.what == "connections") return connections;
  if (usage.what == "descriptors") {
    // For each Client, the I/O loop and each caller have up to two descriptors that wake them.
    const auto wakers = 2 * clients * (callers + 1);
    return {bounds.servers * connections.peak + wakers, bounds.servers * connections.calm + wakers};
  }
  // Each Client has an I/O loop and an idle callback thread. Each caller is a thread, and may have
  // a thread that cancels its wait, and two running callbacks. Only the peak includes the discovery
  // threads, and the thread with which each Client loads its credentials.
  const auto lasting = 2 * clients + 4 * callers;
  const std::uint64_t discovery_threads = bounds.discovery > milliseconds::zero() ? 8 : 0;
  return {lasting + clients + discovery_threads, lasting};
}

/// Checks the measurements of one resource of one process, which are in the order of their times.
void check_resource(const std::vector<const Record*>& usages, const Timeline& timeline,
                    const Bounds& bounds, const Spans& disturbances, Report& report) {
  const auto& first = *usages.front();
  const auto at_start = first.outcome == "start" ? first.number : 0;
  const auto limit = limit_of(first, bounds);
  const auto complain = [&](Violation violation, const Record& usage, const std::string& reason) {
    report.findings.push_back({violation, usage.at,
                               "process " + std::to_string(usage.process) + " had " +
                                   std::to_string(usage.number) + ' ' + usage.what + ' ' + reason});
  };
  auto& most = report.figures["most " + first.what + " of a worker"];
  const Record* first_above_calm = nullptr;
  for (std::size_t i = 0; i < usages.size(); ++i) {
    const auto& usage = *usages[i];
    most = std::max(most, static_cast<std::size_t>(usage.number));
    if (usage.number > at_start + limit.peak) {
      return complain(Violation::over_limit, usage,
                      "where the limit is " + std::to_string(at_start + limit.peak));
    }
    if (usage.outcome == "end" && usage.number > at_start)
      return complain(Violation::leak, usage, "after destroying its Clients");
    if (usage.number <= at_start + limit.calm) {
      first_above_calm = nullptr;
      continue;
    }
    if (!first_above_calm) first_above_calm = &usage;
    // A worker records a number only when it changes.
    const auto until = i + 1 < usages.size()
                           ? usages[i + 1]->at
                           : std::min(timeline.end_of(usage.process), timeline.whole.end);
    for (const auto& calm : disturbances.gaps({first_above_calm->at, until})) {
      if (calm.length() > bounds.cleanup)
        return complain(Violation::leak, usage, "for " + in_seconds(calm.length()) + " of calm");
    }
  }
}

}  // namespace

void check_resources(const Timeline& timeline, const Bounds& bounds, Report& report) {
  std::map<std::pair<int, std::string>, std::vector<const Record*>> series;
  for (const auto& usage : timeline.usages) series[{usage.process, usage.what}].push_back(&usage);
  for (const auto& entry : series) {
    const auto process = entry.first.first;
    const auto disturbances = timeline.spans_where(
        [&](const Fault& fault) { return fault.process == 0 || fault.process == process; },
        bounds.settle());
    check_resource(entry.second, timeline, bounds, disturbances, report);
  }
}

}  // namespace redis_lock_test::campaign
