#pragma once

#include <array>
#include <stdexcept>
#include <string>
#include <string_view>

namespace redis_lock_test::campaign {

/// A kind of fault, with the effects for which the checker must allow. Unless it is harmless, a
/// fault also excuses late wake-ups while it lasts, and for Bounds::settle() afterwards.
struct FaultKind {
  enum Effect : unsigned {
    /// Redis may free a lock before its lease has expired, which excuses two holders. After a
    /// restart, that applies only if a stand-in cannot have kept the second holder out.
    frees = 1U << 0,
    /// Fencing counters and ledgers are deleted.
    wipes = 1U << 1,
    /// The ledgers were read atomically with their deletion, so no entry is missing in the history.
    keeps_ledger = 1U << 2,
    /// Writes during the fault may be lost. Writes before the fault are kept.
    forgets = 1U << 3,
    /// The server rejects writes with an error.
    refuses = 1U << 4,
    /// All servers stay healthy, so the fault excuses no stuck release and no stuck waiter.
    transparent = 1U << 5,
    /// The campaign has observed this event, and has not injected it.
    observed = 1U << 6,
    /// Renewals still work, so the fault excuses no lost lease.
    spares_renewals = 1U << 7,
    /// New connections fail, and open connections keep working.
    limits_connections = 1U << 8,
    /// Keys expire late, by at most the duration of the fault.
    delays_expiry = 1U << 9,
    /// The library must work as if nothing had happened, so the fault alone is no excuse in any
    /// rule. It can only lengthen the excuse of a later promotion, through `starts_replica`.
    harmless = 1U << 10,
    /// The library retries the error, so a later unlock() can repeat it.
    retried = 1U << 11,
    /// A replica starts without an AOF. After its promotion, it looks like a restarted master to a
    /// waiter that finds the lock free.
    starts_replica = 1U << 12,
    /// A replica has become the master.
    promotes = 1U << 13,
    /// A master may return without its data before the clients know its successor.
    empties_master = 1U << 14,
    /// Another server process replies afterwards, so a holder that has lost its key sets a
    /// stand-in.
    changes_server = 1U << 15,
    /// The acquisitions of a Client may pause when it first meets the new server process.
    causes_pause = 1U << 16
  };

  std::string_view name;
  unsigned effects = 0;

