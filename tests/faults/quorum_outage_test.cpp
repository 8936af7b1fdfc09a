// The calls of a QuorumLock end while a majority of the nodes is unresponsive. tests/outages
// measures how soon they end.

#include <functional>
#include <future>
#include <string>
#include <system_error>
#include <thread>
#include <vector>

#include "faults.hpp"
#include "support/quorum.hpp"

namespace redis_lock_test {
namespace {

TEST(QuorumOutage, EndsACallWhileNewCallersKeepStartingToConnect) {
  QuorumServers nodes{3};
  const auto clients = nodes.clients();
  for (const auto i : {1U, 2U}) nodes.server(i).pause();
  std::vector<std::future<std::error_code>> calls;
  EXPECT_TRUE(eventually([&] {
    calls.push_back(in_background([&clients, name = std::to_string(calls.size())] {
      return error_of([&] { return QuorumLock{clients, name}.try_lock_for(200ms); });
    }));
    return calls.front().wait_for(200ms) == std::future_status::ready;
  }));
  for (const auto i : {1U, 2U}) nodes.server(i).resume();
  EXPECT_TRUE(calls.front().get()) << "the call reports the outage";
}

TEST(QuorumOutage, EndsAQueryAlthoughTheNodesFailByTurns) {
  QuorumServers nodes{3};
  auto clients = nodes.clients();
  clients[1] = nodes.server(1).uri("connect_timeout=700ms&command_timeout=700ms");
  for (const auto i : {1U, 2U}) nodes.server(i).pause();
  QuorumLock lock{clients, "job"};
  auto call = in_background([&] { return error_of([&] { return lock.locked(); }); });
  EXPECT_EQ(call.wait_for(patience), std::future_status::ready);
  for (const auto i : {1U, 2U}) nodes.server(i).resume();
  EXPECT_TRUE(call.get()) << "the call reports the outage";
}

/// The trial is repeated because on a busy machine, a refusal can be slow enough to count.
TEST(QuorumOutage, OfARestartingNodeDoesNotKeepItFromDecidingAQuery) {
  QuorumServers nodes{3};
  Proxies proxies{nodes};
  for (const auto i : {0U, 2U}) nodes.redis(i).say("SET lock:job somebody");
  EXPECT_TRUE(eventually([&] {
    QuorumLock lock{proxies.clients("connect_timeout=10s&command_timeout=10s"), "job"};
    for (const auto i : {0U, 1U}) proxies.at(i).pause();
    proxies.at(2).refuse_connections();
    auto is_locked = in_background([&] { return lock.locked(); });
    // After a pause, each reply of another node makes the query try node 2 again.
    std::this_thread::sleep_for(300ms);
    proxies.at(0).resume();
    std::this_thread::sleep_for(300ms);
    proxies.at(2).refuse_connections(false);
    proxies.at(1).resume();
    return is_locked.get();
  }));
}

/// A held lock with two failing nodes that never pause together between their attempts to connect.
class QuorumNodesOutOfStep : public ::testing::Test {
 protected:
  void SetUp() override {
    ASSERT_TRUE(nodes.hold_on_all(lock));
    ASSERT_TRUE(eventually(all_others_sleep));
  }

  /// Runs `call` while node 1 fails and then hangs in its next attempt to connect. Only then does
  /// node 2 fail. Expects that the call ends, lets node 1 recover, and returns the call's error.
  [[nodiscard]] std::error_code error_in_outage(const std::function<std::error_code()>& call) {
    auto& hanging = proxies.at(1);
    hanging.refuse_connections();
    hanging.drop_connections();
    nodes.server(2).pause();
    const auto before = hanging.accepted();
    auto error = in_background(call);
    EXPECT_TRUE(eventually([&] { return hanging.accepted() > before + 3; }));
    hanging.pause();
    EXPECT_EQ(error.wait_for(1s), std::future_status::timeout) << "node 2 may still reply";
    nodes.server(2).kill();
    EXPECT_EQ(error.wait_for(soon), std::future_status::ready);
    hanging.refuse_connections(false);
    hanging.resume();
    return error.get();
  }

  QuorumServers nodes{3};
  Proxies proxies{nodes};
  QuorumLock lock{proxies.clients("connect_timeout=60s&command_timeout=60s&retry_for=300ms"), "job",
                  leased_for(1h)};
};

TEST_F(QuorumNodesOutOfStep, EndAnExtensionButCostNoLock) {
  EXPECT_EQ(error_in_outage([&] { return error_of([&] { lock.extend(); }); }),
            errc::connection_failed);
  EXPECT_TRUE(eventually([&] { return !error_of([&] { lock.extend(); }); }));
  EXPECT_TRUE(lock.owns_lock());
}

TEST_F(QuorumNodesOutOfStep, EndAnUnlockWhoseReleaseContinues) {
  const auto unlock = [&] {
    std::error_code error;
    lock.unlock(error);
    return error;
  };
  EXPECT_EQ(error_in_outage(unlock), errc::connection_failed);
  EXPECT_TRUE(eventually([&] { return !nodes.redis(1).exists("lock:job"); }));
}

}  // namespace
}  // namespace redis_lock_test
