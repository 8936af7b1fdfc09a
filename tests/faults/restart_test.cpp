// A server restarts without its data, while one caller holds a lock and others wait for it.

#include <future>
#include <stop_token>

#include <redis_lock/async.hpp>

#include "restart.hpp"
#include "role_fault.hpp"

namespace redis_lock_test {
namespace {

class ErasedHolder : public OnOwnServer {
 protected:
  /// Starts a waiter for a lock whose holder never unlocks.
  [[nodiscard]] std::future<bool> start_waiting(LockActor& waiter, milliseconds time = 1min) {
    servers.block();
    auto has_entered = waiter.start_try_for(time);
    EXPECT_TRUE(servers.are_waiting(1));
    return has_entered;
  }
  static void expect_entry(std::future<bool>& has_entered) {
    EXPECT_TRUE(has_entered.wait_for(soon) == std::future_status::ready && has_entered.get());
  }

  // With a shorter timeout, a stall would resend a release, which then reports success.
  const std::string uri = server.uri("retry_for=1m&command_timeout=1m");
};

TEST_F(ErasedHolder, KeepsAWaiterOfEachRoleOutUntilItUnlocks) {
  for (const auto& [holder_role, waiter_role] :
       {std::pair{Role::lock, Role::lock}, std::pair{Role::permit, Role::permit},
        std::pair{Role::writer, Role::reader}, std::pair{Role::reader, Role::writer}}) {
    SCOPED_TRACE(name_of(holder_role));
    HolderAndWaiter both{uri, redis, holder_role, waiter_role};
    server.restart();
    both.expect_waiter_to_wait();
    EXPECT_EQ(both.holder.release(), errc::lease_lost);
    both.expect_waiter_to_enter();
  }
}

TEST_F(ErasedHolder, WakesAWaiterAfterItHasLearntOfItsLoss) {
  HolderAndWaiter both{uri, redis, Role::lock, Role::lock, renewed_for(1h)};
  server.restart();
  EXPECT_TRUE(eventually([&] { return !both.holder.owns(); }));
  both.expect_waiter_to_wait();
  EXPECT_EQ(both.holder.release(), errc::lease_lost);
  both.expect_waiter_to_enter();
}

TEST_F(ErasedHolder, WakesAWaiterWithADeferredUnlock) {
  RecordedErrors errors;
  HolderAndWaiter both{uri, redis, Role::lock, Role::lock,
                       with(&Options::on_error, errors.on_error(), deferred(leased_for(1h)))};
  server.restart();
  both.expect_waiter_to_wait();
  EXPECT_FALSE((Lock{uri, "other"}.locked()));
  both.holder.unlock();
  both.expect_waiter_to_enter();
  EXPECT_TRUE(eventually([&] { return errors.count() == 1; }));
}

TEST_F(ErasedHolder, WakesAWaiterWithAReleaseThatHasFailedDuringTheOutage) {
  Lock holder{server.uri("retry_for=0"), name, leased_for(1h)};
  holder.lock();
  LockActor waiter{role, Client{uri}, name, leased_for(1h)};
  auto has_entered = waiter.start_try_for(1min);
  ASSERT_TRUE(servers.are_waiting(1));
  server.kill();
  std::error_code error;
  holder.unlock(error);
  EXPECT_EQ(error, errc::connection_failed);
  server.restart();
  expect_entry(has_entered);
}

TEST_F(ErasedHolder, SendsNoSignalWithinItsMinHold) {
  HolderAndWaiter both{uri, redis, Role::lock, Role::lock,
                       with(&Options::min_hold, 30min, leased_for(1h))};
  server.restart();
  both.expect_waiter_to_wait();
  EXPECT_EQ(both.holder.release(), errc::lease_lost);
  both.expect_waiter_to_wait();
  redis.command("LPUSH", servers.signal(), 1);
  both.expect_waiter_to_enter();
}

TEST_F(ErasedHolder, OnABorrowedConnectionWakesAWaiter) {
  const auto context = connect_hiredis(for_plain_client(server.endpoint()));
  Lock holder{context.get(), name, leased_for(1h)};
  holder.lock();
  LockActor waiter{role, Client{uri}, name, leased_for(1h)};
  auto has_entered = waiter.start_try_for(1min);
  ASSERT_TRUE(servers.are_waiting(1));
  server.restart();
  EXPECT_TRUE(servers.are_waiting(1));
  ASSERT_EQ(redisReconnect(context.get()), REDIS_OK);
  std::error_code error;
  holder.unlock(error);
  EXPECT_EQ(error, errc::lease_lost);
  expect_entry(has_entered);
}

// Otherwise a waiter that is paused during that wait would keep the lock for its full lease.
TEST_F(ErasedHolder, IsAwaitedWithAClaim) {
  Proxy proxy{server.endpoint()};
  LockActor waiter{role, Client{proxy.uri("retry_for=1m&command_timeout=1m")}, name,
                   leased_for(1h)};
  auto has_entered = start_waiting(waiter);
  const auto attempts = proxy.seen("SET");
  server.restart();
  ASSERT_TRUE(eventually([&] { return proxy.seen("SET") > attempts; })) << "the pause has ended";
  EXPECT_TRUE(servers.are_waiting(1));
  proxy.pause();
  redis.command("LPUSH", servers.signal(), 1);
  EXPECT_TRUE(eventually([&] { return redis.exists(key); }));
  EXPECT_THAT(milliseconds{redis.integer("PTTL", key)}, AllOf(Gt(0ms), Le(soon)));
  proxy.resume();
  expect_entry(has_entered);
  EXPECT_GT(milliseconds{redis.integer("PTTL", key)}, 50min);
}

TEST_F(ErasedHolder, IsAssumedIfInfoDoesNotMentionAnAof) {
  Proxy proxy{server.endpoint()};
  proxy.intercept([](const Command& command) -> Treatment {
    if (command != Command{"INFO", "persistence"}) return {};
    return {.own_reply = bulk("# Persistence\r\nloading:0\r\n")};
  });
  HolderAndWaiter both{proxy.uri("retry_for=1m&command_timeout=1m"), redis};
  server.restart();
  both.expect_waiter_to_wait();
  EXPECT_EQ(both.holder.release(), errc::lease_lost);
  both.expect_waiter_to_enter();
}

TEST_F(ErasedHolder, SendsNoSignalIfAnotherHasTheLock) {
  Lock holder{uri, name, leased_for(1h)};  // so that it gets no stand-in
  holder.lock();
  server.restart();
  ASSERT_EQ(error_of([&] { holder.extend(); }), errc::lease_lost);
  servers.block();
  redis.reset_stats();
  holder.unlock();
  ASSERT_TRUE(eventually([&] { return redis.calls_of("pttl") > 0; }));
  EXPECT_EQ(redis.calls_of("lpush"), 0);
}

TEST_F(ErasedHolder, OfAPermitWakesOneWaiterWhileAnotherHasAPermit) {
  Semaphore holder{uri, name, 4, leased_for(1h)};
  holder.lock();
  server.restart();
  Semaphore other{uri, name, 4, leased_for(1h)};
  other.lock();
  std::error_code error;
  holder.unlock(error);
  EXPECT_EQ(redis.integer("LLEN", PermitKeys{name}.signal), 1);
}

TEST_F(ErasedHolder, IsNotAssumedByAWaiterThatReconnectsLongAfterTheRelease) {
  Proxy detour{server.endpoint()};
  Lock holder{uri, name, with(&Options::signal_expire, 50ms, leased_for(1h))};
  holder.lock();
  LockActor waiter{role, Client{detour.uri("retry_for=1m")}, name, leased_for(1h)};
  auto has_entered = waiter.start_try_for(1min);
  ASSERT_TRUE(servers.are_waiting(1));
  redis.say("SAVE");
  detour.refuse_connections(true);
  server.restart();
  release(holder);
  std::this_thread::sleep_for(300ms);
  detour.refuse_connections(false);
  expect_entry(has_entered);

  EXPECT_FALSE(waiter.release());
  holder.lock();
  holder.unlock();
  EXPECT_LE(redis.integer("PTTL", servers.signal()), 50) << "it was requested after the restart";
}

TEST_F(ErasedHolder, IsNotAssumedByAWriterWhoseGateHasExpiredDuringTheOutage) {
  const auto gate = SharedKeys{name}.gate;
  for (const bool expires_before_release : {true, false}) {
    Proxy detour{server.endpoint()};
    LockActor reader{Role::reader, Client{uri}, name, leased_for(1h)};
    LockActor writer{Role::writer, Client{detour.uri("retry_for=1m")}, name, leased_for(1h)};
    reader.acquire();
    auto has_entered = writer.start_try_for(1min);
    ASSERT_TRUE(servers.are_waiting(1));
    detour.pause();
    redis.command("SET", gate, "a waiting writer");
    redis.command("DEL", SharedKeys{name}.signal);
    redis.say("SAVE");
    detour.refuse_connections(true);
    detour.drop_connections();
    detour.resume();
    server.restart();
    if (expires_before_release) redis.command("DEL", gate);
    EXPECT_FALSE(reader.release());
    redis.command("DEL", gate);
    detour.refuse_connections(false);
    expect_entry(has_entered);
  }
}

TEST_F(ErasedHolder, IsNotAssumedByAWaiterThatHasBeenGrantedTheLock) {
  Proxy proxy{server.endpoint()};
  LockActor waiter{role, Client{proxy.uri("retry_for=1m&command_timeout=1m")}, name,
                   leased_for(1h)};
  auto has_entered = start_waiting(waiter);
  proxy.hold("EVALSHA");  // the extension of the claim
  servers.unblock();
  ASSERT_TRUE(eventually([&] { return proxy.holds() && redis.exists(key); }));
  server.restart();
  proxy.drop_connections();
  expect_entry(has_entered);
}

TEST_F(ErasedHolder, KeepsAnAsynchronousWaiterOut) {
  servers.block();
  Lock lock{uri, name, leased_for(1h)};
  std::promise<bool> result;
  redis_lock::async_lock(lock, [&](const Error* error, const std::unique_lock<Lock>& /*guard*/) {
    result.set_value(error == nullptr);
  });
  auto has_entered = result.get_future();
  ASSERT_TRUE(servers.are_waiting(1));
  server.restart();
  EXPECT_TRUE(servers.are_waiting(1));
  EXPECT_EQ(has_entered.wait_for(300ms), std::future_status::timeout);
  redis.command("LPUSH", servers.signal(), 1);
  expect_entry(has_entered);
}

TEST_F(ErasedHolder, IsNotExposedByAWaiterThatIsCancelled) {
  HolderAndWaiter both{uri, redis};
  const std::stop_source stop;
  LockActor other{role, Client{uri}, name, leased_for(1h)};
  auto has_entered = other.start_acquire(stop.get_token());
  ASSERT_TRUE(servers.are_waiting(2));
  server.restart();
  EXPECT_TRUE(servers.are_waiting(2));
  stop.request_stop();
  EXPECT_FALSE(has_entered.get());
  both.expect_waiter_to_wait();
  (void)both.holder.release();
  both.expect_waiter_to_enter();
}

TEST_F(ErasedHolder, IsNotExposedByAWaiterThatGivesUpDuringTheOutage) {
  HolderAndWaiter both{uri, redis};
  const Client hasty{server.uri("retry_for=0")};
  LockActor other{role, hasty, name, leased_for(1h)};
  auto has_entered = other.start_acquire();
  ASSERT_TRUE(servers.are_waiting(2));
  server.kill();
  EXPECT_THROW((void)has_entered.get(), Error);
  server.restart();
  EXPECT_TRUE(eventually([&] { return redis.calls_of("set") > 0; }))
      << "the abandoned id's release";
  both.expect_waiter_to_wait();
  (void)both.holder.release();
  both.expect_waiter_to_enter();
}

TEST_F(ErasedHolder, DelaysAWaiterForOneLeaseIfItHasCrashed) {
  LockActor waiter{role, Client{uri}, name, leased_for(2s)};
  auto has_entered = start_waiting(waiter);
  const auto crashed_at = steady_clock::now();
  server.restart();
  expect_entry(has_entered);
  EXPECT_GE(steady_clock::now() - crashed_at, 2s - clock_error);
}

TEST_F(ErasedHolder, LetsATimedWaitMakeItsLastAttempt) {
  expect_grant_at_deadline(3s, [&] {
    LockActor waiter{role, Client{uri}, name, leased_for(1h)};
    auto has_entered = start_waiting(waiter, 3s);
    server.restart();
    EXPECT_EQ(has_entered.wait_for(soon), std::future_status::ready);
    return has_entered.get();
  });
}

TEST_F(ErasedHolder, IsNotAssumedWithAllowEviction) {
  LockActor waiter{role, Client{server.uri("retry_for=1m&allow_eviction=true")}, name, {}};
  auto has_entered = start_waiting(waiter);
  server.restart();
  expect_entry(has_entered);
}

}  // namespace
}  // namespace redis_lock_test
