#pragma once

#include <algorithm>
#include <chrono>
#include <string>
#include <vector>

#include <redis_lock/options.hpp>

#include "history.hpp"

namespace redis_lock_test::campaign {

using namespace std::chrono_literals;

/// The class of lock that a worker uses.
enum class Kind { lock, shared_lock, semaphore };

/// How a worker reaches a single server or the nodes of a quorum. Other layouts have only one
/// route.
enum class Link {
  unix_socket,
  tcp,
  first_proxy,   ///< A proxy into which faults are injected.
  second_proxy,  ///< Another proxy into which faults are injected.
  late_proxy,    ///< A proxy that delays each BLPOP, so that later commands overtake it.
  slow_proxy     ///< A proxy that delays each reply.
};

/// What the threads of a worker do.
enum class Workload {
  fixed_names,  ///< They lock and unlock the names of their role, in all the ways that there are.
  polling,      ///< They call try_lock(), and so find a lock that has expired without a signal.
  /// They lock short-lived names for a moment, like the handlers of a web service.
  requests,
  /// They hold a short-lived name, release it, and immediately wait for another that is held for
  /// seconds. The last thread runs jobs with call_once() instead, except on a quorum.
  batches,
  /// The process waits for a short-lived name, holds it once and exits, like a command in a cron
  /// job. Its Client is new, and so has no idle connection when a fault hits the wait.
  command
};

/// The lease of the short-lived names. It is far longer than any time that the checker grants, so
/// an expiry cannot hide a stuck lock or a stuck waiter.
inline constexpr std::chrono::milliseconds long_lease = 5min;
/// The lease of a call_once(). It is short enough that a paused runner sometimes loses its lock.
inline constexpr std::chrono::milliseconds job_lease = 10s;

/// The configuration of one worker process. Each lock has only a few workers, so that a fault of
/// one worker leaves the other locks undisturbed, and the checker can demand prompt wake-ups there.
struct Role {
  std::vector<std::string> names;  ///< The worker's locks, or its families of short-lived names.
  Link link = Link::unix_socket;
  int threads = 1;
  std::chrono::milliseconds lease{};
  bool renewed = true;
  bool fencing = true;
  bool deferred_unlock = false;
  unsigned local_handoffs = 0;
  bool share_locks = false;  ///< Whether the threads use the same lock objects.
  bool moved_clock = false;  ///< Whether the fault "client-clock" moves the worker's wall clock.
  bool leisurely = false;    ///< Whether holds are long, and pauses can approach a probe interval.
  Kind kind = Kind::lock;
  std::size_t permits = 1;  ///< The capacity of a Semaphore.
  Workload workload = Workload::fixed_names;
  std::size_t lease_changes = 2;  ///< The percentage of holds that extend() to another lease.

  [[nodiscard]] bool has_short_lived_names() const {
    return workload != Workload::fixed_names && workload != Workload::polling;
  }

  [[nodiscard]] redis_lock::Options options() const {
    redis_lock::Options options;
    options.expire = lease;
    options.auto_renewal = renewed;
    options.fencing = fencing;
    options.deferred_unlock = deferred_unlock;
    options.local_handoffs = local_handoffs;
    return options;
  }

  /// Returns the lease for servers that are `round_trip` away. A QuorumLock waits for its nodes no
  /// longer than a tenth of its lease.
  [[nodiscard]] std::chrono::milliseconds lease_at(std::chrono::milliseconds round_trip) const {
    return lease + 20 * round_trip;
  }

  /// Returns this role without the options that a QuorumLock does not accept.
  [[nodiscard]] Role of_quorum(std::chrono::milliseconds round_trip) const {
    auto role = *this;
    role.lease = lease_at(round_trip);
    role.fencing = role.deferred_unlock = false;
    role.local_handoffs = 0;
    return role;
  }

