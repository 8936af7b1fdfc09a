// The waiters of a QuorumLock, and what its calls do when connections or nodes fail. The order of
// many waiters at many distances is checked by the simulation in tests/unit.

#include <deque>
#include <set>

#include "faults.hpp"
#include "integration/async.hpp"
#include "support/quorum.hpp"

namespace redis_lock_test {
namespace {

class QuorumQueue : public ::testing::Test {
 protected:
  /// Puts the key of another program's holder on these nodes.
  void hold_on(std::initializer_list<std::size_t> indexes) {
    for (const auto i : indexes) nodes.redis(i).command("SET", key, "holder", "PX", 600'000);
  }
  /// Does to that key what the holder's release does.
  void release_on(std::initializer_list<std::size_t> indexes) {
    for (const auto i : indexes) {
      nodes.redis(i).command("EVAL", "redis.call('DEL', KEYS[1]) redis.call('LPUSH', KEYS[2], 1)",
                             2, key, "lock-signal:" + name);
    }
  }
  /// Waits until so many clients are blocked at each of the nodes.
  [[nodiscard]] bool are_queued(const std::vector<long long>& counts) {
    return eventually([&] {
      for (std::size_t i = 0; i < nodes.size(); ++i) {
        if (nodes.redis(i).info("blocked_clients") != counts[i]) return false;
      }
      return true;
    });
  }
  /// Returns the id of the latest SET that has passed this proxy.
  [[nodiscard]] static std::string latest_id(const Proxy& proxy) {
    std::string id;
    for (const auto& command : proxy.commands()) {
      if (command.front() == "SET") id = command.at(2);
    }
    return id;
  }
  /// Returns how many releases of this id with a signal have passed the proxy.
  [[nodiscard]] int releases_of(const std::string& id, const Proxy& proxy) const {
    int count = 0;
    for (const auto& command : proxy.commands()) {
      if (command.size() > 5 && command[4] == "lock-signal:" + name && command[5] == id) ++count;
    }
    return count;
  }
  /// Waits until no node has the key.
  [[nodiscard]] bool comes_free() {
    return eventually([&] { return nodes.values(key) == std::vector<std::string>(3); });
  }

  const std::string name = "name";
  const std::string key = "lock:" + name;
  QuorumServers nodes{3};
  Proxies proxies{nodes};
};

TEST_F(QuorumQueue, DoesNotTakeANodeThatTheHolderLacks) {
  hold_on({1, 2});
  const auto clients = nodes.clients();
  QuorumLock waiter{clients, name};
  auto receiver = begin(waiter);
  ASSERT_TRUE(are_queued({0, 1, 0}));
  EXPECT_TRUE(eventually([&] { return !nodes.redis(0).exists(key); }));
  nodes.redis(0).reset_stats();
  EXPECT_FALSE(QuorumLock(clients, name).try_lock());
  EXPECT_FALSE(QuorumLock(clients, name).try_lock_for(50ms));
  EXPECT_EQ(nodes.redis(0).calls_of("set"), 0) << "later callers only read";
  release_on({2, 1});
  EXPECT_TRUE(receiver.get().guard);
}

TEST_F(QuorumQueue, DoesNotPassOnAKeyThatTheHolderLacks) {
  // If the other two nodes are both late with a reply, the waiter cannot know that they still have
  // the holder's key, and does wake the next waiter. So the test repeats until they were prompt.
  EXPECT_TRUE(eventually([&] {
    EXPECT_TRUE(are_queued({0, 0, 0}));
    hold_on({0, 1, 2});
    QuorumLock first{proxies.clients(), name}, second{nodes.clients(), name};
    const auto one = begin(first);
    EXPECT_TRUE(are_queued({1, 0, 0}));
    const auto two = begin(second);
    EXPECT_TRUE(are_queued({2, 0, 0}));
    const auto id = latest_id(proxies.first());
    release_on({0});
    EXPECT_TRUE(eventually([&] { return nodes.redis(1).info("blocked_clients") > 0; }));
    EXPECT_TRUE(eventually([&] { return !nodes.redis(0).exists(key); }));
    return releases_of(id, proxies.first()) == 0;
  }));
}

TEST_F(QuorumQueue, GrantsAClaimThatIsExtendedBeforeLockReturns) {
  hold_on({0, 1, 2});
  QuorumLock waiter{proxies.clients(), name, leased_for(600s)};
  auto receiver = begin(waiter);
  ASSERT_TRUE(are_queued({1, 0, 0}));
  proxies.first().pause();
  release_on({2, 1, 0});
  ASSERT_TRUE(eventually([&] { return nodes.redis(0).exists(key); }));
  EXPECT_LE(nodes.redis(0).integer("PTTL", key), 4500) << "all that a paused waiter costs";
  proxies.first().resume();
  const auto given = receiver.get();
  ASSERT_TRUE(given.guard);
  EXPECT_GT(waiter.expires_at(), steady_clock::now() + 500s);
  EXPECT_TRUE(eventually([&] { return nodes.redis(0).integer("PTTL", key) > 500'000; }));
}

TEST_F(QuorumQueue, IsLeftIfTheFirstNodeHasMissedTheRelease) {
  hold_on({0});
  const auto shared = proxies.clients();
  // If the first node replies late, the waiter gets the lock without ever seeing the leftover.
  ASSERT_TRUE(eventually([&] {
    const Stopwatch watch;
    QuorumLock waiter{shared, name};
    const std::unique_lock guard{waiter, soon};
    EXPECT_TRUE(guard);
    EXPECT_LT(watch.elapsed(), soon);
    return proxies.first().seen("BLPOP") > 0;
  }));
  const auto waits = proxies.first().seen("BLPOP");
  for (int i = 0; i < 3; ++i) ASSERT_TRUE(QuorumLock(shared, name).try_lock_for(soon));
  EXPECT_EQ(proxies.first().seen("BLPOP"), waits) << "the Clients remember the leftover";
  // A caller with new Clients waits at the leftover until its deadline, and then tries once more.
  // It skips that try if the node ends the BLPOP more than 20 ms late, as it may on a busy machine.
  EXPECT_TRUE(eventually([&] {
    nodes.redis(0).reset_stats();
    QuorumLock waiter{nodes.clients(), name};
    return waiter.try_lock_for(200ms) && nodes.redis(0).calls_of("blpop") > 0;
  })) << "a try at the deadline";
}

TEST_F(QuorumQueue, MovesToANodeThatIsBackAndResendsTheLostRelease) {
  hold_on({1, 2});
  proxies.first().refuse_connections();
  Proxy second{nodes.server(1).endpoint()};
  QuorumLock waiter{{proxies.first().uri(), second.uri(), nodes.server(2).uri()}, name};
  auto receiver = begin(waiter);
  ASSERT_TRUE(are_queued({0, 1, 0}));
  const auto id = latest_id(second);
  hold_on({0});
  proxies.first().refuse_connections(false);
  ASSERT_TRUE(are_queued({1, 0, 0}));
  // The server never runs the release that follows the BLPOP. Had it granted the key just before,
  // the key would block this very waiter, so the release must not wait for the end of the call.
  EXPECT_TRUE(eventually([&] { return releases_of(id, second) > 1; }));
  release_on({2, 1, 0});
  EXPECT_TRUE(receiver.get().guard);
}

TEST_F(QuorumQueue, MovesBackToANodeThatHasRefusedTheWait) {
  hold_on({0, 1, 2});
  QuorumLock waiter{nodes.clients(), name};
  nodes.redis(0).say("ACL SETUSER default -blpop");
  auto receiver = begin(waiter);
  ASSERT_TRUE(eventually([&] { return !waiter.nodes()[0].works; }));
  ASSERT_TRUE(are_queued({0, 1, 0}));
  nodes.redis(0).say("ACL SETUSER default +blpop");
  EXPECT_TRUE(are_queued({1, 0, 0}));
  release_on({2, 1, 0});
  EXPECT_TRUE(receiver.get().guard);
}

TEST_F(QuorumQueue, FormsAtTheSecondNodeWhileTheFirstIsFrozen) {
  hold_on({1, 2});
  proxies.first().pause();
  QuorumLock waiter{proxies.clients("connect_timeout=600s&command_timeout=600s"), name};
  auto receiver = begin(waiter);
  ASSERT_TRUE(are_queued({0, 1, 0}));
  release_on({2, 1});
  EXPECT_TRUE(receiver.get().guard);
}

TEST_F(QuorumQueue, IsLeftIfTheFirstNodeFreezes) {
  hold_on({0, 1, 2});
  // With a name, as with a password, a new connection is open only once the node has replied.
  QuorumLock waiter{nodes.clients("client_name=waiter&connect_timeout=500&command_timeout=500"),
                    name};
  auto receiver = begin(waiter);
  ASSERT_TRUE(are_queued({1, 0, 0}));
  nodes.server(0).pause();
  release_on({2, 1});
  EXPECT_TRUE(receiver.get().guard);
  nodes.server(0).resume();
}

TEST_F(QuorumQueue, IsNotLeftIfTheFirstNodeIsOnlyFull) {
  hold_on({0, 1, 2});
  QuorumLock waiter{nodes.clients("client_name=waiter&connect_timeout=20s&command_timeout=20s"),
                    name};
  auto receiver = begin(waiter);
  ASSERT_TRUE(are_queued({1, 0, 0}));
  nodes.redis(0).say("CONFIG SET maxclients 1");
  nodes.redis(1).reset_stats();
  // The waiter's periodic read and the probe each need a second connection.
  ASSERT_TRUE(eventually([&] { return !waiter.nodes()[0].works; }));
  EXPECT_FALSE(eventually([&] { return nodes.redis(0).info("blocked_clients") == 0; }, 300ms));
  EXPECT_EQ(nodes.redis(1).calls_of("blpop"), 0);
  release_on({2, 1, 0});
  EXPECT_TRUE(receiver.get().guard);
}

using QuorumConnections = QuorumQueue;

TEST_F(QuorumConnections, ThatBrokeUnnoticedAreReplaced) {
  // The lease is long, because a node gets at most a tenth of it to reply on the new connection.
  QuorumLock lock{proxies.clients("retry_for=0"), name, renewed_for(8s)};
  const auto silence = [&] { proxies.each([](Proxy& proxy) { proxy.silence_connections(); }); };
  ASSERT_TRUE(nodes.hold_on_all(lock));
  silence();
  std::error_code error;
  lock.unlock(error);
  EXPECT_FALSE(error) << error.message();
  ASSERT_TRUE(comes_free());
  silence();
  EXPECT_NO_THROW(lock.lock());
  silence();
  EXPECT_TRUE(lock.locked());
}

TEST_F(QuorumConnections, ThatBecomeUnresponsiveDoNotLoseAPendingRelease) {
  QuorumLock lock{proxies.clients("connect_timeout=2s&command_timeout=2s&retry_for=20s"), name,
                  leased_for(600s)};
  ASSERT_TRUE(nodes.hold_on_all(lock));
  const auto id = nodes.values(key).at(2);
  // A node's last 16 round trips decide when its reply is overdue. If a slow handshake were among
  // them, the connection would time out and be closed before the test sets the key below.
  for (int i = 0; i < 32; ++i) lock.extend();
  std::this_thread::sleep_for(300ms);  // the replies to the extension are read
  // The last node's connection dies with a read pending. The release follows on that connection.
  proxies.at(2).silence_connections();
  EXPECT_TRUE(lock.locked());
  std::this_thread::sleep_for(1s);
  // unlock() returns when the read is overdue, but before the release itself has timed out.
  proxies.at(1).delay_replies(1300ms);
  lock.unlock();
  ASSERT_TRUE(comes_free());
  // A node that catches up on the old connection can run a SET even now. The next call closes that
  // connection, so the node may never read the release that follows the SET.
  proxies.at(1).delay_replies(0ms);
  nodes.redis(2).command("SET", key, id);
  EXPECT_TRUE(eventually([&] { return !lock.locked() && !nodes.redis(2).exists(key); }));
}

TEST_F(QuorumConnections, ToARestartingNodeAreRetriedBesideAFrozenOne) {
  auto clients = nodes.clients();
  clients.front() = nodes.server(0).uri("connect_timeout=200&command_timeout=200");
  QuorumLock lock{clients, name};
  nodes.server(0).pause();
  nodes.server(1).kill();
  auto receiver = begin(lock);
  ASSERT_TRUE(eventually([&] { return lock.nodes()[0].error == errc::timed_out; }));
  nodes.redis(2).reset_stats();
  ASSERT_TRUE(eventually([&] { return nodes.redis(2).calls_of("set") > 0; })) << "another round";
  nodes.server(1).restart();
  const auto given = receiver.get();
  EXPECT_TRUE(given.guard) << given.error.message();
}

TEST_F(QuorumConnections, ToFrozenNodesAreRetriedOnlyForALongRetryFor) {
  const std::string timeouts = "connect_timeout=100&command_timeout=100";
  QuorumLock usual{nodes.clients(timeouts), "other"};
  QuorumLock patient{nodes.clients(timeouts + "&retry_for=60s"), name};
  for (const auto i : {0U, 1U}) nodes.server(i).pause();
  auto receiver = begin(patient);
  for (int i = 0; i < 3; ++i) EXPECT_EQ(error_of([&] { usual.lock(); }), errc::timed_out);
  EXPECT_FALSE(receiver.was_called());
  nodes.server(1).resume();
  EXPECT_TRUE(receiver.get().guard);
}

TEST_F(QuorumConnections, ToAnyMajorityAreEnoughForARelease) {
  for (const bool is_frozen : {true, false}) {
    nodes.command("DEL", key);
    hold_on({2});  // so the lock is held on a bare majority
    QuorumLock lock{nodes.clients("command_timeout=600s&connect_timeout=600s"), name,
                    leased_for(600s)};
    ASSERT_TRUE(lock.try_lock_for(soon));
    is_frozen ? nodes.server(0).pause() : nodes.server(0).kill();
    const Stopwatch watch;
    std::error_code error;
    lock.unlock(error);
    EXPECT_FALSE(error) << error.message();
    EXPECT_LT(watch.elapsed(), soon);
    EXPECT_FALSE(nodes.redis(1).exists(key));
    EXPECT_EQ(nodes.redis(2).string("GET", key), "holder");
    if (is_frozen) nodes.server(0).resume();
  }
}

/// A held lock whose last node is far away.
class QuorumFarRelease : public QuorumQueue {
 protected:
  void SetUp() override {
    last.delay_replies(100ms);
    lock.emplace(std::vector<Client>{nodes.server(0).uri(), nodes.server(1).uri(), last.uri()},
                 name, leased_for(600s));
    ASSERT_TRUE(nodes.hold_on_all(*lock));
    // Without the second node, an extension returns only when the last node's reply has been read.
    nodes.server(1).pause();
    lock->extend();
    nodes.server(1).resume();
  }

  Proxy last{nodes.server(2).endpoint()};
  std::optional<QuorumLock> lock;
};

TEST_F(QuorumFarRelease, IsSentOnANewConnectionBeforeUnlockReturns) {
  last.drop_connections();
  std::this_thread::sleep_for(1100ms);  // a connection that was idle for less is not checked
  const Stopwatch watch;
  lock->unlock();
  EXPECT_GE(watch.elapsed(), 100ms) << "the new connection's PING takes that long";
  EXPECT_TRUE(comes_free());
}

TEST_F(QuorumFarRelease, IsResentBeforeTheLastClientEnds) {
  last.hold("EVAL");
  lock->unlock();
  lock.reset();
  EXPECT_TRUE(comes_free());
}

/// Many locks lack the last node, which has stalled. The I/O loop tries to add that node to each.
class QuorumOfManyLocks : public QuorumQueue {
 protected:
  /// Locks and unlocks new names until after the loop's first request has timed out. At that time,
  /// some locks await a reply, some are about to send a SET, and some have just been unlocked.
  void lock_during_a_stall() {
    const auto clients = proxies.clients("connect_timeout=2s&command_timeout=300ms&retry_for=20s");
    QuorumLock first{clients, next_name(), leased_for(600s)};
    stalled_.refuse_connections(false);
    ASSERT_TRUE(nodes.hold_on_all(first));
    first.unlock();
    std::this_thread::sleep_for(50ms);
    stalled_.refuse_connections();
    stalled_.silence_connections();
    stalled_.forget_commands();
    first.lock();
    std::this_thread::sleep_for(150ms);
    std::deque<QuorumLock> held;
    for (const auto end = steady_clock::now() + 300ms; steady_clock::now() < end;) {
      const auto next_at = steady_clock::now() + 250us;
      held.emplace_back(clients, next_name(), leased_for(600s)).lock();
      if (held.size() > 120) {
        held.front().unlock();
        held.pop_front();
      }
      std::this_thread::sleep_until(next_at);
    }
    for (auto& lock : held) lock.unlock();
    first.unlock();
    EXPECT_TRUE(eventually([&] { return unreleased_ids().empty(); }));
  }

 private:
  [[nodiscard]] std::string next_name() { return std::to_string(++names_); }
  /// Returns the ids of the SETs that no release has followed on the stalled connections. A release
  /// that is resent can overtake its SET, and does not count: it has EVALSHA instead of EVAL.
  [[nodiscard]] std::set<std::string> unreleased_ids() const {
    std::set<std::string> ids;
    for (const auto& command : stalled_.commands()) {
      if (command.front() == "SET") ids.insert(command.at(2));
      if (command.front() != "EVAL") continue;
      for (const auto& argument : command) ids.erase(argument);
    }
    return ids;
  }

  Proxy& stalled_ = proxies.at(2);
  int names_ = 0;
};

TEST_F(QuorumOfManyLocks, SendsEachReleaseAfterItsSetOnAConnectionThatTimesOut) {
  for (int round = 0; round < 5 && !HasFailure(); ++round) lock_during_a_stall();
}

}  // namespace
}  // namespace redis_lock_test
