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

/// The source of a worker's connections. A worker with a borrowed connection has only one thread.
enum class Access {
  client,
  borrowed,              ///< The worker's own hiredis context, without a timeout.
  borrowed_with_timeout  ///< The worker's own hiredis context, with a timeout.
};

/// What the threads of a worker do.
enum class Workload {
  fixed_names,  ///< They lock and unlock the names of their role, with every kind of call.
  polling,      ///< They call try_lock(), and so find a lock that has expired without a signal.
  long_holds,   ///< They hold a lock for longer than its lease, and often extend() it afterwards.
  /// They hold a lock briefly, but work on through a restart when the Board asks for that.
  through_restarts,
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
/// The lease of Workload::through_restarts. It outlasts a restart and the pause.
inline constexpr std::chrono::milliseconds restart_lease = 6s;

/// The configuration of one worker process. Each lock has only a few workers, so that a fault of
/// one worker leaves the other locks undisturbed, and the checker can demand prompt wake-ups there.
struct Role {
  std::vector<std::string> names;  ///< The worker's locks, or its families of short-lived names.
  Link link = Link::unix_socket;
  int threads = 1;
  std::chrono::milliseconds lease = 10s;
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
  Access access = Access::client;

  /// Returns the Record::form of the worker's locks.
  [[nodiscard]] std::string form() const {
    if (access != Access::client) return "borrowed";
    return renewed ? "renewed" : "unrenewed";
  }