  [[nodiscard]] constexpr bool has(Effect effect) const { return (effects & effect) != 0; }
  /// Returns whether the fault is a restart without the data, or from an old snapshot.
  [[nodiscard]] constexpr bool restarts_with_loss() const {
    return has(frees) && has(changes_server) && !has(promotes);
  }
};

inline constexpr std::array fault_kinds{
    // Faults of a worker process.
    FaultKind{"holder-stop"},  // SIGSTOP, usually for longer than the lease
    FaultKind{"waiter-stop"},  // SIGSTOP, usually until after the waiter's turn has come
    FaultKind{"holder-kill"},  // SIGKILL
    FaultKind{"waiter-kill"},  // SIGKILL
    FaultKind{"client-clock", FaultKind::harmless},  // the wall clocks of some workers jump
    FaultKind{"descriptor-limit", FaultKind::limits_connections},  // a low `ulimit -n`

    // Faults of any server.
    FaultKind{"client-kill"},                        // CLIENT KILL of one connection
    FaultKind{"script-flush", FaultKind::harmless},  // SCRIPT FLUSH
    FaultKind{"disk-full", FaultKind::refuses},      // MISCONF
    FaultKind{"memory-full", FaultKind::refuses | FaultKind::spares_renewals},  // OOM
    FaultKind{"replicas-missing", FaultKind::refuses | FaultKind::retried},     // NOREPLICAS

    // A fault of a single server, or of a node of a quorum.
    FaultKind{"maxclients", FaultKind::limits_connections},

    // Faults of a single server.
    FaultKind{"server-stop"},  // SIGSTOP
    FaultKind{"server-kill",   // SIGKILL, and a restart with the data
              FaultKind::changes_server | FaultKind::causes_pause},
    // SIGKILL, and a restart without the data.
    FaultKind{"server-empty", FaultKind::frees | FaultKind::wipes | FaultKind::changes_server |
                                  FaultKind::causes_pause},
    // The time from a snapshot until the "server-rollback" that follows it has killed the server.
    FaultKind{"snapshot", FaultKind::forgets | FaultKind::transparent},
    // SIGKILL, and a restart from the latest snapshot.
    FaultKind{"server-rollback",
              FaultKind::frees | FaultKind::changes_server | FaultKind::causes_pause},
    FaultKind{"server-forward", FaultKind::frees},  // the wall clock jumps, so leases end early
    FaultKind{"server-back", FaultKind::delays_expiry},  // the wall clock jumps back
    FaultKind{"flush-all", FaultKind::frees | FaultKind::wipes | FaultKind::keeps_ledger},
    FaultKind{"reset", FaultKind::frees},  // an operator calls reset()

    // Faults of a proxy.
    FaultKind{"link-delay"},         // replies arrive late
    FaultKind{"link-stall"},         // no data passes in either direction
    FaultKind{"link-drop"},          // open connections are closed
    FaultKind{"link-refuse"},        // open and new connections are closed
    FaultKind{"link-cut"},           // a connection is closed in the middle of a reply
    FaultKind{"link-lose-request"},  // a connection is closed before a command arrives
    FaultKind{"link-lose-reply"},    // a connection is closed after a command has run
    FaultKind{"link-swallow"},       // a command runs, but its open connection stays unresponsive

    // Faults of servers with replicas. A killed server restarts empty, and becomes a replica.
    FaultKind{"master-kill",  // SIGKILL
              FaultKind::starts_replica | FaultKind::empties_master | FaultKind::changes_server |
                  FaultKind::causes_pause},
    FaultKind{"master-stop"},  // SIGSTOP, which may or may not last until a failover
    FaultKind{"replica-kill", FaultKind::harmless | FaultKind::starts_replica},  // SIGKILL
    FaultKind{"replica-stop", FaultKind::harmless},                              // SIGSTOP
    FaultKind{"replacement", FaultKind::starts_replica},  // a new replica, at a new address
    FaultKind{"sentinel-stop", FaultKind::harmless},      // SIGSTOP of one sentinel
    FaultKind{"manual-failover"},  // SENTINEL FAILOVER, CLUSTER FAILOVER or REPLICAOF NO ONE

    // Faults of a cluster.
    FaultKind{"migration", FaultKind::changes_server},  // one slot moves slowly, key by key
    // Slots of held locks move, one at a time.
    FaultKind{"rebalance", FaultKind::transparent | FaultKind::changes_server},
    // Many slots move to one master.
    FaultKind{"reshard", FaultKind::transparent | FaultKind::changes_server},

    // Faults of a node of a quorum.
    FaultKind{"node-kill"},    // SIGKILL, and a restart with the data
    FaultKind{"node-stop"},    // SIGSTOP for a few seconds
    FaultKind{"node-freeze"},  // SIGSTOP of the first node, for longer than Bounds::patience

    // A replica has become the master. The fault lasts from the last write that the replica had
    // received until the old master has stopped being a master.
    FaultKind{"promotion", FaultKind::frees | FaultKind::forgets | FaultKind::observed |
                               FaultKind::promotes | FaultKind::changes_server |
                               FaultKind::causes_pause},
    // A coordinated failover, which loses no data.
    FaultKind{"handover", FaultKind::observed | FaultKind::promotes | FaultKind::changes_server},
    FaultKind{"machine-stall", FaultKind::observed},  // the machine was too busy to run a thread
    // The servers have just started, and not all workers have connected yet.
    FaultKind{"start", FaultKind::observed | FaultKind::starts_replica},
};

/// Returns the kind with this name. Throws std::runtime_error if there is none.
[[nodiscard]] inline const FaultKind& fault_kind(std::string_view name) {
  for (const auto& kind : fault_kinds) {
    if (kind.name == name) return kind;
  }
  throw std::runtime_error("there is no fault \"" + std::string(name) + '"');
}

}  // namespace redis_lock_test::campaign
