// The reserved connection: waits use up the server's maxclients or the process's descriptors, and
// holders keep their locks all the same.

#include <cstring>
#include <deque>

#ifndef _WIN32
#include <sys/resource.h>
#endif

#include "faults.hpp"
#include "support/awaited.hpp"

namespace redis_lock_test {
namespace {

class ReservedConnection : public ::testing::Test {
 protected:
  ReservedConnection() { redis.say("SET lock:busy somebody PX 600000"); }

  /// Lets the server accept `count` connections besides that of the test.
  void allow_connections(int count) { redis.command("CONFIG", "SET", "maxclients", count + 1); }
  [[nodiscard]] bool are_connected(int count) {
    return eventually([&] { return redis.info("connected_clients") == count + 1; });
  }
  [[nodiscard]] bool are_blocked(int count) {
    return eventually([&] { return redis.info("blocked_clients") == count; });
  }
  /// Returns the error of an unlock() that waits for the server.
  [[nodiscard]] static std::error_code error_of_unlock(Lock& lock) {
    std::error_code error;
    lock.unlock(error);
    return error;
  }

  RedisServer server;
  Redis redis{server.endpoint()};
};

TEST_F(ReservedConnection, IsNotTakenByAWaitAtMaxclients) {
  const Client client{server.uri("retry_for=200")};
  // The first renewal is due well after the waits, whose releases also use the reserved connection.
  Lock held{client, "held", renewed_for(6s)}, blocking{client, "busy"}, async{client, "busy"};
  held.lock();
  allow_connections(1);

  const auto names_the_limit = HasSubstr("max number of clients");
  EXPECT_THAT(message_of([&] { return blocking.try_lock_for(soon); }), names_the_limit);
  EXPECT_THAT(message_of([&] { return acquire_by_callback(async, soon); }), names_the_limit);
  EXPECT_TRUE(renews(client));
  EXPECT_EQ(client.stats().renewals_failed, 0U);
  EXPECT_EQ(held.guarded_eval("return 7", {}, {}).integer, 7);
  EXPECT_FALSE(error_of_unlock(held));
  EXPECT_TRUE(held.try_lock()) << "a Client that holds nothing reserves nothing";
}

#ifndef _WIN32
TEST_F(ReservedConnection, IsNotTakenByWaitsAtTheDescriptorLimit) {
  Child child{[&] {
    const rlimit few{64, 64};
    ::setrlimit(RLIMIT_NOFILE, &few);
    const Client client{server.uri("retry_for=200")};
    Lock held{client, "held", renewed_for(3s)};
    held.lock();
    std::atomic<bool> is_limit_named{false};
    std::deque<Lock> waiters;
    while (waiters.size() < 100) {
      redis_lock::async_lock(waiters.emplace_back(client, "busy"),
                             [&](const Error* error, std::unique_lock<Lock>) {
                               if (error && std::strstr(error->what(), "ulimit -n"))
                                 is_limit_named = true;
                             });
    }
    if (!eventually([&] { return is_limit_named.load(); })) return 1;
    if (!renews(client) || client.stats().renewals_failed > 0) return 2;
    return error_of_unlock(held) ? 3 : 0;
  }};
  EXPECT_EQ(end_of(child), exit_with(0));
}
#endif

TEST_F(ReservedConnection, TwoConnectionsServeHundredsOfHeldLocks) {
  const Client client{server.uri("command_timeout=5s")};
  allow_connections(2);
  std::deque<Lock> locks;
  const auto acquire_many = [&](const Options& options) {
    for (int i = 0; i < 200; ++i) {
      auto& lock = locks.emplace_back(client, std::to_string(locks.size()), options);
      ASSERT_TRUE(i % 2 == 0 ? acquire_by_callback(lock, soon) : lock.try_lock()) << i;
    }
  };
  acquire_many(leased_for(600s));
  EXPECT_EQ(redis.info("rejected_connections"), 0) << "while acquiring";

  // On a busy machine, renewals begin before the last lock is acquired. Two batches of them may
  // then use both connections, so that an acquisition tries to open a third.
  acquire_many(renewed_for(3s));
  redis.reset_stats();
  EXPECT_TRUE(renews(client, 200));
  EXPECT_EQ(client.stats().renewals_failed, 0U);
  EXPECT_EQ(redis.info("rejected_connections"), 0) << "while renewing";
  locks.clear();
  EXPECT_TRUE(eventually([&] { return client.stats().released == 400; }));
}

/// The formula of docs/connections.md: one connection for each operation in flight, and one for
/// each Client that holds or waits.
TEST_F(ReservedConnection, MakesTheDocumentedFormulaTrue) {
  constexpr int waiters = 3;
  allow_connections(1 + 2 * waiters);
  Lock holder{server.uri(), "job", renewed_for(2s)};
  holder.lock();
  SyncLog<int> order;
  std::vector<std::future<void>> turns;
  for (int i = 0; i < waiters; ++i) {
    turns.push_back(in_background([&, i] {
      Lock lock{server.uri(), "job"};
      const std::lock_guard guard{lock};
      order.add(i);
    }));
    EXPECT_TRUE(are_blocked(i + 1));
  }
  EXPECT_TRUE(eventually([&] { return redis.clients_with(" cmd=eval").size() >= 1U + waiters; }))
      << "the holder has renewed, and each waiter has probed";
  EXPECT_TRUE(are_connected(1 + 2 * waiters));
  EXPECT_EQ(redis.info("rejected_connections"), 0);
  holder.unlock();
  for (auto& turn : turns) turn.get();
  EXPECT_THAT(order.values(), ElementsAre(0, 1, 2));
}

/// A load balancer at its limit accepts new connections, and lets them wait.
TEST_F(ReservedConnection, OutlivesANewConnectionThatStaysSilent) {
  const FakeServer silent{FakeServer::silence()};
  Proxy balancer{server.endpoint()};
  const Client client{balancer.uri("command_timeout=1s&retry_for=0")};
  Lock held{client, "held", leased_for(60s)}, other{client, "other"};
  held.lock();
  balancer.lead_to(silent.endpoint());
  EXPECT_EQ(error_of([&] { return other.locked(); }), errc::timed_out);
  EXPECT_NO_THROW(held.extend());
}

/// TRYAGAIN is the reply to a script whose keys a slot migration has split between two servers.
TEST_F(ReservedConnection, OutlivesARefusalThatConcernsOneKey) {
  const FakeServer migrating{FakeServer::each_command([](const Command& command) {
    if (command[0] == "SET") return "+OK\r\n";
    if (command[0] == "PTTL") return ":60000\r\n";
    const bool is_moving = std::count(command.begin(), command.end(), "lock:moving") > 0;
    return is_moving ? "-TRYAGAIN Multiple keys request during rehashing of slot\r\n" : ":0\r\n";
  })};
  Proxy balancer{migrating.endpoint()};
  const Client client{balancer.uri("retry_for=0")};
  Lock moving{client, "moving", leased_for(60s)}, other{client, "other"};
  moving.lock();
  balancer.refuse_connections();
  EXPECT_THROW((void)other.locked(), Error) << "the only connection is now reserved";
  EXPECT_THROW(moving.extend(), Error);
  EXPECT_EQ(balancer.open(), 1U);
  const int seen = balancer.seen();
  EXPECT_THROW(moving.extend(), Error);
  EXPECT_GT(balancer.seen(), seen) << "the reserved connection is still in use";
}

/// The reserved connection leads to a server that refuses each probe, and all others to Redis.
TEST_F(ReservedConnection, CarriesTheNextProbeAfterSplitKeysHaveFailedOne) {
  std::atomic<int> probes{0};
  const FakeServer migrating{FakeServer::each_command([&](const Command& command) {
    if (command[0] == "SET") return "+OK\r\n";
    if (command[0] == "PTTL") return ":60000\r\n";
    if (std::count(command.begin(), command.end(), "lock:busy") == 0) return ":0\r\n";
    ++probes;
    return "-TRYAGAIN Multiple keys request during rehashing of slot\r\n";
  })};
  Proxy balancer{migrating.endpoint()};
  const Client client{balancer.uri("command_timeout=60s")};
  Lock held{client, "held", leased_for(60s)}, lock{client, "busy"};
  held.lock();
  balancer.lead_to(server.endpoint());
  auto waiter = in_background([&] { return lock.try_lock_for(100s); });
  EXPECT_TRUE(eventually([&] { return probes >= 2; }, 30s));
  EXPECT_EQ(balancer.open(), 2U) << "no probe was retried on a new connection";
  (void)Lock{server.uri(), "busy"}.reset();
  EXPECT_TRUE(waiter.get());
}

/// A new connection would get the same refusal, and at a limit there is no new connection.
TEST_F(ReservedConnection, OutlivesARefusalOfAllWrites) {
  Proxy balancer{server.endpoint()};
  const Client client{balancer.uri("retry_for=0&command_timeout=10s")};
  Lock held{client, "held", leased_for(60s)}, other{client, "other"};
  held.lock();
  balancer.refuse_connections();
  EXPECT_THROW((void)other.locked(), Error) << "the only connection is now reserved";
  redis.say("CONFIG SET min-replicas-to-write 1");
  EXPECT_THROW(held.extend(), Error);
  redis.say("CONFIG SET min-replicas-to-write 0");
  EXPECT_NO_THROW(held.extend());
}

TEST_F(ReservedConnection, IsKeptFromTheGrantOn) {
  for (const std::string limit : {"", "&max_idle=0"}) {
    for (const bool is_async : {false, true}) {
      SCOPED_TRACE(limit + (is_async ? " async" : " blocking"));
      Proxy balancer{server.endpoint()};
      Lock held{balancer.uri("retry_for=0&command_timeout=10s" + limit), unique_name(),
                leased_for(60s)};
      ASSERT_TRUE(is_async ? acquire_by_callback(held, soon) : held.try_lock());
      balancer.refuse_connections();
      redis.say("CONFIG SET min-replicas-to-write 1");
      EXPECT_THROW(held.guarded_set("result", "1"), Error);
      redis.say("CONFIG SET min-replicas-to-write 0");
      EXPECT_NO_THROW(held.extend());
    }
  }
}

TEST_F(ReservedConnection, IsKeptAfterAWaitAtMaxclients) {
  Lock lock{server.uri("retry_for=0&command_timeout=10s"), "busy", leased_for(60s)};
  allow_connections(1);
  auto wait = in_background([&] { return lock.try_lock_for(60s); });
  EXPECT_TRUE(eventually([&] { return redis.info("rejected_connections") > 0; }));
  redis.say("DEL lock:busy");
  redis.say("LPUSH lock-signal:busy 1");
  ASSERT_TRUE(wait.get());
  allow_connections(0);
  redis.say("CONFIG SET min-replicas-to-write 1");
  EXPECT_THROW(lock.guarded_set("result", "1"), Error);
  redis.say("CONFIG SET min-replicas-to-write 0");
  EXPECT_NO_THROW(lock.extend());
}

/// While the holder uses its only connection, another call opens one that the server never accepts.
/// That new connection must not become the reserved one.
TEST_F(ReservedConnection, IsTheOneThatTheHolderIsUsing) {
  const FakeServer silent{FakeServer::silence()};
  Proxy balancer{server.endpoint()};
  const Client client{balancer.uri("command_timeout=10s&retry_for=0")};
  Lock held{client, "held", leased_for(60s)}, other{client, "other"};
  held.lock();
  balancer.lead_to(silent.endpoint());
  balancer.hold("EVAL");
  auto write = in_background([&] { held.guarded_set("result", "1"); });
  EXPECT_TRUE(eventually([&] { return balancer.holds(); }));
  EXPECT_THROW((void)other.try_lock_for(10ms), Error);
  balancer.deliver_held();
  write.get();
  EXPECT_THROW((void)other.try_lock_for(10ms), Error) << "it must not get the holder's connection";
  // The release of that attempt uses the reserved connection, and nothing reports its return.
  std::this_thread::sleep_for(300ms);
  EXPECT_NO_THROW(held.extend());
  balancer.lead_to(server.endpoint());
  balancer.drop_connections();
}

/// The renewal is due after 1 s. It waits for half of the 1.9 s that are then left of the lease.
TEST_F(ReservedConnection, ThatIsStuckDelaysARenewalOnlyForPartOfTheLease) {
  Proxy network{server.endpoint()};
  const Client client{network.uri("command_timeout=60s&retry_for=0")};
  Lock held{client, "held", renewed_for(3s)}, other{client, "other"};
  // After so slow a reply, the reserved connection may be in use for 3 s before it is overdue.
  network.delay_replies(750ms);
  other.lock();
  network.delay_replies(0ms);
  other.unlock();
  held.lock();
  network.refuse_connections();
  EXPECT_THROW((void)other.locked(), Error) << "the only connection is now reserved";
  network.refuse_connections(false);
  network.hold("EVAL");
  auto write = in_background([&] { return error_of([&] { held.guarded_set("result", "1"); }); });
  EXPECT_TRUE(eventually([&] { return network.holds(); }));
  EXPECT_TRUE(eventually([&] { return client.stats().renewed > 0 || !held.owns_lock(); }));
  EXPECT_TRUE(held.owns_lock());
  network.deliver_held();
  EXPECT_FALSE(write.get());
}

TEST_F(ReservedConnection, IsNotTakenByAQuorumLock) {
  const RedisServer second, third;
  const Client client{server.uri()};
  Lock held{client, "held", leased_for(60s)};
  held.lock();
  allow_connections(1);
  QuorumLock quorum{{client, Client{second.uri()}, Client{third.uri()}}, "quorum"};
  quorum.lock();
  EXPECT_TRUE(eventually([&] { return redis.info("rejected_connections") > 0; }));
  EXPECT_FALSE(redis.exists("lock:quorum"));
}

TEST_F(ReservedConnection, IsNotTakenFromAHeldQuorumLock) {
  const RedisServer second, third;
  Redis{third.endpoint()}.say("SET lock:quorum somebody");  // so the first node is needed
  const Client client{server.uri("command_timeout=10s")};
  allow_connections(1);
  QuorumLock quorum{{client, Client{second.uri()}, Client{third.uri()}}, "quorum", leased_for(60s)};
  quorum.lock();
  Lock held{client, "held", leased_for(60s)};
  held.lock();
  EXPECT_NO_THROW(quorum.extend());
  EXPECT_NO_THROW(held.extend());
}

/// The stall is far shorter than command_timeout. It cuts off a short call, and a renewal.
TEST_F(ReservedConnection, OutlivesTimeoutsThatDeadlinesBringForward) {
  const Client client{server.uri("command_timeout=60s")};
  Lock lock{client, "busy"}, other{client, "other"}, held{client, "held", renewed_for(900ms)};
  auto waiter = in_background([&] { return lock.try_lock_for(100s); });
  EXPECT_TRUE(are_blocked(1));
  const auto blocked = redis.clients_with(" flags=b");
  held.lock();
  server.pause();
  EXPECT_EQ(error_of([&] { return other.try_lock_for(10ms); }), errc::timed_out);
  EXPECT_TRUE(eventually([&] { return client.stats().renewals_failed > 0; }));
  server.resume();
  EXPECT_TRUE(other.try_lock_for(soon));
  other.unlock();
  EXPECT_EQ(redis.clients_with(" flags=b"), blocked) << "the waiter has not reconnected";
  (void)Lock{server.uri(), "busy"}.reset();
  EXPECT_TRUE(waiter.get());
}

TEST_F(ReservedConnection, IsOpenedWhenAWaitBegins) {
  Lock lock{server.uri(), "busy"};
  auto waiter = in_background([&] { return lock.try_lock_for(60s); });
  EXPECT_TRUE(are_connected(2));
  EXPECT_THAT(redis.clients_with(" cmd=NULL"), Not(IsEmpty())) << "before the first probe";
  (void)Lock{server.uri(), "busy"}.reset();
  EXPECT_TRUE(waiter.get());
}

TEST_F(ReservedConnection, ThatCannotBeOpenedEndsNoWait) {
  allow_connections(1);
  Lock lock{server.uri("command_timeout=1s"), "busy"};
  auto waiter = in_background([&] { return lock.try_lock_for(60s); });
  EXPECT_TRUE(are_blocked(1));
  const auto blocked = redis.clients_with(" flags=b");
  // One refusal when the wait begins, and one for each probe. Six probes, 300 ms apart, take longer
  // than the timeout after which an unanswered probe would end the wait.
  EXPECT_TRUE(eventually([&] { return redis.info("rejected_connections") >= 7; }));
  EXPECT_EQ(redis.clients_with(" flags=b"), blocked) << "it has not reconnected";
  redis.say("DEL lock:busy");
  redis.say("LPUSH lock-signal:busy 1");
  EXPECT_TRUE(waiter.get());
}

TEST(RefusedAttempt, ReturnsItsConnectionToThePool) {
  const RedisServer server;
  Redis{server.endpoint()}.say("RPUSH lock:list element");
  const Proxy proxy{server.endpoint()};
  Lock lock{proxy.uri("command_timeout=10s"), "list"};
  for (int i = 0; i < 2; ++i) EXPECT_THROW(lock.lock(), Error);
  EXPECT_EQ(proxy.accepted(), 1);
}

}  // namespace
}  // namespace redis_lock_test