  [[nodiscard]] bool has_short_lived_names() const {
    return workload == Workload::requests || workload == Workload::batches ||
           workload == Workload::command;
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

using Roles = std::vector<Role>;

/// Returns the workers that contend constantly for Locks whose leases a fault can outlast.
[[nodiscard]] inline Roles short_lease_roles() {
  return {
      {.names = {"brief"}, .threads = 2, .lease = 400ms, .renewed = false},
      {.names = {"brief"},
       .link = Link::tcp,
       .threads = 2,
       .lease = 400ms,
       .renewed = false,
       .deferred_unlock = true,
       .moved_clock = true},
      {.names = {"renewed"}, .link = Link::first_proxy, .threads = 2, .lease = 900ms},
      {.names = {"renewed", "brief"},
       .link = Link::second_proxy,
       .threads = 2,
       .lease = 600ms,
       .moved_clock = true},
      {.names = {"shared"},
       .threads = 3,
       .lease = 1s,
       .fencing = false,
       .local_handoffs = 5,
       .share_locks = true},
      {.names = {"shared", "renewed"},
       .link = Link::tcp,
       .threads = 2,
       .lease = 1s,
       .renewed = false,
       .fencing = false,
       .deferred_unlock = true},
  };
}

/// Returns the workers that contend constantly for a SharedLock and a Semaphore with short leases.
[[nodiscard]] inline Roles several_holder_roles() {
  return {
      {.names = {"catalog"},
       .threads = 3,
       .lease = 600ms,
       .share_locks = true,
       .kind = Kind::shared_lock},
      {.names = {"catalog"},
       .link = Link::first_proxy,
       .threads = 2,
       .lease = 900ms,
       .kind = Kind::shared_lock},
      {.names = {"catalog"},
       .link = Link::second_proxy,
       .threads = 2,
       .lease = 500ms,
       .renewed = false,
       .deferred_unlock = true,
       .moved_clock = true,
       .kind = Kind::shared_lock},
      {.names = {"pool"},
       .link = Link::first_proxy,
       .threads = 3,
       .lease = 600ms,
       .fencing = false,
       .kind = Kind::semaphore,
       .permits = 3},
      {.names = {"pool"},
       .link = Link::second_proxy,
       .threads = 3,
       .lease = 500ms,
       .renewed = false,
       .fencing = false,
       .deferred_unlock = true,
       .moved_clock = true,
       .kind = Kind::semaphore,
       .permits = 3},
  };
}

/// Returns the workers that reveal lost wake-ups. Their leases are long, and few callers arrive, so
/// a waiter that misses its signal usually stays blocked until its next probe.
[[nodiscard]] inline Roles wakeup_roles() {
  return {
      {.names = {"slow"}, .leisurely = true},
      {.names = {"slow"}, .link = Link::tcp, .moved_clock = true, .leisurely = true},
      {.names = {"steady"}, .leisurely = true},
      {.names = {"steady"}, .link = Link::tcp, .moved_clock = true, .leisurely = true},
      {.names = {"archive"},
       .threads = 3,
       .share_locks = true,
       .leisurely = true,
       .kind = Kind::shared_lock},
      {.names = {"archive"},
       .link = Link::tcp,
       .threads = 3,
       .moved_clock = true,
       .leisurely = true,
       .kind = Kind::shared_lock},
      {.names = {"berths"},
       .threads = 3,
       .fencing = false,
       .leisurely = true,
       .kind = Kind::semaphore,
       .permits = 2},
      {.names = {"berths"},
       .link = Link::tcp,
       .threads = 2,
       .fencing = false,
       .leisurely = true,
       .kind = Kind::semaphore,
       .permits = 2},
  };
}

/// Returns the workers that reveal keys that are left behind. Their leases are long, and their
/// locks are handed off constantly, through proxies.
[[nodiscard]] inline Roles left_behind_roles() {
  return {
      {.names = {"rushed", "hurried"},
       .link = Link::first_proxy,
       .threads = 3,
       .deferred_unlock = true},
      {.names = {"rushed", "hurried"}, .link = Link::late_proxy, .threads = 2},
      {.names = {"lobby"},
       .link = Link::first_proxy,
       .threads = 3,
       .deferred_unlock = true,
       .kind = Kind::shared_lock},
      {.names = {"lobby"}, .link = Link::late_proxy, .threads = 2, .kind = Kind::shared_lock},
  };
}

/// Returns the workers that reveal a holder that relies on too much of its lease while a reply is
/// on its way.
[[nodiscard]] inline Roles slow_reply_roles() {
  return {
      {.names = {"remote"}, .link = Link::slow_proxy, .lease = 2s, .lease_changes = 40},
      {.names = {"remote"}, .lease = 2s, .workload = Workload::polling},
  };
}

/// Returns the workers that reveal a lease that is not renewed, or an extend() that does not last.
/// Their leases survive most faults of their proxies, so a hold continues after a failed renewal.
/// The lease of "backup" is as long as a claim, so that no claim caps its extensions on a quorum.
[[nodiscard]] inline Roles renewal_roles() {
  return {
      {.names = {"backup"},
       .link = Link::first_proxy,
       .lease = 4500ms,
       .workload = Workload::long_holds},
      {.names = {"backup"},
       .link = Link::second_proxy,
       .lease = 4500ms,
       .workload = Workload::long_holds},
      {.names = {"index"},
       .link = Link::first_proxy,
       .threads = 2,
       .lease = 3s,
       .kind = Kind::shared_lock,
       .workload = Workload::long_holds},
      {.names = {"crew"},
       .link = Link::second_proxy,
       .threads = 4,
       .lease = 3s,
       .fencing = false,
       .kind = Kind::semaphore,
       .permits = 3,
       .workload = Workload::long_holds},
  };
}

/// Returns the workers that need a stand-in at a restart. Their lock has no proxy and no caller
/// that skips the pause, and no fault is aimed at them, so little excuses a second holder.
[[nodiscard]] inline Roles restart_roles() {
  return {
      {.names = {"vault"}, .lease = restart_lease, .workload = Workload::through_restarts},
      {.names = {"vault"},
       .link = Link::tcp,
       .lease = restart_lease,
       .workload = Workload::through_restarts},
  };
}

/// Returns the workers with borrowed connections, and a worker with a Client that queues among
/// them. A short timed wait may sleep until the holder's lease ends, and extend() may double that
/// lease. So the leases are less than half of Bounds::patience, after which a waiter counts as
/// stuck.
[[nodiscard]] inline Roles borrowed_roles() {
  return {
      {.names = {"brief", "renewed"},
       .link = Link::second_proxy,
       .lease = 600ms,
       .renewed = false,
       .access = Access::borrowed_with_timeout},
      {.names = {"legacy"},
       .lease = 4s,
       .renewed = false,
       .fencing = false,
       .leisurely = true,
       .access = Access::borrowed},
      {.names = {"legacy"},
       .link = Link::first_proxy,
       .lease = 4s,
       .renewed = false,
       .leisurely = true,
       .access = Access::borrowed_with_timeout},
      {.names = {"legacy"}, .link = Link::tcp, .threads = 2, .lease = 4s, .leisurely = true},
  };
}

/// Returns the workers of a service with many short-lived names, and three short-lived processes.
[[nodiscard]] inline Roles service_roles() {
  const Role command{.names = {"task"},
                     .link = Link::tcp,
                     .lease = long_lease,
                     .fencing = false,
                     .workload = Workload::command};
  return {
      {.names = {"order"},
       .link = Link::tcp,
       .threads = 4,
       .lease = long_lease,
       .fencing = false,
       .workload = Workload::requests},
      {.names = {"order", "report", "job"},
       .link = Link::tcp,
       .threads = 5,
       .lease = long_lease,
       .fencing = false,
       .deferred_unlock = true,
       .workload = Workload::batches},
      {.names = {"order", "report", "job"},
       .link = Link::first_proxy,
       .threads = 5,
       .lease = long_lease,
       .fencing = false,
       .workload = Workload::batches},
      command,
      command,
      command,
  };
}

/// Returns the roles of all workers. The index of a role is called its slot. On a cluster, the
/// locks are spread over all three masters.
[[nodiscard]] inline const Roles& roles() {
  static const Roles all = [] {
    Roles joined;
    for (const auto& group :
         {short_lease_roles(), several_holder_roles(), wakeup_roles(), left_behind_roles(),
          slow_reply_roles(), renewal_roles(), borrowed_roles(), service_roles(), restart_roles()})
      joined.insert(joined.end(), group.begin(), group.end());
    return joined;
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
