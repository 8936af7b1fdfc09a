#pragma once

// Definitions of quorum.hpp: the construction of a QuorumLock. Its backend, Majority, does the
// locking.

#include <memory>
#include <string>
#include <utility>
#include <vector>

#include <redis_lock/detail/base/config.hpp>
#include <redis_lock/detail/client/client_state.hpp>
#include <redis_lock/detail/impl/basic_lock.hpp>
#include <redis_lock/detail/impl/client.hpp>
#include <redis_lock/detail/protocol/validate.hpp>
#include <redis_lock/detail/quorum/majority.hpp>
#include <redis_lock/node_status.hpp>
#include <redis_lock/options.hpp>
#include <redis_lock/quorum.hpp>

namespace redis_lock {
namespace detail {

/// Returns `nodes` unchanged. Throws std::invalid_argument if there are fewer than three nodes, if
/// their number is even, if a node uses Sentinel or a cluster, if the namespaces differ, or if two
/// nodes have the same Client or address.
[[nodiscard]] inline std::vector<std::shared_ptr<ClientState>> validated_nodes(
    std::vector<std::shared_ptr<ClientState>> nodes) {
  require(nodes.size() >= 3, "there must be three nodes or more");
  require(nodes.size() % 2 == 1,
          "the number of nodes must be odd: an even number tolerates no more failures");
  for (auto node = nodes.begin(); node != nodes.end(); ++node) {
    const auto& endpoint = (*node)->endpoint();
    require(!endpoint.sentinel && endpoint.cluster.empty(),
            "nodes must be single servers: a failover of one could undo its vote");
    require(endpoint.key_namespace == nodes.front()->endpoint().key_namespace,
            "nodes must have the same key_namespace");
    for (auto earlier = nodes.begin(); earlier != node; ++earlier) {
      require(*earlier != *node, "nodes must not contain copies of one Client");
      const auto& other = (*earlier)->endpoint();
      const bool is_same = endpoint.unix_socket == other.unix_socket &&
                           (!endpoint.unix_socket.empty() ||
                            (endpoint.host == other.host && endpoint.port == other.port));
      require(!is_same, "nodes must be different servers: two of these have the same address");
    }
  }
  return nodes;
}

}  // namespace detail

REDIS_LOCK_DEFINITION QuorumLock::QuorumLock(std::vector<Client> nodes, std::string name,
                                             Options options)
    : BasicLock(new State(detail::validated_nodes(states_of(nodes)), name,
                          detail::validated_for_quorum(name, std::move(options)))) {}

REDIS_LOCK_DEFINITION std::vector<std::shared_ptr<detail::ClientState>> QuorumLock::states_of(
    const std::vector<Client>& nodes) {
  std::vector<std::shared_ptr<detail::ClientState>> clients;
  clients.reserve(nodes.size());
  for (const auto& node : nodes) clients.push_back(node.state_);
  return clients;
}

REDIS_LOCK_DEFINITION std::vector<NodeStatus> QuorumLock::nodes() const {
  return state().backend().node_statuses();
}

}  // namespace redis_lock
