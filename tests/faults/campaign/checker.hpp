#pragma once

// The checker reads a history, and reports where the library has broken a promise.
//
// To add a rule, add a Violation, check it in one of the files check_*.cpp, and give it a case in
// checker_test.cpp. If the rule needs new facts, add an Event to history.hpp.

#include <cstddef>
#include <map>
#include <optional>
#include <tuple>

#include "history.hpp"
#include "timeline.hpp"

namespace redis_lock_test::campaign {

enum class Violation {
  overlap,          ///< Two certain holds of one lock overlap, although no fault excuses that.
  token,            ///< A fencing token is not greater than that of an earlier acquisition.
  lost_early,       ///< A lock was lost before its lease expired, although no data was lost.
  not_renewed,      ///< A lease with automatic renewal expired, although no fault explains that.
  short_extension,  ///< A confirmed extend() gave the holder less time than it had requested.
  lost_update,      ///< guarded_eval() confirmed an update that is not in the ledger.
  doubled_update,   ///< An update is in the ledger more than once.
  refused_update,   ///< guarded_eval() refused an update that is in the ledger.
  stale_update,     ///< An update is in the ledger after an update with a greater token.
  unknown_update,   ///< The ledger has an update that no worker sent.
  second_run,       ///< The job of a call_once() ran again, although no fault excuses that.
  lost_wakeup,      ///< The history shows that a lock was free while a waiter kept waiting.
  stuck_waiter,     ///< Redis shows that a lock was free while a waiter kept waiting.
  false_busy,       ///< An acquisition returned false for a free lock, or before its deadline.
  left_behind,      ///< Redis has the lock under an id that no operation or hold still uses.
  hang,             ///< An operation neither returned nor threw in time.
  over_limit,       ///< A worker had more descriptors, connections or threads than documented.
  leak,             ///< A worker kept descriptors, connections or threads that it did not need.
  crash,            ///< A worker ended although the campaign did not end it.
  unexpected_error  ///< An operation failed with an error that no fault explains.
};
[[nodiscard]] std::string_view name_of(Violation violation);

/// One occurrence of a Violation.
struct Finding {
  Violation violation;
  Time at;  ///< When the promise was broken.
  std::string text;
  std::string name{};  ///< The lock of an overlap. Empty for other violations.
};

/// The configuration of the workers, and the times that the checker grants the library.
struct Bounds {
  milliseconds command_timeout{400}, retry_for{3000};  ///< The settings of each worker's Endpoint.
  milliseconds probe_interval{3000};  ///< The longest time between two probes for a waiter.
  milliseconds claim{4500};   ///< The lease with which Redis first grants the lock to a waiter.
  milliseconds discovery{0};  ///< The longest time that a Client needs to find its master.
  milliseconds loss_told_early{100};  ///< How long before the end of a lease its loss is reported.
  /// The longest time limit with which a wait over a borrowed connection blocks only once.
  milliseconds single_block{12'000};
  /// How much of the holder's lease an overtaken wait over a borrowed connection blocks for, at
  /// most.
  milliseconds lease_block{30'000};
  /// The longest time for which a waiter keeps waiting beside a free lock after a restart.
  milliseconds restart_wait{30'000};
  milliseconds pause{1000};  ///< How long acquisitions wait at a new server process.
  /// How long a stand-in lasts at most, if its holder knows of the loss.
  milliseconds longest_stand_in{30'000};
  /// How long after its start a server can still seem to have restarted during a wait. Redis
  /// reports its uptime in whole seconds, and the library allows for that.
  milliseconds uptime_error{2000};
  /// How long a reply may take without a fault. A waiter may hold the lock in Redis for this long
  /// before its call returns.
  milliseconds latency{300};
  /// How long a lock may stay free without a fault, if it has a waiter. This is less than
  /// `probe_interval`, so that a probe cannot hide a lost wake-up.
  milliseconds idle{1000};
  /// How long a lock may stay free if it has a waiter, even if a minority of a quorum has failed.
  milliseconds patience{10'000};
  /// The longest time between two surveys in which the checker assumes that nothing has changed.
  milliseconds survey_gap{3000};
  /// How long an abandoned id may stay in Redis without a fault.
  milliseconds release{2000};
  /// How long a worker may keep the extra resources of a fault after that fault has settled.
  milliseconds cleanup{3000};
  milliseconds margin{5000};  ///< The time that a busy machine may add to an operation.
  milliseconds lock{60'000};  ///< The time in which a call without a time limit must get its turn.
  std::uint64_t servers = 1;  ///< How many servers and sentinels a worker may connect to.
  bool is_quorum = false;     ///< Whether each server is a node of a quorum, with its own Client.
  bool has_sentinels = false;
  bool expects_stand_ins = false;  ///< Whether the run must have a hold that needed a stand-in.

  /// Returns how long a Client may need to give up a connection, and to open a new one.
  [[nodiscard]] milliseconds reconnect() const { return 2 * command_timeout + discovery; }
  /// Returns how long the effects of a fault may outlast its repair. A lost signal costs a waiter
  /// one probe interval, and a reconnect.
  [[nodiscard]] milliseconds settle() const { return probe_interval + reconnect(); }
  /// Returns whether `fault` hits only one node of a quorum.
  [[nodiscard]] bool hits_a_node(const Fault& fault) const {
    return is_quorum && fault.process == 0 && !fault.kind->has(FaultKind::observed);
  }
};

enum class Verdict {
  passed,
  failed,
  /// There is no violation, but no lost wake-up could have been found either, or stalls of the
  /// machine would have excused a missing stand-in.
  inconclusive
};

struct Report {
  std::map<std::string, std::size_t> figures;  ///< Statistics, by their labels.
  std::vector<Finding> findings;               ///< Sorted by their times.
  Time begin{};                                ///< The time of the first record.
  /// When the oldest operation that is still running began, or the end of the history. If the
  /// history is still being written, the outcome of that operation may excuse a later finding.
  Time complete_until{};
  /// Whether no hold has needed a stand-in, despite Bounds::expects_stand_ins.
  bool lacks_stand_ins = false;

  [[nodiscard]] std::size_t figure(const std::string& name) const {
    const auto found = figures.find(name);
    return found == figures.end() ? 0 : found->second;
  }
  [[nodiscard]] Verdict verdict() const {
    if (!findings.empty()) return Verdict::failed;
    if (lacks_stand_ins)
      return figure("restarts during a stall") > 0 ? Verdict::inconclusive : Verdict::failed;
    return figure("waits judged") > 0 ? Verdict::passed : Verdict::inconclusive;
  }
};

/// Applies all rules. Throws std::runtime_error if the records contradict each other.
[[nodiscard]] Report check(const std::vector<Record>& records, const Bounds& bounds = {});

/// Returns the operation's call, number and lock, and its times in seconds since the first record.
[[nodiscard]] std::string describe(const Timeline& timeline, const Operation& operation);
/// Returns a text such as "1.500000 s".
[[nodiscard]] std::string in_seconds(nanoseconds time);

/// The times of the faults that concern one family of locks, without the harmless faults.
class FaultTimes {
 public:
  FaultTimes(const Timeline& timeline, const std::string& family, const Bounds& bounds);

  /// Returns the times of the faults that can make the calls of the worker `process` fail.
  [[nodiscard]] const Spans& failures_of(int process) const;
  /// Returns the times of failures_of(), each prolonged by Bounds::settle().
  [[nodiscard]] const Spans& outages_of(int process) const;
  /// Returns the times of outages_of(), without the faults during which the server still replies.
  [[nodiscard]] const Spans& lost_replies_of(int process) const;
  /// Returns the times of failures_of(), each prolonged by `recovery`. Leaves out the faults of a
  /// quorum's nodes, which hit only a minority.
  [[nodiscard]] Spans blockages_of(int process, milliseconds recovery) const;
  /// Returns the times of the faults that can make the renewals of the worker `process` fail, each
  /// prolonged by `recovery`.
  [[nodiscard]] Spans renewal_failures_of(int process, milliseconds recovery = {}) const;

  Spans faults;             ///< All faults.
  Spans disturbances;       ///< All faults, each prolonged by Bounds::settle().
  Spans forgets;            ///< The faults during which writes may be lost.
  Spans frees;              ///< The faults that may free a lock early.
  Spans refusals;           ///< The faults in which a server rejects writes.
  Spans retried_refusals;   ///< Those refusals whose error the library retries.
  Spans connection_limits;  ///< The faults in which new connections fail at a limit.
  Spans expiry_delays;      ///< The faults that make keys expire late.
  Spans empty_masters;      ///< The faults in which a master may return without its data.
  Spans server_changes;     ///< The faults after which another server process replies.

 private:
  /// Returns the times of the faults that can make the calls of the worker `process` fail, except
  /// for the faults that have any of the `ignored_effects`.
  [[nodiscard]] const Spans& hindrances_of(int process, milliseconds prolonged_by,
                                           unsigned ignored_effects = 0) const;

  const Timeline& timeline_;
  const Bounds& bounds_;
  const std::string family_;
  /// The results of hindrances_of(), by its arguments.
  mutable std::map<std::tuple<int, milliseconds, unsigned>, Spans> hindrances_;
};

/// The base of the rules that judge each lock separately.
struct OneLock {
  const Timeline& timeline;
  const Bounds& bounds;
  Report& report;
  const std::string& name;
  const LockHistory& lock;
  const FaultTimes& times;

  /// Returns when a key has certainly expired, if the worker `process` has sent its last command
  /// for that key by the time `sent`.
  [[nodiscard]] Time expired_by(int process, Time sent, milliseconds lease) const;
  /// Returns whether the key of an unlock, or of an unsuccessful acquisition, may stay until it
  /// expires, even if the worker keeps running.
  [[nodiscard]] bool may_leave_key(const Operation& operation) const;
};

// The groups of rules. Each function is defined in the .cpp file with the same name.
void check_exclusion(const Timeline& timeline, const Bounds& bounds, Report& report);
void check_tokens(const Timeline& timeline, const Bounds& bounds, Report& report);
void check_updates(const Timeline& timeline, Report& report);
void check_resources(const Timeline& timeline, const Bounds& bounds, Report& report);
void check_jobs(const OneLock& one);
void check_leases(const OneLock& one);
void check_left_behind(const OneLock& one);
void check_waits(const OneLock& one);

}  // namespace redis_lock_test::campaign
