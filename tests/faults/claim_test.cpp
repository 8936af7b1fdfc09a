// What a waiter gets when its turn comes, and what crashed holders, paused waiters and dead
// connections cost the others.

#include <sys/socket.h>

#include <deque>
#include <future>
#include <mutex>
#include <thread>

#include <redis_lock/detail/protocol/probe.hpp>
#include <redis_lock/detail/protocol/timing.hpp>

#include "integration/async.hpp"
#include "role_fault.hpp"
#include "support/resp.hpp"

namespace redis_lock_test {
namespace {

using RoleClaim = OnEachRole;
INSTANTIATE_TEST_SUITE_P(, RoleClaim, ValuesIn(single_server_roles), by_role);

TEST_P(RoleClaim, IsExtendedBeforeLockReturns) {
  for (const auto expire : {600'000ms, 3000ms}) {
    servers.block();
    LockActor user{role, servers.clients(), name, leased_for(expire)};
    auto waiter = user.start_try_for(patience);
    ASSERT_TRUE(servers.are_waiting(1));
    servers.unblock();
    ASSERT_TRUE(waiter.get());
    EXPECT_LE(servers.longest_lease(), expire);
    EXPECT_GT(servers.longest_lease(), expire / 10);
    expect_releases(user);
  }
}

class Claims : public OnOwnServer {
 protected:
  /// Starts an asynchronous wait on a new lock object, and returns when it is queued.
  void queue(const Client& client, Receiver<Lock>& receiver) {
    const auto before = servers.sum("blocked_clients");
    async_lock(waiters.emplace_back(client, name, leased_for(600s)), receiver.callback());
    EXPECT_TRUE(servers.are_waiting(before + 1));
  }

  std::deque<Lock> waiters;
};

TEST_F(Claims, GiveAnAsynchronousWaiterItsFullLease) {
  servers.block();
  const Client client{server.uri()};
  Receiver<Lock> receiver;
  queue(client, receiver);
  servers.unblock();
  const auto given = receiver.get();
  ASSERT_TRUE(given.guard);
  server.pause();  // expires_at() must not need the server
  EXPECT_GT(waiters.front().expires_at(), steady_clock::now() + 500s);
  server.resume();
  EXPECT_EQ(client.stats().renewed, 0U);
}

TEST_F(Claims, ThatExpireDoNotFailTheWait) {
  servers.block();
  Child waiter{[&] {
    Lock{server.uri(), name}.lock();
    return 0;
  }};
  for (int turn = 0; turn < 3; ++turn) {
    ASSERT_TRUE(servers.are_waiting(1));
    waiter.pause();
    if (turn == 0)
      std::this_thread::sleep_for(500ms);  // after short waits, it would ask for no claim
    servers.unblock();
    ASSERT_TRUE(eventually([&] { return redis.exists(key); }));
    redis.command("SET", key, "another holder");  // as if the claim had expired
    waiter.resume();
  }
  ASSERT_TRUE(servers.are_waiting(1));
  servers.unblock();
  EXPECT_EQ(waiter.exit_code(), 0);
}

TEST_F(Claims, GoToTheFirstWaiterAloneAfterAHolderCrash) {
  redis.command("SET", key, "crashed", "PX", 600'000);
  const Client client{server.uri()};
  std::deque<Receiver<Lock>> receivers(5);
  for (auto& receiver : receivers) queue(client, receiver);
  redis.reset_stats();
  redis.command("PEXPIRE", key, 1);
  for (auto& receiver : receivers) ASSERT_TRUE(receiver.get().guard);
  EXPECT_EQ(redis.calls_of("set"), 5) << "no waiter was woken needlessly";
  EXPECT_EQ(client.stats().reconnects, 0U);
}

/// The connection of the wait goes silent. The lock never stays free, and its queue is never empty,
/// so only the waiter's own id in a probe shows that its turn has come.
TEST_F(Claims, RevealADeadConnectionEvenIfTheLeaseIsShort) {
  Proxy proxy{server.endpoint()};
  servers.block();
  Lock lock{proxy.uri(), name, leased_for(1s)};
  auto waiter = in_background([&] { return lock.try_lock_for(patience); });
  ASSERT_TRUE(servers.are_waiting(1));
  const auto waits = proxy.seen("BLPOP");
  proxy.inject("BLPOP", Fault::lose_reply_and_stall);
  redis.command("LPUSH", servers.signal(), 1);  // so that it sends a new BLPOP
  ASSERT_TRUE(eventually([&] { return proxy.seen("BLPOP") > waits; }));
  ASSERT_TRUE(servers.are_waiting(1));
  servers.unblock();
  EXPECT_GT(redis.integer("PTTL", key), 1000);
  EXPECT_TRUE(waiter.get());
}

/// Paused waiters are imitated by clients that send a waiter's commands and read nothing. The lease
/// of the holder expires, the first of them gets a claim, and a purge drops the others.
class FiftyPausedWaiters : public OnOwnServer {
 protected:
  void queue_and_expire() {
    redis.command("SET", key, "crashed", "PX", 600'000);
    constexpr int count = 50;
    for (int i = 0; i < count; ++i) {
      const auto wait = encode({"BLPOP", servers.signal(), "600"}) +
                        encode({"SET", key, "paused" + std::to_string(i), "NX", "PX", "4500"});
      const auto socket = paused.emplace_back(connect_to(server.endpoint())).get();
      ASSERT_GT(::send(socket, wait.data(), wait.size(), 0), 0);
    }
    ASSERT_TRUE(servers.are_waiting(count));
    redis.command("PEXPIRE", key, 1200);  // the caller must arrive before the lease ends
  }

  std::deque<Socket> paused;
};

TEST_F(FiftyPausedWaiters, CostOneClaimAfterAnExpiry) {
  ASSERT_NO_FATAL_FAILURE(queue_and_expire());
  Lock lock{server.uri(), name};
  EXPECT_TRUE(lock.try_lock_for(patience)) << "without a purge, it takes 50 claims";
  EXPECT_EQ(servers.sum("blocked_clients"), 0);
}

/// The waits are so short that each one which meets the purge has begun within the purge window.
/// On a busy machine, the Client may miss a purge, and a new wait may then get the lock between two
/// claims. The caller releases the lock in that case, and waits for the next purge.
TEST_F(FiftyPausedWaiters, ArePurgedForACallerThatRepeatsShortWaits) {
  ASSERT_NO_FATAL_FAILURE(queue_and_expire());
  Lock lock{server.uri(), name};
  const auto acquires_after_purge = [&](milliseconds timeout) {
    const std::unique_lock guard{lock, timeout};
    return guard && servers.sum("blocked_clients") == 0;
  };
  const auto deadline = steady_clock::now() + 2 * patience;
  auto is_purged = acquires_after_purge(2s);  // outlasts the crashed holder's lease
  while (!is_purged && steady_clock::now() < deadline) is_purged = acquires_after_purge(90ms);
  EXPECT_TRUE(is_purged) << "without a purge, it takes 50 claims";
}

/// A purge that reaches Redis after the lease for which it was planned may have changed.
class LatePurge : public OnOwnServer {
 protected:
  /// Gives `holder` the lock for `lease`, and runs a purge that was planned for the id "paused".
  /// Returns whether the purge has pushed signals, which would reorder the queue.
  [[nodiscard]] bool wakes_waiters_of(const std::string& holder, milliseconds lease) {
    redis_lock::detail::Commands purge;
    redis_lock::detail::add_purge(purge, {key, servers.signal()}, "600000", "paused");
    std::string bytes{purge.bytes()};
    redis.command("SCRIPT", "LOAD", redis_lock::detail::probe_script.text);
    redis.command("MULTI");  // so that the lease cannot expire while the test stalls
    redis.command("SET", key, holder, "PX", std::to_string(lease.count()));
    while (const auto command = take_command(bytes)) redis.send(*command);
    redis.command("EXEC");
    return redis.integer("DEL", servers.signal()) == 1;
  }
};

TEST_F(LatePurge, KeepsTheOrderOfTheQueueUnlessTheSameClaimIsStillExpiring) {
  constexpr auto expiring = redis_lock::detail::timing::purge_window;
  EXPECT_TRUE(wakes_waiters_of("paused", expiring));
  EXPECT_FALSE(wakes_waiters_of("next", expiring)) << "the lock has another holder";
  EXPECT_FALSE(wakes_waiters_of("paused", 1min)) << "the waiter has extended its claim";
}

using AwaitedLock = OnOwnServer;

TEST_F(AwaitedLock, IsNotProbedWheneverAnotherLockExpires) {
  servers.block();
  Proxy proxy{server.endpoint()};
  const Client client{proxy.uri("command_timeout=20s")};
  Lock awaited{client, name};
  const Stopwatch watch;
  const auto receiver = redis_lock_test::begin(awaited);
  ASSERT_TRUE(servers.are_waiting(1));
  proxy.forget_commands();

  for (int i = 0; i < 10; ++i) {
    const auto other = "other" + std::to_string(i);
    redis.command("SET", "lock:" + other, "crashed", "PX", 50);
    ASSERT_TRUE(Lock(client, other).try_lock_for(patience));
  }

  const auto sent = proxy.commands();
  const auto probes = std::count_if(sent.begin(), sent.end(), [&](const Command& command) {
    return command.front().starts_with("EVAL") && command.at(3) == key;
  });
  EXPECT_LE(probes, watch.elapsed() / 2s) << "a routine probe is due about every 3 s";
}

TEST(LocalHandoff, NeedsAThirdOfTheLease) {
  RoleServers servers{Role::lock, "name"};
  auto options = with(&Options::local_handoffs, 8U, renewed_for(600s));
  Proxy proxy{servers.server().endpoint()};
  Lock lock{proxy.uri("command_timeout=20s"), "name", options};
  lock.lock();
  lock.extend();  // so that the server knows the script
  Receiver<Lock> next;
  async_lock(lock, next.callback());
  proxy.hold(2);  // the renewal that follows the extension
  lock.extend(60s);
  ASSERT_TRUE(eventually([&] { return proxy.holds(); }));
  const auto shortened_id = lock.id();
  lock.unlock();
  proxy.deliver_held();
  const auto given = next.get();
  ASSERT_TRUE(given.guard);
  EXPECT_NE(lock.id(), shortened_id);
  EXPECT_GT(lock.expires_at(), steady_clock::now() + 190s);
}

TEST(MinHoldEnd, PushesFewSignalsHoweverManyPermitsAreFree) {
  RoleServers servers{Role::permit, "name"};
  auto options = with(&Options::min_hold, 50ms, leased_for(600s));
  options.signal_expire = 600s;
  Semaphore permit{servers.clients().front(), "name", 1'000'000, options};
  permit.acquire();
  permit.release();
  ASSERT_TRUE(eventually([&] { return servers.redis().exists(servers.signal()); }));
  EXPECT_LE(servers.redis().integer("LLEN", servers.signal()), 100);
}

TEST(MinHoldEnd, CostsNoCommandBeforeItsTime) {
  RoleServers servers{Role::lock, "name"};
  {
    const Client client{servers.server().uri()};
    const auto hold = [&](const std::string& name, milliseconds time) {
      Lock lock{client, name, with(&Options::min_hold, time, leased_for(600s))};
      lock.lock();
      lock.unlock();
    };
    for (int i = 0; i < 20; ++i) hold("other" + std::to_string(i), 300s);
    hold("name", 3200ms);  // longer than the probe interval
    servers.redis().reset_stats();
    ASSERT_TRUE(eventually([&] { return servers.redis().calls_of("lpush") > 0; }));
  }
  EXPECT_EQ(servers.redis().calls_of("lpush"), 1);
  EXPECT_LE(servers.redis().calls_of("evalsha"), 3) << "the one wake-up may come early";
}

}  // namespace
}  // namespace redis_lock_test
