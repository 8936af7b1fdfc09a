// One reset of a Lock frees at most one acquisition, whichever of its commands is lost or late.

#include "lost_reply.hpp"

namespace redis_lock_test {
namespace {

class ResetOfALock : public BehindLossyProxy {
 protected:
  /// Resets the lock with `reset` while a crashed holder has it, and a waiter with the same
  /// Options::id is queued. The retry follows when that waiter has the lock.
  template <class Reset>
  void expect_waiter_to_keep_the_lock(const Reset& reset) {
    redis.command("SET", key, crashed_id);
    LockActor waiter{role, direct_client, name, with(&Options::id, "worker", leased_for(60s))};
    auto wait = waiter.start_try_for(patience);
    ASSERT_TRUE(servers.are_waiting(1));
    EXPECT_FALSE(result_of_retry("EVALSHA", reset, [&] { EXPECT_TRUE(wait.get()); }));
    expect_releases(waiter);
  }

  /// Starts a reset, and returns when it has read the key, and the proxy holds its first script.
  [[nodiscard]] std::future<bool> reset_until_first_script() {
    proxy.hold("EVALSHA");
    auto result = in_background([this] { return lock.reset(); });
    EXPECT_TRUE(eventually([this] { return proxy.holds(); }));
    return result;
  }

  const std::string crashed_id = "worker\x1f" + std::string(32, 'a');
  Lock lock{patient_client, name};
};

TEST_F(ResetOfALock, SparesTheWaiterThatItHasWoken) {
  expect_waiter_to_keep_the_lock([this] { return lock.reset(); });
}

TEST_F(ResetOfALock, SparesAWaiterWithTheNameOfTheHolder) {
  expect_waiter_to_keep_the_lock([this] { return lock.reset("worker"); });
}

TEST_F(ResetOfALock, SparesAnotherHolderThanTheNamedOne) {
  redis.command("SET", key, crashed_id);
  EXPECT_FALSE(lock.reset("work"));
  EXPECT_EQ(redis.string("GET", key), crashed_id);
}

TEST_F(ResetOfALock, FreesTheHolderAfterALostRequest) {
  for (const std::string holder : {"", "worker", crashed_id.c_str()}) {
    redis.command("SET", key, crashed_id);
    proxy.inject("EVALSHA", Fault::lose_request);
    EXPECT_TRUE(holder.empty() ? lock.reset() : lock.reset(holder)) << holder;
    EXPECT_EQ(proxy.faults_left(), 0U);
    EXPECT_FALSE(redis.exists(key));
  }
}

TEST_F(ResetOfALock, FreesThePlaceholderOfTheHolderAfterALostRequest) {
  Lock holder{direct_client, name, with(&Options::min_hold, 60s, leased_for(60s))};
  holder.lock();
  const auto reset = [this] { return lock.reset(); };
  const auto unlock = [&] { holder.unlock(); };
  EXPECT_TRUE(result_of_retry("EVALSHA", reset, unlock, Fault::lose_request));
  EXPECT_FALSE(redis.exists(key));
}

TEST_F(ResetOfALock, SignalsAFreeLockAfterALostRequest) {
  proxy.inject("EVALSHA", Fault::lose_request);
  Lock lasting{patient_client, name, with(&Options::signal_expire, 60s)};
  EXPECT_FALSE(lasting.reset());
  EXPECT_EQ(redis.integer("LLEN", servers.signal()), 1);
}

TEST_F(ResetOfALock, FreesAHolderThatHasTakenOverSinceTheRead) {
  redis.command("SET", key, "first");
  auto result = reset_until_first_script();
  redis.command("SET", key, "second");
  proxy.deliver_held();
  EXPECT_TRUE(result.get());
  EXPECT_FALSE(redis.exists(key));
}

TEST_F(ResetOfALock, DoesNotRepeatTheScriptThatFreesAnyHolder) {
  redis.command("SET", key, "first");
  auto result = reset_until_first_script();
  redis.command("SET", key, "second");
  proxy.inject("EVALSHA", Fault::lose_reply);
  proxy.refuse_connections();
  proxy.deliver_held();
  EXPECT_TRUE(eventually([this] { return !redis.exists(key); }));
  redis.command("SET", key, "third");
  proxy.refuse_connections(false);
  EXPECT_FALSE(result.get());
  EXPECT_EQ(redis.string("GET", key), "third");
}

TEST_F(ResetOfALock, FreesNothingWhileTheScriptThatFreesAnyHolderCanStillRun) {
  redis.command("SET", key, "first");
  auto result = reset_until_first_script();
  redis.command("SET", key, "first\x1fkept");
  proxy.inject("EVALSHA", Fault::lose_request);
  proxy.deliver_held();
  EXPECT_FALSE(result.get());
  EXPECT_TRUE(redis.exists(key)) << "the lost script would free the next holder too";
}

TEST_F(ResetOfALock, NeedsNoFurtherRightAfterALostReply) {
  redis.say("ACL SETUSER cleaner on >secret ~* +get +eval +evalsha +del +lpush +pexpire");
  redis.command("SET", key, crashed_id);
  proxy.inject("EVALSHA", Fault::lose_reply);
  auto endpoint = proxy.endpoint();
  endpoint.username = "cleaner";
  endpoint.password = "secret";
  endpoint.command_timeout = endpoint.retry_for = 20s;
  EXPECT_FALSE(Lock(endpoint, name).reset());
  EXPECT_FALSE(redis.exists(key));
}

TEST_F(ResetOfALock, StartsAgainAfterTheRefusalOfAFormerMaster) {
  const RedisServer successor;
  Redis at_successor{successor.endpoint()};
  at_successor.command("SET", key, crashed_id);
  redis.command("REPLICAOF", "127.0.0.1", 0);
  proxy.lead_to(successor.endpoint());
  EXPECT_TRUE(lock.reset());
  EXPECT_FALSE(at_successor.exists(key));
}

TEST_F(ResetOfALock, SparesTheNextHolderIfItsFirstCopyRunsLate) {
  redis.command("SET", key, crashed_id);
  proxy.hold("EVALSHA");
  EXPECT_TRUE(Lock(proxy.uri("retry_for=20s"), name).reset());
  redis.command("SET", key, "next");
  const auto scripts = redis.calls_of("evalsha");
  proxy.deliver_held();
  EXPECT_TRUE(eventually([&] { return redis.calls_of("evalsha") > scripts; }));
  EXPECT_EQ(redis.string("GET", key), "next");
}

}  // namespace
}  // namespace redis_lock_test
