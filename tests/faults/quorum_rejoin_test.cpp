// The work for a node that has the requests of many QuorumLocks pending, as after its restart.

#include <algorithm>
#include <atomic>
#include <memory>
#include <string>
#include <vector>

#include <redis_lock/detail/client/client_state.hpp>
#include <redis_lock/detail/quorum/node_set.hpp>

#include "faults.hpp"

namespace redis_lock_test {
namespace {

/// Leases that lack the key on the last of three nodes. The test chooses that node's replies.
class RejoiningNode : public ::testing::Test {
 protected:
  using Clock = redis_lock::detail::Clock;
  using LeasePtr = redis_lock::detail::QuorumLeasePtr;
  using NodeChannel = redis_lock::detail::NodeChannel;
  static constexpr std::size_t last = 2;

  [[nodiscard]] redis_lock::detail::NodeSet& nodes() const { return *nodes_; }
  /// Returns a lock that the other two nodes have granted. Its SET on the last node was abandoned,
  /// so the release of that SET and a new SET are due.
  [[nodiscard]] LeasePtr make_held_lease(const std::string& name) const {
    auto lease = std::make_shared<redis_lock::detail::QuorumLease>(last + 1, 1h);
    lease->keys = std::make_shared<const redis_lock::detail::Keys>(
        redis_lock::detail::Keys{"lock:" + name, "signal"});
    lease->signal_expire = "1000";
    auto& quorum = lease->quorum;
    const auto start = Clock::now() - 2s;
    quorum.start_acquisition(ids_, start);
    for (std::size_t i = 0; i <= last; ++i) {
      const auto vote = quorum.take_request(i, start);
      if (i != last) quorum.on_reply(i, vote, {redis_lock::detail::ScriptResult::ok}, start);
    }
    quorum.on_overdue(last);
    quorum.advance(start);
    return lease;
  }
  /// Returns a connected channel to the last node, whose requests time out after a minute.
  [[nodiscard]] NodeChannel open_channel() const {
    NodeChannel channel{*nodes().all_nodes()[last], last, 1min, [] {}};
    EXPECT_TRUE(eventually([&] {
      channel.receive();
      return channel.connect(Clock::now()) == NodeChannel::Reachability::open;
    }));
    return channel;
  }
  /// Sends one release for each of `count` locks, and waits until the replies of those that the
  /// node answers are in the socket, unread. The node answers the first `answered`.
  void send_releases(NodeChannel& channel, std::size_t count, std::size_t answered) {
    replies_left_ = answered;
    for (std::size_t i = 0; i < count; ++i)
      channel.queue_next_request(make_held_lease("name"), Clock::now());
    (void)channel.send();
    std::string arrived(answered * reply_.size(), '\0');
    ASSERT_TRUE(eventually([&] {
      return system::recv(channel.polled()->fd, arrived.data(), arrived.size(),
                          MSG_PEEK | system::no_wait) == static_cast<int>(arrived.size());
    }));
  }

  SyncLog<std::string> requested_keys;  // the lock's key of each command, in the order of arrival

 private:
  [[nodiscard]] static std::shared_ptr<redis_lock::detail::ClientState> client_of(
      const FakeServer& server) {
    return std::make_shared<redis_lock::detail::ClientState>(
        redis_lock::Endpoint::parse(server.uri("connect_timeout=60s&command_timeout=60s")));
  }
  [[nodiscard]] std::string reply_to(const Command& command) {
    if (command.front() == "PING") return "+PONG\r\n";
    for (const auto& argument : command) {
      if (argument.starts_with("lock:")) requested_keys.add(argument);
    }
    if (replies_left_ == 0) return {};
    --replies_left_;
    return reply_;
  }

  /// A reply that fills a tenth of one read.
  const std::string reply_ = "-ERR " + std::string(400, 'x') + "\r\n";
  const redis_lock::detail::IdSource ids_;
  std::atomic<std::size_t> replies_left_{0};
  const FakeServer server_{
      FakeServer::each_command([this](const Command& command) { return reply_to(command); })};
  const FakeServer other_nodes_{FakeServer::silence()};
  const std::shared_ptr<redis_lock::detail::NodeSet> nodes_ = redis_lock::detail::NodeSet::of(
      {client_of(other_nodes_), client_of(other_nodes_), client_of(server_)});
};

/// The keeper visits all its leases after each receive().
TEST_F(RejoiningNode, HasAllItsRepliesReadInOneStep) {
  auto channel = open_channel();
  send_releases(channel, 50, 50);
  channel.receive();
  EXPECT_TRUE(channel.is_idle());
}

/// A separate pass for the releases would put both of them before the SETs.
TEST_F(RejoiningNode, CostsTheKeeperOneVisitOfEachLease) {
  struct : redis_lock::detail::Loop::Job {
    void advance() noexcept override {}
  } renewal;
  // The unanswered SET of this lock makes the keeper keep its connection.
  nodes().keeper().set_key_on_missing_nodes(make_held_lease("first"));
  constexpr std::size_t commands_per_lock = 5;  // the release, SET, the scripting check, GET, PTTL
  ASSERT_TRUE(eventually([&] { return requested_keys.size() == commands_per_lock; }));
  nodes().keeper().start_renewal({make_held_lease("a"), make_held_lease("b")}, renewal);
  nodes().keeper().unregister_renewal_job(renewal);
  ASSERT_TRUE(eventually([&] { return requested_keys.size() == 3 * commands_per_lock; }));
  auto visited = requested_keys.values();
  visited.erase(std::unique(visited.begin(), visited.end()), visited.end());
  EXPECT_THAT(visited, ::testing::UnorderedElementsAre("lock:first", "lock:a", "lock:b"));
}

}  // namespace
}  // namespace redis_lock_test
