// The keeper's work for a node that lacks the keys of held QuorumLocks, as after its restart.

#include <algorithm>
#include <atomic>
#include <memory>
#include <optional>
#include <string>

#include <redis_lock/detail/client/client_state.hpp>
#include <redis_lock/detail/quorum/node_set.hpp>

#include "faults.hpp"

namespace redis_lock_test {
namespace {

/// A keeper whose last node of three accepts connections, and then answers no request.
class RejoiningNode : public ::testing::Test {
 protected:
  using LeasePtr = redis_lock::detail::QuorumLeasePtr;
  static constexpr std::size_t last = 2;
  /// What the last node gets for one lease: a release, SET, the scripting check, GET and PTTL.
  static constexpr std::size_t commands_per_lease = 5;

  [[nodiscard]] redis_lock::detail::QuorumKeeper& keeper() const { return nodes_->keeper(); }

  /// Returns a lock that the other two nodes have granted. Its SET on the last node was abandoned,
  /// so the release of that SET and a new SET are due.
  [[nodiscard]] LeasePtr make_held_lease(const std::string& name) const {
    auto lease = std::make_shared<redis_lock::detail::QuorumLease>(last + 1, 1h);
    lease->keys = std::make_shared<const redis_lock::detail::Keys>(
        redis_lock::detail::Keys{"lock:" + name, "signal"});
    lease->signal_expire = "1000";
    auto& quorum = lease->quorum;
    const auto start = redis_lock::detail::Clock::now() - 1s;
    quorum.start_acquisition(ids_, start);
    for (std::size_t i = 0; i <= last; ++i) {
      const auto vote = quorum.take_request(i, start);
      if (i != last) quorum.on_reply(i, vote, {redis_lock::detail::ScriptResult::ok}, start);
    }
    quorum.on_overdue(last);
    quorum.advance(start);
    return lease;
  }
  /// Hands a new lease to the keeper, and returns the lease once the node has its commands.
  LeasePtr begin_rejoin(const std::string& name) {
    const auto expected = requested_keys.size() + commands_per_lease;
    auto lease = make_held_lease(name);
    keeper().set_key_on_missing_nodes(lease);
    EXPECT_TRUE(eventually([&] { return requested_keys.size() == expected; }));
    return lease;
  }

  SyncLog<std::string> requested_keys;  // the lock's key in each command, in the order of arrival
  std::atomic<std::size_t> set_count{0};
  std::atomic<bool> disconnects{false};  // whether the next command ends its connection
  std::atomic<bool> refuses{false};      // whether commands get an error instead of no reply

 private:
  [[nodiscard]] static std::shared_ptr<redis_lock::detail::ClientState> client_of(
      const FakeServer& server) {
    return std::make_shared<redis_lock::detail::ClientState>(
        redis_lock::Endpoint::parse(server.uri("connect_timeout=60s&command_timeout=60s")));
  }

  const redis_lock::detail::IdSource ids_;
  const FakeServer last_node_{FakeServer::each_command([this](const Command& command) {
    if (disconnects.exchange(false)) return std::optional<std::string>{};
    if (command.front() == "SET") ++set_count;
    for (const auto& argument : command) {
      if (argument.starts_with("lock:")) requested_keys.add(argument);
    }
    if (command.front() == "PING") return std::optional<std::string>{"+PONG\r\n"};
    return std::optional<std::string>{refuses ? "-LOADING\r\n" : ""};
  })};
  const FakeServer other_nodes_{FakeServer::silence()};
  const std::shared_ptr<redis_lock::detail::NodeSet> nodes_ = redis_lock::detail::NodeSet::of(
      {client_of(other_nodes_), client_of(other_nodes_), client_of(last_node_)});
};

TEST_F(RejoiningNode, CostsTheKeeperNoVisitOfALeaseThatOnlyAwaitsItsReply) {
  const auto lease = begin_rejoin("a");
  EXPECT_TRUE(eventually([&] { return lease.use_count() == 2; }))
      << "only this test and the pending SET refer to the lease";
}

TEST_F(RejoiningNode, ThatRefusesGetsTheSetAgain) {
  refuses = true;
  keeper().set_key_on_missing_nodes(make_held_lease("a"));
  EXPECT_TRUE(eventually([&] { return set_count >= 2; }));
}

TEST_F(RejoiningNode, ThatDisconnectsGetsEachPendingSetAgain) {
  begin_rejoin("a");
  begin_rejoin("b");
  disconnects = true;
  keeper().set_key_on_missing_nodes(make_held_lease("c"));
  EXPECT_TRUE(eventually([&] { return set_count == 2 + 3; })) << set_count;
}

/// A separate pass for the releases would send both of them before the SETs.
TEST_F(RejoiningNode, CostsTheKeeperOneVisitOfEachOtherLease) {
  struct : redis_lock::detail::Loop::Job {
    void advance() noexcept override {}
  } renewal;
  begin_rejoin("first");  // its pending SET makes the keeper keep the connection
  keeper().start_renewal({make_held_lease("a"), make_held_lease("b")}, renewal);
  keeper().unregister_renewal_job(renewal);
  ASSERT_TRUE(eventually([&] { return requested_keys.size() == 3 * commands_per_lease; }));
  auto visited = requested_keys.values();
  visited.erase(std::unique(visited.begin(), visited.end()), visited.end());
  EXPECT_THAT(visited, ::testing::UnorderedElementsAre("lock:first", "lock:a", "lock:b"));
}

}  // namespace
}  // namespace redis_lock_test
