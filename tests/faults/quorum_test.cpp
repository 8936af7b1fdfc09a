// Faults of some nodes of a QuorumLock. role_test.cpp has the faults that apply to every lock
// class.

#include "support/quorum.hpp"
#include "faults.hpp"
#include "integration/async.hpp"
#include "support/fleet.hpp"

namespace redis_lock_test {
namespace {

using redis_lock::NodeStatus;

/// Nodes of the test's own to do harm to.
class QuorumFault : public ::testing::Test {
 protected:
  explicit QuorumFault(std::size_t count = 3) : nodes(count) {}

  /// The parameters of Clients that soon give up if a majority of the nodes refuses or is killed.
  static constexpr auto brief_retry = "connect_timeout=5s&command_timeout=5s&retry_for=300";

  const std::string name = "name";
  const std::string key = "lock:" + name;
  QuorumServers nodes;
  /// The short timeouts find a frozen node soon. On a busy machine, healthy nodes can time out too,
  /// and the long retry_for lets a call survive that.
  std::vector<Client> clients =
      nodes.clients("connect_timeout=200&command_timeout=200&retry_for=20s");
};

TEST_F(QuorumFault, IdleConnectionsThatTheNodesHaveClosedLimitNoExtension) {
  QuorumLock lock{nodes.clients(), name, leased_for(20s)};
  ASSERT_TRUE(nodes.hold_on_all(lock));
  ASSERT_TRUE(eventually(all_others_sleep));
  nodes.command("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes");
  lock.extend();
  // CLIENT KILL may discard a reply of the slowest node, whose lease then rightly stays short. So
  // extend until the other two nodes form the majority. Repeating hides no fault, because an
  // extension without a reply limits that node's lease until unlock().
  EXPECT_TRUE(eventually([&] {
    lock.extend(1h);
    return lock.expires_at() > steady_clock::now() + 30min;
  }));
}

/// Two nodes of five that are killed, or frozen.
struct QuorumMinority : QuorumFault, ::testing::WithParamInterface<Harm> {
  QuorumMinority() : QuorumFault(5) {}
};
INSTANTIATE_TEST_SUITE_P(, QuorumMinority, ::testing::Values(Harm::kill, Harm::freeze),
                         ::testing::PrintToStringParamName());

TEST_P(QuorumMinority, ThatFailsDisturbsNoHolder) {
  const bool is_killed = GetParam() == Harm::kill;
  RecordedErrors losses;
  QuorumLock lock{clients, name, losses.lost_from(renewed_for(2400ms))};
  ASSERT_TRUE(nodes.hold_on_all(lock));
  for (const auto i : {0U, 3U}) is_killed ? nodes.server(i).kill() : nodes.server(i).pause();
  const auto end = lock.expires_at() + 1s;
  while (steady_clock::now() < end) {
    ASSERT_TRUE(lock.owns_lock());
    std::this_thread::sleep_for(10ms);
  }
  lock.extend();
  const Stopwatch watch;
  for (int i = 0; i < 100; ++i) {
    std::error_code error;
    lock.unlock(error);
    ASSERT_FALSE(error) << error.message();
    lock.lock();
  }
  EXPECT_LT(watch.elapsed(), 19s) << "100 timeouts are 20 s";
  EXPECT_EQ(losses.count(), 0U);
  for (const auto i : {0U, 3U}) is_killed ? nodes.server(i).restart() : nodes.server(i).resume();
  EXPECT_TRUE(nodes.lock_on_all(lock, key)) << "they have joined again";
}

/// The parameters are the number of nodes, and the latency of the last node in milliseconds. The
/// other nodes are nearer.
struct QuorumRepair : QuorumFault, ::testing::WithParamInterface<std::tuple<std::size_t, int>> {
  QuorumRepair() : QuorumFault(std::get<0>(GetParam())) {}
};
INSTANTIATE_TEST_SUITE_P(, QuorumRepair,
                         ::testing::Combine(Values<std::size_t, std::size_t>(3, 5),
                                            Values(0, 10, 100)));

TEST_P(QuorumRepair, LetsTheLockSurviveTheFailureOfEachMinorityInTurn) {
  const auto size = nodes.size();
  Proxies distant{nodes};
  int place = 0;
  distant.each([&](Proxy& proxy) {
    proxy.delay_replies(
        milliseconds{std::get<1>(GetParam()) * place++ / static_cast<int>(size - 1)});
  });
  QuorumLock lock{distant.clients(), name, leased_for(60s)};
  lock.lock();
  // Each minority in turn loses its data, the far one first. The last is killed.
  for (std::size_t turn = 0; turn < 3; ++turn) {
    ASSERT_TRUE(nodes.extend_on_all(lock));
    lock.extend();
    for (std::size_t i = 0; i < size / 2; ++i) {
      auto& server = nodes.server(size - 1 - (turn * (size / 2) + i) % size);
      turn < 2 ? server.restart() : server.kill();
    }
  }
  lock.extend();
  std::error_code error;
  lock.unlock(error);
  EXPECT_FALSE(error) << error.message();
}

TEST_F(QuorumFault, OfAFrozenNodeSlowsNoOperation) {
  nodes.server(2).pause();
  QuorumLock lock{nodes.clients("connect_timeout=60s&command_timeout=60s"), name, leased_for(600s)};
  EXPECT_TRUE(eventually([&] {
    const Stopwatch watch;
    const std::lock_guard guard{lock};
    return watch.elapsed() < 20ms;  // so long, the first call waits for a connection
  }));
  const Stopwatch watch;
  (void)lock.reset();
  EXPECT_LT(watch.elapsed(), soon);
}

TEST_F(QuorumFault, DestroyingTheLockRightAfterUnlockLeavesNoKey) {
  for (int i = 0; i < 50; ++i) {
    QuorumLock lock{clients, name, leased_for(60s)};
    auto given = acquired(lock);
    ASSERT_TRUE(given.guard) << "the one before is left behind";
    given.guard.unlock();  // does not wait
  }
  EXPECT_TRUE(eventually([&] { return nodes.values(key) == std::vector<std::string>(3); }));
}

TEST_F(QuorumFault, OneThreadMayExtendWhileAnotherUnlocks) {
  QuorumLock lock{clients, name, leased_for(60s)};
  std::atomic<bool> stops{false};
  std::thread other{[&] {
    while (!stops) {
      try {
        lock.extend();
      } catch (const Error& error) {
        EXPECT_EQ(error.code(), errc::not_owned) << error.what();
      }
    }
  }};
  for (int i = 0; i < 300; ++i) {
    std::error_code error;
    lock.lock();
    lock.unlock(error);
    EXPECT_FALSE(error) << error.message();
  }
  stops = true;
  other.join();
}

TEST_F(QuorumFault, LockIsLostWithOnePersistedOneFlushedAndOneFrozenNode) {
  QuorumLock first{clients, name, renewed_for(600ms)}, second{clients, name, leased_for(60s)};
  ASSERT_TRUE(nodes.lock_on_all(first, key));
  nodes.server(2).pause();  // first, or a renewal could make the emptied node count again
  nodes.redis(0).command("PERSIST", key);
  nodes.redis(1).command("FLUSHALL");
  const auto end = steady_clock::now() + 600ms;
  EXPECT_TRUE(eventually([&] { return !first.owns_lock(); }));
  EXPECT_LE(first.expires_at(), end) << "only one node has the lease of the first holder";
  sleep_past(end);
  nodes.server(2).resume();
  EXPECT_TRUE(second.try_lock_for(soon));
  EXPECT_FALSE(first.owns_lock()) << "two certain holders";
}

TEST_F(QuorumFault, OfAFlushedScriptStrandsNoReleaseOfALock) {
  const auto shared = nodes.clients();
  QuorumLock quorum{shared, "quorum"};
  ASSERT_TRUE(nodes.lock_on_all(quorum, "lock:quorum"));
  quorum.unlock();
  auto options = leased_for(60s);
  options.deferred_unlock = true;
  Lock lock{shared.front(), name, options};
  for (int i = 0; i < 2; ++i) {  // the first release brings its script along
    lock.lock();
    nodes.command("SCRIPT", "FLUSH");
    lock.unlock();
  }
  quorum.lock();  // reads the reply to that
  EXPECT_TRUE(eventually([&] { return !nodes.redis(0).exists(key); }));
}

TEST_F(QuorumFault, OfALateNodeLeavesNoKeyAfterTheLastClientEnds) {
  auto options = leased_for(60s);
  const auto is_released = [&] {
    nodes.command("DEL", key);
    std::optional<QuorumLock> lock{std::in_place, nodes.clients(), name, options};
    lock->lock();
    const bool had_key = nodes.redis(2).exists(key);
    nodes.command("SCRIPT", "FLUSH");
    nodes.server(2).pause();
    lock->unlock();
    lock.reset();
    nodes.server(2).resume();
    nodes.redis(2).command("PING");
    return had_key && nodes.redis(2).integer("PTTL", key) <= options.min_hold.count();
  };
  // A node that was slow to grant the lock has no connection for the release, which is then
  // retried.
  EXPECT_TRUE(eventually(is_released));
  options.min_hold = 10s;
  EXPECT_TRUE(eventually(is_released));
}

TEST_F(QuorumFault, ThatRefusesTheLastReleaseIsAskedAgain) {
  const auto calls = [&](std::size_t i) {
    return nodes.redis(i).calls_of("eval") + nodes.redis(i).calls_of("evalsha");
  };
  std::vector<long long> before;
  {
    QuorumLock lock{clients, name, leased_for(60s)};
    ASSERT_TRUE(nodes.lock_on_all(lock, key));
    lock.unlock();
    ASSERT_TRUE(eventually([&] { return nodes.values(key) == std::vector<std::string>(3); }));
    auto given = acquired(lock);
    ASSERT_TRUE(given.guard);
    ASSERT_TRUE(nodes.extend_on_all(lock));  // on a busy machine, one may join behind the wait
    nodes.command("CONFIG", "SET", "min-replicas-to-write", 1);
    for (std::size_t i = 0; i < nodes.size(); ++i) {
      before.push_back(calls(i));
      nodes.server(i).pause();
    }
    given.guard.unlock();  // does not wait
  }
  for (std::size_t i = 0; i < nodes.size(); ++i) nodes.server(i).resume();
  for (std::size_t i = 0; i < nodes.size(); ++i)
    EXPECT_TRUE(eventually([&] { return calls(i) > before[i]; }));
  nodes.command("CONFIG", "SET", "min-replicas-to-write", 0);
  EXPECT_TRUE(eventually([&] { return nodes.values(key) == std::vector<std::string>(3); }));
}

TEST_F(QuorumFault, ThatRunsAnAttemptAfterItsReleaseIsFreedSoon) {
  QuorumLock lock{clients, name, leased_for(60s)};
  ASSERT_TRUE(nodes.lock_on_all(lock, key));
  lock.unlock();
  ASSERT_TRUE(eventually([&] { return nodes.values(key) == std::vector<std::string>(3); }));
  std::this_thread::sleep_for(300ms);  // all replies are read
  const auto before = nodes.redis(2).calls_of("set");
  nodes.server(2).pause();
  lock.lock();
  std::this_thread::sleep_for(300ms);  // longer than command_timeout
  lock.unlock();
  std::this_thread::sleep_for(500ms);  // the attempts to connect have failed
  nodes.server(2).resume();
  EXPECT_TRUE(eventually([&] { return nodes.redis(2).calls_of("set") > before; }));
  EXPECT_TRUE(eventually([&] { return nodes.values(key) == std::vector<std::string>(3); }));
}

TEST_F(QuorumFault, OneServerUnderSeveralAddressesIsReported) {
  Proxy second{nodes.server(0).endpoint()}, third{nodes.server(0).endpoint()};
  QuorumLock lock{{nodes.server(0).uri(), second.uri(), third.uri()}, name, leased_for(60s)};
  const auto message = message_of([&] { return lock.lock(), 0; });
  EXPECT_THAT(message, HasSubstr("is the same server as another node, under another name"));
  EXPECT_TRUE(eventually([&] { return !nodes.redis(0).exists(key); }));
}

TEST_F(QuorumFault, OfAMajorityIsReportedAndLeavesNoKey) {
  QuorumLock lock{nodes.clients(brief_retry), name, leased_for(600s)};
  lock.lock();
  for (const auto i : {0U, 2U}) nodes.server(i).kill();
  std::error_code error;
  lock.unlock(error);
  EXPECT_EQ(error, errc::connection_failed);
  EXPECT_THAT(message_of([&] { return lock.lock(), 0; }),
              HasSubstr("lock of \"name\": 2 of 3 nodes did not answer: node 1 (" +
                        nodes.server(0).address() + "): "));
  EXPECT_TRUE(eventually([&] { return !nodes.redis(1).exists(key); }));
  EXPECT_EQ(error_of([&] { return lock.locked(); }), errc::connection_failed);
  EXPECT_EQ(error_of([&] { return lock.reset(); }), errc::connection_failed);
  nodes.server(0).restart();
  EXPECT_TRUE(eventually([&] { return lock.try_lock(error); }));
}

TEST_F(QuorumFault, QueryThrowsIfTheResultDependsOnANodeThatIsDown) {
  QuorumLock lock{nodes.clients(brief_retry), name};
  nodes.server(2).kill();
  EXPECT_FALSE(lock.locked());
  nodes.redis(0).command("SET", key, "holder");
  EXPECT_EQ(error_of([&] { return lock.locked(); }), errc::connection_failed);
  nodes.redis(1).command("SET", key, "rival");
  EXPECT_THAT(message_of([&] { return lock.owner(); }), HasSubstr("1 of 3 nodes did not answer"));
  nodes.redis(1).command("SET", key, "holder");
  EXPECT_EQ(lock.owner(), "holder");
}

TEST_F(QuorumFault, UndecidedQueryReadsTheWorkingNodesAgain) {
  QuorumLock lock{clients, name};
  nodes.server(2).kill();
  nodes.redis(0).command("SET", key, "holder");
  auto owner = in_background([&] { return lock.owner(); });
  EXPECT_TRUE(eventually([this] { return nodes.redis(1).calls_of("get") > 0; }));
  nodes.redis(1).command("SET", key, "holder");
  EXPECT_EQ(owner.get(), "holder");
}

TEST_F(QuorumFault, ResetFreesTheIdOfEachNodeEvenWithoutAMajority) {
  QuorumLock lock{nodes.clients(brief_retry), name};
  nodes.server(2).kill();
  nodes.redis(0).command("SET", key, "one");
  nodes.redis(1).command("SET", key, "another");
  EXPECT_TRUE(lock.reset());
  EXPECT_FALSE(nodes.redis(0).exists(key) || nodes.redis(1).exists(key));
  nodes.server(1).kill();
  nodes.redis(0).command("SET", key, "one");
  EXPECT_EQ(error_of([&] { return lock.reset(); }), errc::connection_failed);
  EXPECT_TRUE(eventually([this] { return !nodes.redis(0).exists(key); }));
}

/// Nodes of which the last one, or all, are far away.
class QuorumFarNode : public QuorumFault {
 protected:
  QuorumFarNode() : clients_of_all(distant.clients()) {
    for (std::size_t i = 0; i + 1 < nodes.size(); ++i) one_far.push_back(nodes.server(i).uri());
    one_far.push_back(clients_of_all.back());
  }
  void move_away(milliseconds distance) {
    distant.each([&](Proxy& proxy) { proxy.delay_replies(distance); });
  }
  /// Checks that the lock is held for longer than one lease.
  static void expect_held(const QuorumLock& lock) {
    const auto end = lock.expires_at() + 500ms;
    while (steady_clock::now() < end) {
      ASSERT_TRUE(lock.owns_lock()) << static_cast<int>(lock.loss_reason());
      std::this_thread::sleep_for(10ms);
    }
  }

