// The queue of a lock. Waiters are served in order of arrival, however long they wait, and a waiter
// that has left delays nobody.

#include <mutex>
#include <thread>

#include <redis_lock/detail/protocol/probe.hpp>

#include "integration/async.hpp"
#include "role_fault.hpp"

namespace redis_lock_test {
namespace {

class RoleFairness : public OnEachRole {
 protected:
  /// Starts a process that waits for the name, and ends as soon as it has it.
  [[nodiscard]] Child start_waiter() const {
    return Child{[this] {
      LockActor user{role, servers.clients(), name, leased_for(600s)};
      user.acquire();
      return 0;
    }};
  }
};
INSTANTIATE_TEST_SUITE_P(, RoleFairness, Values(Role::lock, Role::writer, Role::permit), by_role);

TEST_P(RoleFairness, QueueKeepsItsOrderHoweverLongItIs) {
  constexpr int callers = 7;
  servers.block();
  std::mutex mutex;
  std::vector<int> order;
  std::vector<std::thread> threads;
  for (int i = 0; i < callers; ++i) {
    threads.emplace_back([&, i] {
      // Each has its own lease and its own Client, and some have a deadline.
      LockActor user{role, servers.clients(), name, renewed_for(i % 2 == 0 ? 5s : 30s)};
      i % 3 == 0 ? (void)user.try_for(60s) : user.acquire();
      {
        const std::lock_guard guard{mutex};
        order.push_back(i);
      }
      std::this_thread::sleep_for(600ms);  // so that the last one waits for more than 3 s
      EXPECT_FALSE(user.release());
    });
    EXPECT_TRUE(servers.are_waiting(i + 1));
  }
  servers.unblock();
  for (auto& thread : threads) thread.join();
  EXPECT_THAT(order, ElementsAre(0, 1, 2, 3, 4, 5, 6));
}

/// Each new waiter sees a lease that expires later than the previous one, while the first waiter
/// relies on a probe at the earlier expiry.
TEST_P(RoleFairness, WaitIsMonitoredWhileOthersOfItsClientJoin) {
  const auto clients = servers.clients();
  LockActor holder{role, servers.clients(), name, renewed_for(1200ms)};
  holder.acquire();
  LockActor first{role, clients, name, leased_for(600s)},
      other{role, clients, name, leased_for(600s)};
  auto waiter = first.start_try_for(patience);
  ASSERT_TRUE(servers.are_waiting(1));
  for (const auto end = steady_clock::now() + 3s; steady_clock::now() < end;)
    EXPECT_FALSE(other.try_for(100ms));
  EXPECT_EQ(clients.front().stats().reconnects, 0U) << "its wait has failed";
  (void)holder.release();
  EXPECT_TRUE(waiter.get());
}

TEST_P(RoleFairness, IsNotWokenByAWaitThatIsCancelled) {
  servers.block();
  {
    LockActor user{role, servers.clients(), name, leased_for(600s)};
    std::stop_source stop;
    auto waiter = user.start_acquire(stop.get_token());
    ASSERT_TRUE(servers.are_waiting(1));
    stop.request_stop();
    EXPECT_FALSE(waiter.get());
  }
  EXPECT_EQ(servers.redis().calls()["lpush"], 0);
}

TEST_P(RoleFairness, WaitContinuesIfItCannotBeMonitored) {
  LockActor dead{role, servers.clients(), name, leased_for(1s)};
  // The waiter reconnects after the lease and its command_timeout. Without allow_eviction, it would
  // then take the young server for a restarted one, and keep waiting.
  LockActor user{role, servers.clients("command_timeout=3s&allow_eviction=true"), name,
                 leased_for(600s)};
  dead.acquire();
  servers.command("CONFIG", "SET", "maxclients", 3);  // with the connection of the test
  const Stopwatch watch;
  EXPECT_TRUE(user.try_for(patience)) << "nothing signals the end of the lease";
  EXPECT_LT(watch.elapsed(), patience) << "only the last attempt has found the lock free";
}

TEST_P(RoleFairness, PausedWaitersAreSkipped) {
  servers.block();
  std::vector<Child> stopped;
  for (int i = 0; i < 3; ++i) stopped.push_back(start_waiter());
  ASSERT_TRUE(servers.are_waiting(3));
  for (const auto& child : stopped) child.pause();
  LockActor user{role, servers.clients(), name, leased_for(600s)};
  auto waiter = user.start_try_for(patience);
  ASSERT_TRUE(servers.are_waiting(4));
  servers.unblock();
  EXPECT_TRUE(waiter.get()) << "each of the others has asked for a lease of 10 minutes";
  expect_releases(user);
}

TEST_P(RoleFairness, IsWokenWhenTheTimeOfMinHoldEnds) {
  // The other waiter has no Client: it takes the signal, and then looks once.
  LockActor user{role, servers.clients(), name, with(&Options::min_hold, 700ms, leased_for(600s))};
  user.acquire();
  auto waiter = in_background([this] {
    Redis other{servers.server().endpoint()};
    const auto woken = other.command("BLPOP", servers.signal(), 20);
    return !woken.is_nil() && servers.ids().empty();
  });
  ASSERT_TRUE(servers.are_waiting(1));
  EXPECT_FALSE(user.release());
  EXPECT_TRUE(waiter.get()) << "not before the name is free";
}

TEST_P(RoleFairness, FirstWaiterFollowsAMinHoldThatOutlastsItsClient) {
  const auto options = with(&Options::min_hold, 1s, leased_for(600s));
  std::optional<LockActor> holder{std::in_place, role, servers.clients(), name, options};
  LockActor first{role, servers.clients(), name, leased_for(600s)},
      second{role, servers.clients(), name, leased_for(600s)};
  const auto start = steady_clock::now();
  holder->acquire();
  auto first_wait = first.start_try_for(patience);
  ASSERT_TRUE(servers.are_waiting(1));
  auto second_wait = second.start_try_for(patience);
  ASSERT_TRUE(servers.are_waiting(2));
  holder.reset();
  ASSERT_TRUE(first_wait.get()) << "it has kept its position";
  EXPECT_GE(steady_clock::now() - start, 1s);
  EXPECT_EQ(second_wait.wait_for(0s), std::future_status::timeout);
  EXPECT_FALSE(first.release());
  EXPECT_TRUE(second_wait.get());
}

/// The protocol lets a client push any value, even while the lock is still taken.
TEST_P(RoleFairness, SignalOfAnyValueMakesAWaiterTryAgain) {
  servers.block();
  Proxies proxies{servers};
  LockActor user{role, proxies.clients(), name, leased_for(600s)};
  auto waiter = user.start_try_for(patience);
  ASSERT_TRUE(servers.are_waiting(1));
  servers.command("LPUSH", servers.signal(), "2");
  EXPECT_TRUE(eventually([&] { return proxies.first().seen("BLPOP") >= 2; }));
  servers.unblock();
  EXPECT_TRUE(waiter.get());
}

TEST_P(RoleFairness, AnotherObjectDoesNotOvertakeAfterADeferredRelease) {
  load_scripts();
  Proxies proxies{servers};
  const auto clients = proxies.clients("command_timeout=20s");
  LockActor first{role, clients, name, deferred()}, next{role, clients, name, deferred()};
  LockActor waiter{role, servers.clients(), name, leased_for(600s)};
  first.acquire();
  auto waits = waiter.start_try_for(patience);
  ASSERT_TRUE(servers.are_waiting(1));
  // The release and the next attempt reach Redis together.
  auto& proxy = proxies.first();
  proxy.hold(1);
  const auto before = proxy.seen();
  first.unlock();
  auto tries = in_background([&] { return next.try_once(); });
  ASSERT_TRUE(eventually([&] { return proxy.holds() && proxy.seen() >= before + 2; }));
  proxy.deliver_held();
  ASSERT_FALSE(tries.get());
  EXPECT_TRUE(waits.get());
}

TEST_P(RoleFairness, ConfirmedDeferredReleaseCostsTheNextAcquisitionNoWait) {
  const auto clients = servers.clients();
  LockActor user{role, clients, name, deferred()};
  user.acquire();
  user.unlock();
  ASSERT_TRUE(eventually([&] { return clients.front().stats().released == 1; }));
  user.acquire();
  EXPECT_EQ(servers.redis().calls()["blpop"], 0);
}

TEST_P(RoleFairness, WaiterWithDeadConnectionLeavesQueue) {
  Proxy proxy{servers.server().endpoint()};
  servers.block();
  LockActor user{role, {Client{proxy.uri()}}, name, leased_for(600s)};
  auto waiter = user.start_try_for(patience);
  ASSERT_TRUE(servers.are_waiting(1));
  proxy.inject("BLPOP", Fault::lose_reply_and_stall);
  servers.command("LPUSH", servers.signal(), 1);
  ASSERT_TRUE(eventually([&] { return proxy.faults_left() == 0; }));
  servers.unblock();
  EXPECT_TRUE(waiter.get());
}

TEST_P(RoleFairness, WaiterNoticesAReleaseRightAfterAStaleSignal) {
  Proxy proxy{servers.server().endpoint()};
  LockActor holder{role, servers.clients(), name, leased_for(600s)};
  holder.acquire();
  LockActor user{role, {Client{proxy.uri("command_timeout=10s")}}, name, leased_for(600s)};
  auto waiter = user.start_try_for(patience);
  ASSERT_TRUE(servers.are_waiting(1));
  proxy.hold(1);  // what the waiter sends when it has been woken in vain
  servers.command("LPUSH", servers.signal(), 1);
  ASSERT_TRUE(eventually([&] { return proxy.holds(); }));
  EXPECT_FALSE(holder.release());
  servers.command("PERSIST", servers.signal());
  const Stopwatch watch;
  proxy.deliver_held();
  EXPECT_TRUE(waiter.get());
  EXPECT_LT(watch.elapsed(), 2500ms) << "only the next look has found it free";
}

using QueuedLock = OnOwnServer;

TEST_F(QueuedLock, HasNoExpiryAfterAWaitIfNoneIsConfigured) {
  servers.block();
  Lock lock{server.uri(), name, leased_for(redis_lock::no_expiry)};
  auto waiter = in_background([&] { lock.lock(); });
  EXPECT_TRUE(servers.are_waiting(1));
  servers.unblock();
  waiter.get();
  EXPECT_EQ(redis.integer("PTTL", key), -1);
  expect_owned(lock);
}

TEST_F(QueuedLock, KeepsItsPositionWhileItsProcessIsPaused) {
  redis.command("SET", key, "other", "PX", 1000);
  Child waiter{[&] {
    const Client client{server.uri("command_timeout=1s")};
    Lock{client, name}.lock();
    return static_cast<int>(client.stats().reconnects);
  }};
  ASSERT_TRUE(eventually([&] { return redis.calls()["blpop"] > 0; }));
  waiter.pause();
  redis.command("SET", key, "other");
  std::this_thread::sleep_for(2100ms);  // a look is due, and so is its answer
  const auto scripts = redis.calls()["evalsha"];
  waiter.resume();
  EXPECT_TRUE(eventually([&] { return redis.calls()["evalsha"] > scripts || !waiter.running(); }));
  Lock{server.uri(), name}.reset();
  EXPECT_EQ(waiter.exit_code(), 0) << "its wait has failed";
}

TEST_F(QueuedLock, IsAcquiredAlthoughTheWakeUpAfterACrashIsLost) {
  Proxy proxy{server.endpoint()};
  Lock lock{proxy.uri(), name};
  proxy.inject("BLPOP", Fault::lose_reply_and_stall);
  redis.command("SET", key, "dead", "PX", 300);
  EXPECT_TRUE(lock.try_lock_for(patience));
}

TEST_F(QueuedLock, WithASystemClockDeadlineDistinguishesBusyFromUnreachable) {
  const auto in = [](milliseconds time) { return std::chrono::system_clock::now() + time; };
  servers.block();
  Lock lock{server.uri(), name};
  EXPECT_FALSE(lock.try_lock_until(in(50ms)));
  server.kill();
  EXPECT_THROW((void)lock.try_lock_until(in(50ms)), Error) << "it is not known to be busy";
}

TEST_F(QueuedLock, EndsWithinAProbeIntervalOfAMinHoldOverABorrowedContext) {
  const auto context = connect_hiredis(server.endpoint());
  Lock holder{context.get(), name, with(&Options::min_hold, 500ms, leased_for(600s))};
  holder.lock();
  auto waiter = in_background([this] { return Lock{server.uri(), name}.try_lock_for(patience); });
  ASSERT_TRUE(servers.are_waiting(1));
  holder.unlock();
  EXPECT_TRUE(waiter.get()) << "no thread of the holder wakes it";
}

TEST_F(QueuedLock, IsNotOvertakenAfterAMinHoldHasElapsed) {
  auto options = with(&Options::min_hold, 1ms, leased_for(600s));
  options.deferred_unlock = true;
  Lock lock{server.uri(), name, options};
  for (int i = 0; i < 10; ++i) {
    ASSERT_TRUE(lock.try_lock()) << "it follows its own release";
    std::this_thread::sleep_for(2ms);
    redis.command("SCRIPT", "FLUSH");
    lock.unlock();
  }
}

TEST(QueuedPermit, YieldsIfItsClientHadToWait) {
  RoleServers servers{Role::permit, "name"};
  LockActor user{Role::permit, servers.clients(), "name", leased_for(600s)};
  const auto waits_of_a_cycle = [&] {
    servers.command("DEL", servers.signal());  // as a waiter does that is woken
    const auto before = servers.redis().calls()["blpop"];
    user.acquire();
    EXPECT_FALSE(user.release());
    return servers.redis().calls()["blpop"] - before;
  };
  EXPECT_EQ(waits_of_a_cycle(), 0);
  servers.block();
  EXPECT_FALSE(user.try_once());
  servers.unblock();
  EXPECT_EQ(waits_of_a_cycle(), 1) << "a waiter may have been woken for the permit that is free";
  EXPECT_EQ(waits_of_a_cycle(), 0);
}

TEST(QueuedPermit, ProbeReportsWhetherItHasSignalledAllFreePermits) {
  RoleServers servers{Role::permit, "name"};
  using State = redis_lock::detail::ProbeResult::State;
  const auto state_with = [&](int permits) {
    const std::string script{redis_lock::detail::probe_script.text};
    const auto reply = servers.redis().command("EVAL", script, 2, servers.key(), servers.signal(),
                                               600'000, "wake_first", permits);
    EXPECT_EQ(servers.redis().integer("LLEN", servers.signal()), 100);
    EXPECT_GT(servers.redis().integer("PTTL", servers.signal()), 0);
    return static_cast<State>(reply.elements.at(0).integer);
  };
  EXPECT_EQ(state_with(100), State::signalled);
  EXPECT_EQ(state_with(101), State::partly_signalled);
}

/// The signal is meant for a reader whose BLPOP is still on its way.
TEST(TryingWriter, PassesOnItsSignalIfReadersHoldTheLock) {
  RoleServers servers{Role::writer, "name"};
  const auto options = with(&Options::signal_expire, 600s, leased_for(600s));
  LockActor writer{Role::writer, servers.clients(), "name", options};
  LockActor trying{Role::writer, servers.clients(), "name", options};
  LockActor reader{Role::reader, servers.clients(), "name", options};
  writer.acquire();
  EXPECT_FALSE(trying.try_once());
  EXPECT_FALSE(writer.release());
  reader.acquire();
  EXPECT_FALSE(trying.try_once());
  EXPECT_EQ(servers.redis().calls()["blpop"], 1) << "it has yielded, and so took the signal";
  EXPECT_TRUE(eventually([&] { return servers.redis().exists(servers.signal()); }));
}

TEST(WaitingWriter, ThatIsPausedGetsAShortLease) {
  RoleServers servers{Role::writer, "name"};
  SharedLock reading{servers.clients().front(), "name"};
  reading.lock_shared();
  const Child writer{[&] {
    SharedLock{servers.clients().front(), "name", leased_for(600s)}.lock();
    return 0;
  }};
  ASSERT_TRUE(servers.are_waiting(1));
  writer.pause();
  reading.unlock_shared();
  EXPECT_LE(servers.redis().integer("PTTL", servers.key()), 4500);
}

TEST(WaitingWriter, ThatIsKilledKeepsNoReaderOut) {
  RoleServers servers{Role::writer, "name"};
  const Client client{servers.clients().front()};
  SharedLock reading{client, "name"};
  reading.lock_shared();
  const Child writer{[&] {
    SharedLock{servers.clients().front(), "name", leased_for(600s)}.lock();
    return 0;
  }};
  ASSERT_TRUE(servers.are_waiting(1));
  writer.kill();
  std::thread{[&] {
    SharedLock other{client, "name"};
    EXPECT_TRUE(other.try_lock_shared_for(patience));
    other.unlock_shared();
  }}.join();
  reading.unlock_shared();
}

/// The writer has queued for the writer gate, and acquired it. It then waits for a reader, until
/// after the monitoring of its first wait has ended.
TEST(WaitingWriter, KeepsTheWriterGateAfterQueueing) {
  RoleServers servers{Role::writer, "name"};
  const Client client{servers.clients().front()};
  SharedLock reading{client, "name"};
  reading.lock_shared();
  SharedLock first{client, "name"}, next{servers.clients().front(), "name"};
  auto other = in_background([&] { return first.try_lock_for(1s); });
  ASSERT_TRUE(servers.are_waiting(1));
  auto writer = in_background([&] { return next.try_lock_for(patience); });
  EXPECT_FALSE(other.get());
  ASSERT_TRUE(eventually([&] { return servers.ids().size() == 1; }));
  const auto id = servers.ids();
  std::this_thread::sleep_for(5s);
  EXPECT_EQ(servers.ids(), id) << "a new id shows that its wait had failed";
  reading.unlock_shared();
  EXPECT_TRUE(writer.get());
  next.unlock();
}

class TryAfterADeferredReadUnlock : public ::testing::Test {
 protected:
  RoleServers servers{Role::writer};
  SharedLock lock{servers.clients().front(), "name",
                  with(&Options::deferred_unlock, true, leased_for(600s))};
};

TEST_F(TryAfterADeferredReadUnlock, SucceedsForTheWriter) {
  for (int i = 0; i < 10; ++i) {
    lock.lock_shared();
    servers.command("SCRIPT", "FLUSH");
    lock.unlock_shared();
    ASSERT_TRUE(lock.try_lock());
    lock.unlock();
  }
}

TEST_F(TryAfterADeferredReadUnlock, SucceedsForAnAsynchronousWriter) {
  for (int i = 0; i < 10; ++i) {
    lock.lock_shared();
    servers.command("SCRIPT", "FLUSH");
    servers.redis().command("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes");
    lock.unlock_shared();
    Receiver<SharedLock> receiver;
    async_lock_for(lock, 0s, receiver.callback());
    const auto given = receiver.get();
    ASSERT_TRUE(given.guard) << given.error.message();
  }
}

TEST(TryAfterADeferredRelease, SucceedsAlthoughItsConnectionIsGone) {
  RoleServers servers{Role::lock};
  auto& redis = servers.redis();
  const Client client{servers.clients().front()};
  for (int i = 0; i < 10; ++i) {
    Lock lock{client, "name", with(&Options::deferred_unlock, true, leased_for(600s))};
    lock.lock();
    redis.command("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes");
    lock.unlock();
    EXPECT_TRUE(lock.try_lock());
    lock.unlock();
    redis.command("SCRIPT", "FLUSH");
    EXPECT_TRUE(lock.try_lock());
  }
}

}  // namespace
}  // namespace redis_lock_test
