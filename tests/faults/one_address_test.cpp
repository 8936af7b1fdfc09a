// One address leads to another server from some moment on, as with HAProxy, a Kubernetes Service
// or managed Redis. Connections that are open stay with the old server.

#include "faults.hpp"

namespace redis_lock_test {
namespace {

class OneAddress : public ::testing::Test {
 protected:
  /// Leaves at least `count` idle connections in `client`.
  void open_connections(const Client& client, int count) {
    old.say("SET lock:earlier somebody");
    std::thread opener{[&] {
      EXPECT_TRUE(eventually([&] { return old.info("blocked_clients") == count; }));
      old.say("DEL lock:earlier");
      old.say("LPUSH lock-signal:earlier 1");
    }};
    in_threads(count, [&](int) {
      Lock lock{client, "earlier"};
      const std::lock_guard guard{lock};
    });
    opener.join();
  }

  /// Moves the address, and makes the old primary a replica that keeps its stale data.
  void fail_over() {
    address.lead_to(next_server.endpoint());
    old.command("REPLICAOF", silent_primary.endpoint().host, silent_primary.endpoint().port);
  }

  const FakeServer silent_primary{FakeServer::silence()};
  RedisServer old_server, next_server;
  Redis old{old_server.endpoint()}, next{next_server.endpoint()};
  Proxy address{old_server.endpoint()};
};

/// The parameter is what the old primary has under the lock's key: nothing, or an earlier holder.
class DemotedPrimary : public OneAddress, public ::testing::WithParamInterface<bool> {
 protected:
  /// Acquires `lock`, and fails over. Only the new primary knows the holder, and the Client's only
  /// connection leads to the old one, which has never replied READONLY to it.
  void hold_across_failover(Lock& lock) {
    lock.lock();
    next.command("SET", "lock:job", lock.id(), "PX", 60'000);
    old.say(GetParam() ? "SET lock:job earlier" : "DEL lock:job");
    fail_over();
  }
};
INSTANTIATE_TEST_SUITE_P(, DemotedPrimary, ::testing::Bool());

TEST_P(DemotedPrimary, DoesNotKeepALockFromBeingReleased) {
  for (const auto& options : {leased_for(60s), deferred(), with(&Options::min_hold, 10s)}) {
    address.lead_to(old_server.endpoint());
    old.say("REPLICAOF NO ONE");
    old.say("FLUSHALL");
    const Client client{address.uri()};
    Lock lock{client, "job", options};
    hold_across_failover(lock);
    lock.unlock();
    EXPECT_TRUE(eventually([&] { return client.stats().released + client.stats().lost == 1; }));
    EXPECT_EQ(client.stats().lost, 0U);
    EXPECT_NE(next.string("GET", "lock:job"), lock.id());
  }
}

TEST_P(DemotedPrimary, CausesNoFalseLossInARenewal) {
  const Client client{address.uri()};
  Lock lock{client, "job", renewed_for(3s)};
  hold_across_failover(lock);
  const auto first_end = lock.expires_at();
  EXPECT_TRUE(
      eventually([&] { return lock.expires_at() > first_end + 500ms || !lock.owns_lock(); }));
  EXPECT_TRUE(lock.owns_lock());
  EXPECT_GT(next.calls_of("pttl"), 0);  // the renewal has found its id there, with a longer lease
}

TEST_P(DemotedPrimary, CausesNoFalseLossInAGuardedWrite) {
  Lock lock{address.uri(), "job"};
  hold_across_failover(lock);
  lock.guarded_eval("return redis.call('INCR', KEYS[1])", {"lock:count"}, {});
  EXPECT_EQ(next.string("GET", "lock:count"), "1");
}

TEST_P(DemotedPrimary, IsDistinguishedFromAPrimaryThatIsOutOfMemory) {
  Lock lock{address.uri(), "job", leased_for(60s)};
  lock.lock();
  old.say(GetParam() ? "SET lock:job later" : "DEL lock:job");
  old.say("CONFIG SET maxmemory 1");
  std::error_code error;
  lock.unlock(error);
  EXPECT_EQ(error, errc::lease_lost);
  EXPECT_EQ(old.string("GET", "lock:job").value_or("none"), GetParam() ? "later" : "none");
}

#ifndef _WIN32  // the tests write into the server's folder
/// The old primary replies MISCONF to writes, even as a replica.
class UnsavingPrimary : public OneAddress {
 protected:
  void fail_a_snapshot() {
    const auto folder = old.command("CONFIG", "GET", "dir").elements.at(1).text;
    std::filesystem::create_directories(folder + "/dump.rdb/in the way");
    old.command("CONFIG", "SET", "save", "3600 1");
    old.command("BGSAVE");
    ASSERT_TRUE(eventually([&] { return old.try_command("SET", "any", "1").is_error(); }));
  }
  /// Acquires `lock`, and moves the address. The old primary is left a master, because Redis 7
  /// prefers READONLY inside a script. Its replies are then those of a Valkey replica.
  void hold_across_switch(Lock& lock) {
    lock.lock();
    next.command("SET", "lock:job", lock.id(), "PX", 60'000);
    fail_a_snapshot();
    address.lead_to(next_server.endpoint());
  }
  void expect_misconf() {
    EXPECT_THAT(message_of<Error>([&] { Lock{client, "other"}.lock(); }), HasSubstr("MISCONF"));
  }

  const Client client{address.uri()};
};

TEST_F(UnsavingPrimary, IsLeftAfterAFailover) {
  open_connections(client, 3);
  fail_a_snapshot();
  expect_misconf();
  fail_over();
  EXPECT_TRUE((Lock{client, "job"}.try_lock()));
  EXPECT_TRUE(eventually([&] { return old.info("connected_clients") == 1; }));
}

TEST_F(UnsavingPrimary, IsLeftByARenewal) {
  Lock lock{client, "job", renewed_for(3s)};
  hold_across_switch(lock);
  EXPECT_TRUE(eventually([&] { return next.calls_of("pttl") > 0; }));
  EXPECT_TRUE(eventually([&] { return old.info("connected_clients") == 1; }));
  EXPECT_TRUE(lock.owns_lock());
}

TEST_F(UnsavingPrimary, IsLeftByARelease) {
  Lock lock{client, "job", leased_for(60s)};
  hold_across_switch(lock);
  std::error_code error;
  lock.unlock(error);
  EXPECT_FALSE(error);
  EXPECT_FALSE(next.string("GET", "lock:job"));
}

TEST_F(UnsavingPrimary, IsLeftByADeferredRelease) {
  Lock other{client, "other", leased_for(60s)};  // makes the Client reserve its connection
  other.lock();
  Lock lock{client, "job", deferred()};
  hold_across_switch(lock);
  lock.unlock();
  EXPECT_TRUE(eventually([&] { return client.stats().released == 1; }));
  EXPECT_FALSE(next.string("GET", "lock:job"));
  EXPECT_TRUE(eventually([&] { return old.info("connected_clients") == 1; }));
}

TEST_F(UnsavingPrimary, IsLeftByAGuardedWrite) {
  Lock lock{client, "job", leased_for(60s)};
  hold_across_switch(lock);
  lock.guarded_eval("return redis.call('INCR', KEYS[1])", {"lock:count"}, {});
  EXPECT_EQ(next.string("GET", "lock:count"), "1");
}

TEST_F(UnsavingPrimary, DoesNotMakeThePoolGrow) {
  fail_a_snapshot();
  for (int i = 0; i < 5; ++i) expect_misconf();
  EXPECT_TRUE(eventually([&] { return old.info("connected_clients") == 2; }));
}

TEST_F(UnsavingPrimary, DoesNotCostAConnectionForEachCall) {
  fail_a_snapshot();
  const auto before = old.info("total_connections_received");
  const auto began = steady_clock::now();
  for (int i = 0; i < 500; ++i) expect_misconf();
  EXPECT_LE(old.info("total_connections_received") - before,
            35 + (steady_clock::now() - began) / 100ms);

  fail_over();
  std::this_thread::sleep_for(100ms);
  EXPECT_TRUE((Lock{client, "job"}.try_lock()));
}

TEST_F(UnsavingPrimary, DoesNotHideTheHolderFromAReset) {
  Lock lock{client, "job"};
  EXPECT_FALSE(lock.locked());
  next.say("SET lock:job crashed");
  fail_a_snapshot();
  address.lead_to(next_server.endpoint());
  EXPECT_TRUE(lock.reset());
  EXPECT_FALSE(next.exists("lock:job"));
}

TEST_F(UnsavingPrimary, IsStillNamedIfItRefusesNewLogins) {
  old.say("ACL SETUSER retired on >secret ~* +@all");
  auto endpoint = old_server.endpoint();
  endpoint.username = "retired";
  endpoint.password = "secret";
  Lock lock{endpoint, "job"};
  EXPECT_FALSE(lock.locked());
  fail_a_snapshot();
  old.say("ACL SETUSER retired off");
  EXPECT_THAT(message_of<Error>([&] { lock.lock(); }), HasSubstr("MISCONF"));
}

TEST_F(UnsavingPrimary, IsStillNamedAtItsConnectionLimit) {
  const Client direct{old_server.uri("retry_for=0")};
  Lock lock{direct, "job"};
  EXPECT_FALSE(lock.locked());
  fail_a_snapshot();
  old.say("CONFIG SET maxclients 1");
  for (int i = 0; i < 3; ++i)
    EXPECT_THAT(message_of<Error>([&] { lock.lock(); }), HasSubstr("MISCONF"));
}
#endif

TEST_F(OneAddress, OneReadonlyRetiresTheIdleConnections) {
  const Client client{address.uri()};
  open_connections(client, 5);
  fail_over();
  EXPECT_TRUE((Lock{client, "job"}.try_lock()));
  EXPECT_TRUE(eventually([&] { return old.info("connected_clients") == 1; }));
}

TEST_F(OneAddress, OneTimeoutRetiresTheIdleConnections) {
  const Client client{address.uri()};
  open_connections(client, 5);
  address.silence_connections();
  Lock lock{client, "job"};
  EXPECT_EQ(error_of([&] { return lock.try_lock_for(10ms); }), errc::timed_out);
  EXPECT_TRUE(lock.try_lock_for(10ms));
}

TEST_F(OneAddress, ProbesAtTheNewPrimaryVouchForNoWaitAtTheOldOne) {
  old.say("SET lock:job somebody PX 600000");
  next.say("SET lock:job somebody PX 600000");
  const Client client{address.uri("command_timeout=10s")};
  Lock held{client, "held", leased_for(60s)}, lock{client, "job"};
  held.lock();
  next.command("SET", "lock:held", held.id(), "PX", 60'000);
  auto waiter = in_background([&] { return lock.try_lock_for(60s); });
  EXPECT_TRUE(eventually([&] { return old.info("blocked_clients") == 1; }));

  address.lead_to(next_server.endpoint());
  old.say("CONFIG SET min-replicas-to-write 1");
  held.extend();  // gets NOREPLICAS on the reserved connection, which is then replaced
  EXPECT_TRUE(eventually([&] { return next.info("blocked_clients") == 1; }, 5s));
  (void)Lock{next_server.uri(), "job"}.reset();
  old_server.pause();
  EXPECT_TRUE(waiter.get());
  old_server.resume();
}

TEST_F(OneAddress, AWaiterFollowsARenewalThatOnlyTheNewPrimaryAccepts) {
  old.say("SET lock:job somebody PX 600000");
  next.say("SET lock:job somebody PX 600000");
  const Client client{address.uri("command_timeout=10s")};
  Lock held{client, "held", renewed_for(6s)}, lock{client, "job"};
  held.lock();
  next.command("SET", "lock:held", held.id(), "PX", 60'000);
  auto waiter = in_background([&] { return lock.try_lock_for(30s); });
  EXPECT_TRUE(eventually([&] { return old.info("blocked_clients") == 1; }));

  address.lead_to(next_server.endpoint());
  old.say("CONFIG SET min-replicas-to-write 1");
  EXPECT_TRUE(eventually([&] { return next.info("blocked_clients") == 1; }));
  (void)Lock{next_server.uri(), "job"}.reset();
  EXPECT_TRUE(waiter.get());
}

TEST_F(OneAddress, AWaiterLeavesAPrimaryThatHangs) {
  old.say("SET lock:job somebody PX 600000");
  next.say("SET lock:job somebody PX 600000");
  Lock lock{address.uri("command_timeout=500"), "job"};
  auto waiter = in_background([&] { return lock.try_lock_for(60s); });
  EXPECT_TRUE(eventually([&] { return old.info("blocked_clients") == 1 && address.open() == 2; }));

  // The reserved connection is closed, so the probe is answered in time by the new primary.
  address.lead_to(next_server.endpoint());
  for (const auto& id : old.clients_with(" cmd=NULL")) old.command("CLIENT", "KILL", "ID", id);
  old_server.pause();
  EXPECT_TRUE(eventually([&] { return next.info("blocked_clients") == 1; }, soon));
  (void)Lock{next_server.uri(), "job"}.reset();
  EXPECT_TRUE(waiter.get());
  old_server.resume();
}

}  // namespace
}  // namespace redis_lock_test