  Proxies distant{nodes};
  std::vector<Client> clients_of_all, one_far;
};

TEST_F(QuorumFarNode, IsNotAwaitedWhileItConnects) {
  move_away(100ms);
  // A busy machine may delay a caller until the far node has joined. A caller that waited for that
  // node would find the key there in every round.
  int round = 0;
  EXPECT_TRUE(eventually([&] {
    one_far.back() = distant.clients().back();  // without a connection
    QuorumLock lock{one_far, std::to_string(++round)};
    lock.lock();
    return !nodes.redis(2).exists("lock:" + lock.name());
  }));
}

TEST_F(QuorumFarNode, ThatConnectsLateJoinsTheLock) {
  move_away(100ms);
  QuorumLock lock{one_far, name, renewed_for(2400ms)};
  distant.each([](Proxy& proxy) { proxy.pause(); });
  lock.lock();
  distant.each([](Proxy& proxy) { proxy.resume(); });
  ASSERT_TRUE(eventually([&] { return nodes.redis(2).exists(key); }));
  ASSERT_TRUE(renews(one_far[0], 2));
  nodes.server(1).kill();
  expect_held(lock);
  lock.unlock();
  EXPECT_TRUE(eventually([&] { return !nodes.redis(2).exists(key); }));
}

TEST_F(QuorumFarNode, FormsAMajorityWithOneNearbyNode) {
  QuorumLock lock{one_far, name, renewed_for(2s)};
  ASSERT_TRUE(nodes.hold_on_all(lock));
  move_away(50ms);
  nodes.redis(1).command("FLUSHALL");
  expect_held(lock);
  EXPECT_TRUE(nodes.redis(1).exists(key)) << "it has joined again";
  nodes.redis(1).command("REPLICAOF", "127.0.0.1", "1");  // refuses to write
  expect_held(lock);
  EXPECT_NO_THROW(lock.extend());
  std::error_code error;
  lock.unlock(error);
  EXPECT_FALSE(error) << error.message();
}

TEST_F(QuorumFarNode, ConnectsToAllCallersAtOnce) {
  constexpr int callers = 30;
  move_away(200ms);
  const Stopwatch watch;
  std::vector<std::future<bool>> all;
  for (int i = 0; i < callers; ++i) {
    all.push_back(in_background([this, i] {
      QuorumLock lock{clients_of_all, std::to_string(i)};
      lock.lock();
      return lock.owns_lock();
    }));
  }
  for (auto& each : all) EXPECT_TRUE(each.get());
  EXPECT_LT(watch.elapsed(), callers * 200ms) << "one after the other";
}

#ifndef _WIN32  // where the numbers of sockets have gaps
TEST_F(QuorumFault, OfAFrozenNodeCostsFewDescriptors) {
  QuorumLock lock{clients, name};
  lock.lock();
  nodes.server(2).pause();
  int highest = 0;
  for (const auto end = steady_clock::now() + 1500ms; steady_clock::now() < end;) {
    lock.unlock();
    lock.lock();
    const auto socket = ::socket(AF_INET, SOCK_STREAM, 0);
    highest = std::max(highest, static_cast<int>(socket));
    redis_lock::detail::system::close_socket(socket);
  }
  EXPECT_LT(highest, 100);
}
#endif

TEST_F(QuorumFault, OfAMajorityIsReportedWithEachNodesReply) {
  nodes.server(0).kill();
  nodes.redis(1).command("REPLICAOF", "127.0.0.1", "1");
  QuorumLock lock{nodes.clients(brief_retry), name, leased_for(60s)};
  std::string message;
  EXPECT_TRUE(eventually([&] {  // the last node may answer when it is over
    message = message_of([&] { return lock.lock(), 0; });
    return message.find("node 3 (" + nodes.server(2).address() + ") granted it") != message.npos;
  })) << message;
  EXPECT_THAT(message, HasSubstr("2 of 3 nodes did not answer: node 1 ("));
  EXPECT_THAT(message, HasSubstr("): READONLY"));
}

class QuorumNodeStatus : public QuorumFault {
 protected:
  /// What is told of the second node, after the lock was taken and freed as often as it needs.
  template <class Condition>
  [[nodiscard]] NodeStatus status_when(QuorumLock& lock, Condition&& is_good) {
    NodeStatus status;
    EXPECT_TRUE(eventually([&] {
      std::error_code ignored;
      lock.lock(ignored);
      if (!ignored) lock.unlock(ignored);
      status = lock.nodes()[1];
      return is_good(status);
    })) << status.reason;
    return status;
  }
  void expect_works(QuorumLock& lock) {
    const auto status = status_when(lock, [](const NodeStatus& now) { return now.works; });
    EXPECT_EQ(status.address, nodes.server(1).address());
    EXPECT_EQ(status.failing_since, steady_clock::time_point{});
    EXPECT_FALSE(status.error);
    EXPECT_EQ(status.reason, "");
  }
  /// Checks what is told of the second node from `harm()` to `mend()`.
  template <class Begin, class End>
  void expect_failing(const Begin& harm, const End& mend, errc code, const std::string& words) {
    SCOPED_TRACE(words);
    QuorumLock lock{clients, name, leased_for(60s)};
    expect_works(lock);
    const auto before = steady_clock::now();
    harm();
    const auto fails = [&](const NodeStatus& now) {
      return !now.works && now.reason.find(words) != std::string::npos;
    };
    const auto status = status_when(lock, fails);
    EXPECT_EQ(status.error, code);
    EXPECT_GE(status.failing_since, before);
    std::this_thread::sleep_for(20ms);
    EXPECT_LT(status_when(lock, fails).failing_since - status.failing_since, 5ms)
        << "still the same";
    QuorumLock same{clients, "other"};
    EXPECT_FALSE(same.nodes()[1].works);
    // A node that has timed out on a busy machine counts as failing until it replies again.
    (void)status_when(lock, [&](auto&) { return same.nodes()[0].works && same.nodes()[2].works; });
    mend();
    nodes.redis(1).command("DEL", key);  // the node may have refused its release
    expect_works(lock);
  }
};

TEST_F(QuorumNodeStatus, ReportsUnresponsiveNodes) {
  auto& node = nodes.server(1);
  expect_failing([&] { node.kill(); }, [&] { node.restart(); }, errc::connection_failed,
                 "connecting: ");
  expect_failing([&] { node.pause(); }, [&] { node.resume(); }, errc::timed_out, "");
}

TEST_F(QuorumNodeStatus, KeepsARefusalOfWritesAfterARead) {
  QuorumLock lock{nodes.clients(brief_retry), name, leased_for(60s)};
  ASSERT_TRUE(nodes.hold_on_all(lock));
  nodes.redis(1).say("CONFIG SET maxmemory 1");
  nodes.redis(1).say("FLUSHALL");
  lock.extend();  // finds the key missing, so the lock tries to set it again
  ASSERT_TRUE(eventually([&] { return lock.nodes()[1].reason.find("OOM") != std::string::npos; }));
  const auto before = lock.nodes()[1];
  nodes.server(2).kill();  // so that owner() waits for the reply of the second node
  EXPECT_EQ(error_of([&] { return lock.owner(); }), errc::connection_failed);
  const auto after = lock.nodes()[1];
  EXPECT_FALSE(after.works);
  EXPECT_LT(after.failing_since - before.failing_since, 5ms);
}

TEST_F(QuorumNodeStatus, KeepsARefusalOfScriptsAfterARead) {
  const RedisServer without_scripts{any_transport, {"--rename-command", "EVAL", ""}};
  Redis plain{without_scripts.endpoint()};
  plain.command("SET", key, "another holder");
  clients[1] = without_scripts.uri(brief_retry);
  QuorumLock lock{clients, name, leased_for(60s)};
  lock.lock();
  // The holder tries again to set its key, this time with a GET for the node's holder.
  ASSERT_TRUE(eventually([&] {
    lock.extend();
    return plain.calls_of("pttl") > 0;
  }));
  nodes.server(2).kill();  // so that owner() waits for the reply of the second node
  EXPECT_EQ(error_of([&] { return lock.owner(); }), errc::connection_failed);
  EXPECT_TRUE(eventually([&] {
    const auto reason = lock.nodes()[1].reason;
    return reason.find("asking for a lock: ERR unknown command") != std::string::npos;
  })) << lock.nodes()[1].reason;
}

TEST_F(QuorumNodeStatus, QuotesTheErrorReplyOfANode) {
  nodes.command("ACL", "SETUSER", "user", "reset", "on", ">word", "~*", "+@all");
  for (std::size_t i = 0; i < nodes.size(); ++i) clients[i] = nodes.server(i).uri_as("user:word");
  struct Case {
    std::string harm, mend, words;
  };
  for (const auto& refusal : std::vector<Case>{
           {"ACL SETUSER user -eval -evalsha", "ACL SETUSER user +@all", "releasing: NOPERM"},
           {"ACL SETUSER user -set", "ACL SETUSER user +@all", "asking for a lock: NOPERM"},
           {"REPLICAOF 127.0.0.1 1", "REPLICAOF NO ONE", "READONLY"},
           {"CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0", "OOM"},
           {"LPUSH lock:name 1", "DEL lock:name", "asking for the holder: WRONGTYPE"}}) {
    const auto succeeds = [&](const std::string& command) {  // when the latest lock is released
      return eventually([&] { return !nodes.redis(1).try_say(command).is_error(); });
    };
    expect_failing([&] { EXPECT_TRUE(succeeds(refusal.harm)); },
                   [&] { EXPECT_TRUE(succeeds(refusal.mend)); }, errc::server_error, refusal.words);
  }
  EXPECT_LE(nodes.redis(1).info("connected_clients"), 6) << "refusals cost no connections";
}

}  // namespace
}  // namespace redis_lock_test
