// SPDX-License-Identifier: BSD-2-Clause
#pragma once

#include <redis_lock/detail/base/hide_macros.hpp>

#include <memory>
#include <string>
#include <vector>

#include <redis_lock/basic_lock.hpp>
#include <redis_lock/client.hpp>
#include <redis_lock/detail/base/config.hpp>
#include <redis_lock/node_status.hpp>
#include <redis_lock/options.hpp>

namespace redis_lock::detail {
class Majority;
}

namespace redis_lock {

/// Lock that is held on a majority of several independent servers, usually three or five: the
/// Redlock algorithm (https://redis.io/docs/latest/develop/use/patterns/distributed-locks/). It
/// works while any minority of the servers is down, frozen or unreachable. Members, promises and
/// the keys on each node are as for Lock, but a Lock on one node does not exclude a QuorumLock.
/// docs/quorum.md explains when one Redis with fencing is the better choice.
///
/// **Nodes.** Requests go to all nodes in parallel. lock() returns when a majority has granted the
/// lock, and nearby nodes have had a few milliseconds to do so. A call that waits for the lock also
/// waits for the reply of the first node, where waiters queue. A node that has just become
/// unresponsive can delay a call until its reply is overdue, which takes 20 ms or more. Later calls
/// usually do not wait for that node. If an attempt gets no majority, its grants are released
/// immediately. A node that was unreachable, slow or empty is given the key later, while the lock
/// is held.
///
/// **Lease.** The lease is certain for expire − 1 % − 2 ms, counted on the steady clock from before
/// the request. That requires that the clocks of the nodes run at nearly the same rate. It does not
/// protect a store from a holder that was paused: a QuorumLock has no fencing tokens.
///
/// **When nodes are unreachable.** If a majority replies, nothing changes. Otherwise an operation
/// keeps reconnecting for the smallest Endpoint::retry_for of the nodes. An unresponsive node gets
/// one new connection by default: see Endpoint::retry_for. When too few nodes are left to retry,
/// the operation throws an Error. Its code depends on how the nodes failed:
/// errc::connection_failed, errc::timed_out, errc::authentication_failed or errc::server_error.
/// what() names each node. If an acquisition throws, nothing was acquired, and nothing stays on the
/// nodes longer than the lease. nodes() shows which nodes are failing. If the lease expires during
/// extend(), the error and its code can repeat an earlier failure, even for another lock, of a node
/// that has recovered but not replied yet.
///
/// **Timeouts.** A node whose reply is needed gets expire/10 or 20 ms, whichever is more, but no
/// longer than the smallest of all connect_timeout and command_timeout. It gets that smallest
/// timeout in full for renewals, extend(), releases in the background, and setting a held lock's
/// key on a node that lacks it. A distant node gets four times as long as its latest replies took.
/// Opening a new connection has a separate timeout.
///
/// **Loss.** A lock can be lost while it is held: its lease expires, or a majority of the nodes no
/// longer has its key. A key that was set late needs a few more round trips to count, so until then
/// one failing node can cost the lock. The comment on Lock says how to notice a loss.
class REDIS_LOCK_CAPABILITY("mutex") QuorumLock : public BasicLock<detail::Majority> {
 public:
  /// Checks the arguments. No I/O: the first operation connects. List the nodes in the same order
  /// in all programs that use the lock, because waiters queue at the first node that replies.
  ///
  /// Throws std::invalid_argument, whose message names the mistake, in these cases:
  /// - there are fewer than three nodes, or an even number;
  /// - the same server is listed twice;
  /// - a node uses Sentinel or is a cluster;
  /// - the nodes differ in Endpoint::key_namespace;
  /// - expire is no_expiry or less than 10 ms;
  /// - fencing, replicas or deferred_unlock is set.
  QuorumLock(std::vector<Client> nodes, std::string name, Options options = {});

  /// Releases the lock like unlock(), if it is held. Waits until a running callback of this lock
  /// has returned, unless that callback destroys the lock.
  ~QuorumLock() = default;

  /// Returns the status of each node, in the order given to the constructor: whether it is failing,
  /// since when, and why. A failing minority stops no operation, so only this function shows it. No
  /// I/O: the status comes from the operations of all QuorumLocks in this process that use copies
  /// of these Clients.
  ///
  /// A node counts as failing from its first failed request, such as a release, until a request of
  /// the same kind succeeds. If the cause is transient, the node counts as failing until it replies
  /// to an attempt to lock.
  [[nodiscard]] std::vector<NodeStatus> nodes() const;

 private:
  [[nodiscard]] static std::vector<std::shared_ptr<detail::ClientState>> states_of(
      const std::vector<Client>& nodes);
};

}  // namespace redis_lock

/// @cond
REDIS_LOCK_SPECIALISE_SCOPED_LOCK(redis_lock::QuorumLock, quorum_lock);
/// @endcond

#ifdef REDIS_LOCK_SEPARATE_COMPILATION
extern template class redis_lock::BasicLock<redis_lock::detail::Majority>;
#else
#include <redis_lock/detail/impl/quorum.hpp>
#endif

#include <redis_lock/detail/base/restore_macros.hpp>
