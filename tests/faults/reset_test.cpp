// One reset frees only those who held the lock before it, whichever of its commands is lost or
// late.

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

TEST_F(ResetOfALock, SparesAHolderThatHasTakenOverSinceTheRead) {
  redis.command("SET", key, "first");
  auto result = reset_until_first_script();
  redis.command("SET", key, "second");
  proxy.deliver_held();
  EXPECT_FALSE(result.get());
  EXPECT_EQ(redis.string("GET", key), "second");
}

TEST_F(ResetOfALock, SparesTheNextHolderOfALockThatWasFree) {
  auto result = reset_until_first_script();
  redis.command("SET", key, "next");
  proxy.deliver_held();
  EXPECT_FALSE(result.get());
  EXPECT_EQ(redis.string("GET", key), "next");
}

TEST_F(ResetOfALock, OverABorrowedConnectionSparesTheNextHolder) {
  redis.command("SET", key, "first");
  const auto context = connect_to_lend(proxy.endpoint());
  Lock borrowed{context.get(), name, leased_for(60s)};
  proxy.hold("EVALSHA");
  auto result = in_background([&] { return borrowed.reset(); });
  ASSERT_TRUE(eventually([this] { return proxy.holds(); }));
  redis.command("SET", key, "next");
  proxy.deliver_held();
  EXPECT_FALSE(result.get());
  EXPECT_EQ(redis.string("GET", key), "next");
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

class ResetOfASharedLock : public BehindLossyProxy {
 protected:
  /// Calls `reset` while a writer waits for a crashed reader. The retry follows when that writer
  /// has the lock, under the id that the reset has read in the writer gate.
  template <class Reset>
  void expect_writer_to_keep_the_lock(const Reset& reset) {
    redis.command("ZADD", "shared-lock-readers:" + name, "9e15", "worker");
    LockActor writer{Role::writer, direct_client, name,
                     with(&Options::id, "worker", leased_for(60s))};
    auto wait = writer.start_try_for(patience);
    ASSERT_TRUE(eventually([this] { return redis.exists("shared-lock:" + name); }));
    (void)result_of_retry("EVALSHA", reset, [&] { EXPECT_TRUE(wait.get()); });
    EXPECT_FALSE(writer.release());
  }

  SharedLock lock{patient_client, name};
};

TEST_F(ResetOfASharedLock, SparesTheWriterThatWasWaitingForTheReaders) {
  expect_writer_to_keep_the_lock([this] { return lock.reset(); });
  expect_writer_to_keep_the_lock([this] { return lock.reset("worker"); });
  expect_writer_to_keep_the_lock([this] { return redis_lock::reset_all(patient_client); });
}

TEST_F(ResetOfASharedLock, SparesAWokenReaderWithTheNameOfTheWriter) {
  redis.command("SET", "shared-lock:" + name, "worker");
  LockActor reader{Role::reader, direct_client, name,
                   with(&Options::id, "worker", leased_for(60s))};
  auto wait = reader.start_try_for(patience);
  ASSERT_TRUE(servers.are_waiting(1));
  const auto reset = [this] { return lock.reset("worker"); };
  (void)result_of_retry("EVALSHA", reset, [&] { EXPECT_TRUE(wait.get()); });
  EXPECT_FALSE(reader.release());
}

class ResetOfAll : public BehindLossyProxy {
 protected:
  static constexpr std::size_t many = 5000;

  /// Sets the keys of `many` locks, for which a scan needs several pages.
  void hold_many_locks() {
    redis.command("EVAL", "for i = 1, ARGV[1] do redis.call('SET', 'lock:' .. i, 'id') end", 0,
                  std::to_string(many));
  }
  [[nodiscard]] std::size_t reset_all() const { return redis_lock::reset_all(patient_client); }
};

TEST_F(ResetOfAll, FreesNothingUntilItHasReadAllHoldersAndWorksInBatches) {
  hold_many_locks();
  proxy.forget_commands();
  const auto round_trips = proxy.round_trips();
  EXPECT_EQ(reset_all(), many);
  EXPECT_LT(proxy.round_trips() - round_trips, 100);
  const auto commands = proxy.commands();
  const auto is_script = [](const Command& command) { return command.front() == "EVALSHA"; };
  EXPECT_TRUE(std::all_of(std::find_if(commands.begin(), commands.end(), is_script), commands.end(),
                          is_script));
}

TEST_F(ResetOfAll, CountsOnlyTheLocksThatItHasFreed) {
  for (const auto* each : {"lock:crashed", "lock:released", "lock:passed on"})
    redis.command("SET", each, "id");
  proxy.hold("EVALSHA");
  auto count = in_background([this] { return reset_all(); });
  ASSERT_TRUE(eventually([this] { return proxy.holds(); }));
  redis.command("DEL", "lock:released");
  redis.command("SET", "lock:passed on", "next");
  proxy.deliver_held();
  EXPECT_EQ(count.get(), 1U);
  EXPECT_EQ(redis.string("GET", "lock:passed on"), "next");
}

TEST_F(ResetOfAll, DoesNotListTheHoldersOfAFormerMaster) {
  const RedisServer successor;
  Redis at_successor{successor.endpoint()};
  redis.command("SET", key, "earlier");
  at_successor.command("SET", key, "crashed");
  redis.command("REPLICAOF", "127.0.0.1", 0);
  proxy.lead_to(successor.endpoint());
  EXPECT_EQ(reset_all(), 1U);
  EXPECT_FALSE(at_successor.exists(key));
}

TEST_F(ResetOfAll, StartsItsScanAgainOnANewConnection) {
  hold_many_locks();
  proxy.forget_commands();
  proxy.inject("SCAN", Fault::lose_reply, 1, 2);
  EXPECT_EQ(reset_all(), many);
  std::vector<std::string> cursors;
  for (const auto& command : proxy.commands()) {
    if (command.front() == "SCAN") cursors.push_back(command.at(1));
  }
  EXPECT_EQ(cursors.at(3), "0") << "the new connection may lead to another server process";
}

TEST_F(ResetOfAll, FreesWhatItHasFoundBeforeItsScanFails) {
  hold_many_locks();
  proxy.inject("SCAN", Fault::lose_reply, 2, 1);
  EXPECT_EQ(error_of([this] { return redis_lock::reset_all(hasty_client); }),
            errc::connection_failed);
  EXPECT_LT(redis_lock::held_locks(direct_client).size(), many);
}

}  // namespace
}  // namespace redis_lock_test