  /// Returns the names, separated by commas.
  [[nodiscard]] std::string all_names() const {
    std::string all;
    for (const auto& name : names) add_to_list(all, name);
    return all;
  }
};

/// Returns the roles of all workers. The index of a role is called its slot. On a cluster, the
/// locks are spread over all three masters.
///
/// - "slow", "steady", "archive" and "berths" reveal lost wake-ups. Their leases are long, and few
///   callers arrive, so a waiter that misses its signal usually stays blocked until its next probe.
/// - "rushed", "hurried" and "lobby" reveal keys that are left behind. Their leases are long, and
///   they are handed off constantly, through proxies.
/// - "remote" reveals a holder that relies on too much of its lease while a reply is on its way.
/// - "order", "report" and "job" are the families of a service with many short-lived names.
/// - "task" is the family of the short-lived processes.
[[nodiscard]] inline const std::vector<Role>& roles() {
  static const std::vector<Role> all = [] {
    std::vector<Role> made(31);
    made[0] = {{"brief"}, Link::unix_socket, 2, 400ms, false};
    made[1] = {{"brief"}, Link::tcp, 2, 400ms, false};
    made[1].deferred_unlock = made[1].moved_clock = true;
    made[2] = {{"renewed"}, Link::first_proxy, 2, 900ms};
    made[3] = {{"renewed", "brief"}, Link::second_proxy, 2, 600ms};
    made[3].moved_clock = true;
    made[4] = {{"slow"}, Link::unix_socket, 1, 10s};
    made[5] = {{"slow"}, Link::tcp, 1, 10s};
    made[5].moved_clock = true;
    made[4].leisurely = made[5].leisurely = true;
    made[6] = {{"shared"}, Link::unix_socket, 3, 1s, true, false};
    made[6].local_handoffs = 5;
    made[6].share_locks = true;
    made[7] = {{"shared", "renewed"}, Link::tcp, 2, 1s, false, false};
    made[7].deferred_unlock = true;
    made[8] = made[4];
    made[9] = made[5];
    made[8].names = made[9].names = {"steady"};

    made[10] = {{"catalog"}, Link::unix_socket, 3, 600ms};
    made[10].share_locks = true;
    made[11] = {{"catalog"}, Link::first_proxy, 2, 900ms};
    made[12] = {{"catalog"}, Link::second_proxy, 2, 500ms, false};
    made[12].deferred_unlock = made[12].moved_clock = true;
    made[13] = {{"archive"}, Link::unix_socket, 3, 10s};
    made[13].share_locks = made[13].leisurely = true;
    made[14] = {{"archive"}, Link::tcp, 3, 10s};
    made[14].moved_clock = made[14].leisurely = true;
    for (std::size_t i = 10; i <= 14; ++i) made[i].kind = Kind::shared_lock;

    made[15] = {{"pool"}, Link::first_proxy, 3, 600ms, true, false};
    made[16] = {{"pool"}, Link::second_proxy, 3, 500ms, false, false};
    made[16].deferred_unlock = made[16].moved_clock = true;
    made[15].permits = made[16].permits = 3;
    made[17] = {{"berths"}, Link::unix_socket, 3, 10s, true, false};
    made[18] = {{"berths"}, Link::tcp, 2, 10s, true, false};
    made[17].permits = made[18].permits = 2;
    made[17].leisurely = made[18].leisurely = true;
    for (std::size_t i = 15; i <= 18; ++i) made[i].kind = Kind::semaphore;

    made[19] = {{"rushed", "hurried"}, Link::first_proxy, 3, 10s};
    made[20] = {{"rushed", "hurried"}, Link::late_proxy, 2, 10s};
    made[21] = {{"lobby"}, Link::first_proxy, 3, 10s};
    made[22] = {{"lobby"}, Link::late_proxy, 2, 10s};
    made[21].kind = made[22].kind = Kind::shared_lock;
    made[19].deferred_unlock = made[21].deferred_unlock = true;

    made[23] = {{"remote"}, Link::slow_proxy, 1, 2s};
    made[23].lease_changes = 40;
    made[24] = {{"remote"}, Link::unix_socket, 1, 2s};
    made[24].workload = Workload::polling;

    made[25] = {{"order"}, Link::tcp, 4, long_lease, true, false};
    made[25].workload = Workload::requests;
    made[26] = {{"order", "report", "job"}, Link::tcp, 5, long_lease, true, false};
    made[26].workload = Workload::batches;
    made[27] = made[26];
    made[27].link = Link::first_proxy;
    made[26].deferred_unlock = true;
    made[28] = {{"task"}, Link::tcp, 1, long_lease, true, false};
    made[28].workload = Workload::command;
    made[29] = made[30] = made[28];
    return made;
  }();
  return all;
}

/// Returns the Options::id_prefix of a worker, by which process_of() recognises its ids.
[[nodiscard]] inline std::string id_prefix_of(int process) { return std::to_string(process) + '.'; }
/// Returns the number of the worker that made `id`, or 0 if no worker made it.
[[nodiscard]] inline int process_of(const std::string& id) {
  const auto dot = id.find('.');
  const bool is_worker =
      dot != id.npos && dot > 0 && dot < 10 && id.find_first_not_of("0123456789") == dot;
  return is_worker ? std::stoi(id.substr(0, dot)) : 0;
}

/// Returns the first role that uses the lock `name`.
[[nodiscard]] inline const Role& role_of(const std::string& name) {
  return *std::find_if(roles().begin(), roles().end(), [&](const Role& role) {
    return std::count(role.names.begin(), role.names.end(), family_of(name)) > 0;
  });
}

/// Returns the names of the locks of all roles, without the short-lived ones.
[[nodiscard]] inline std::vector<std::string> lock_names() {
  std::vector<std::string> names;
  for (const auto& role : roles()) {
    if (!role.has_short_lived_names())
      names.insert(names.end(), role.names.begin(), role.names.end());
  }
  std::sort(names.begin(), names.end());
  names.erase(std::unique(names.begin(), names.end()), names.end());
  return names;
}

/// The families of the short-lived names, separated by commas.
inline const std::string short_lived_families = "order,report,job,task";

/// Returns the key of the list to which the holders of `name` append their guarded updates. On a
/// cluster, that key is in the slot of the lock.
[[nodiscard]] inline std::string ledger_of(const std::string& name) {
  return "ledger:{" + name + '}';
}

}  // namespace redis_lock_test::campaign
