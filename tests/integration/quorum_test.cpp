// Behaviour of a QuorumLock that needs several servers. holder_test.cpp has the behaviour that all
// holders share.

#include <stdexcept>

#include <redis_lock/detail/quorum/majority.hpp>

#include "support/await_sleep.hpp"
#include "support/integration.hpp"
#include "support/quorum.hpp"

namespace redis_lock_test {
namespace {

class QuorumLocking : public ::testing::Test {
 protected:
  const std::string name = "name";
  const std::string key = "lock:" + name;
  QuorumServers nodes{3};
  std::vector<Client> clients = nodes.clients();
};

TEST_F(QuorumLocking, HoldsTheSameIdOnEachNode) {
  QuorumLock lock{clients, name, with(&Options::id_prefix, "host:", leased_for(60s))};
  EXPECT_EQ(lock.expires_at(), steady_clock::time_point::min());
  ASSERT_TRUE(nodes.lock_on_all(lock, key));
  EXPECT_EQ(lock.owner(), lock.id());
  const auto id = lock.id();
  EXPECT_EQ(id.find("host:"), 0U);
  lock.unlock();
  EXPECT_TRUE(eventually([&] { return nodes.values(key) == std::vector<std::string>(3); }));
  EXPECT_EQ(lock.owner(), std::nullopt);
  const auto before = steady_clock::now();
  lock.lock();
  EXPECT_NE(lock.id(), id) << "a fresh one each time";
  EXPECT_GE(lock.expires_at(), before + 60s - 602ms);
  EXPECT_LE(lock.expires_at(), steady_clock::now() + 60s - 602ms) << "1 % and 2 ms are not certain";
}

TEST_F(QuorumLocking, OfAWrongKeyTypeQuotesTheServer) {
  for (std::size_t i = 0; i < nodes.size(); ++i) nodes.redis(i).command("LPUSH", key, "1");
  QuorumLock lock{clients, name};
  EXPECT_EQ(error_of([&] { lock.lock(); }), errc::server_error);
  EXPECT_THAT(message_of([&] { return lock.owner(); }), HasSubstr("WRONGTYPE"));
}

TEST_F(QuorumLocking, SpeaksTheProtocolOfLockOnEachNode) {
  auto options = with(&Options::id, "an id", leased_for(60s));
  options.key_prefix = "other:";
  options.signal_prefix = "other:signal:";
  QuorumLock lock{clients, name, options};
  ASSERT_TRUE(nodes.hold_on_all(lock));
  for (const auto& node : clients) {
    Lock one{node, name, options};
    EXPECT_EQ(one.owner(), "an id");
    EXPECT_FALSE(one.try_lock());
  }
  lock.unlock();
  EXPECT_TRUE(Lock(clients[0], name, options).try_lock_for(soon));
}

TEST_F(QuorumLocking, ManyLocksShareConnectionsAndOneThread) {
  std::vector<std::unique_ptr<QuorumLock>> locks;
  const auto take = [&] {
    const auto nth = name + std::to_string(locks.size());
    locks.push_back(std::make_unique<QuorumLock>(clients, nth));
    locks.back()->lock();
  };
  take();
  const NewThreads threads;
  while (locks.size() < 60) take();
  EXPECT_EQ(threads.count(), 0);
  EXPECT_LE(nodes.sum("connected_clients"), 3 * (1 + 3))
      << "the test's own, and a few of each node";
}

TEST_F(QuorumLocking, HasNoOwnerWithoutAMajority) {
  nodes.redis(0).command("SET", key, "one");
  nodes.redis(1).command("SET", key, "two");
  nodes.redis(2).command("SET", key, "three");
  QuorumLock lock{clients, name};
  EXPECT_EQ(lock.owner(), std::nullopt);
  nodes.redis(0).command("SET", key, "two");
  EXPECT_EQ(lock.owner(), "two");
}

TEST_F(QuorumLocking, PassesTheLockOnBetweenThreads) {
  QuorumLock lock{clients, name, with(&Options::local_handoffs, 1U)};
  lock.lock();
  const auto id = lock.id();
  auto next = start_and_await_sleep([&] {
    const std::lock_guard guard{lock};
    EXPECT_EQ(lock.owner(), id);
  });
  lock.unlock();
  next.join();
  EXPECT_TRUE(eventually([&] { return nodes.values(key) == std::vector<std::string>(3); }));
}

TEST_F(QuorumLocking, UsesItsOwnNodesIfAnotherLockSharesSomeClients) {
  const QuorumLock earlier{clients, "earlier"};
  QuorumServers further{2};
  further.command("SET", key, "somebody");
  const auto own = further.clients("command_timeout=20s");
  QuorumLock lock{{clients.front(), own.front(), own.back()}, name, leased_for(10min)};
  EXPECT_FALSE(lock.try_lock());
}

/// Nothing signals the end of a lease. A waiter that misses it asks the other nodes after 3 s.
using QuorumWaiter = QuorumLocking;

TEST_F(QuorumWaiter, GetsTheLockWhenTheLeaseEnds) {
  QuorumLock lock{clients, name};
  EXPECT_TRUE(eventually([&] {
    nodes.command("SET", key, "crashed", "PX", 200);
    const Stopwatch watch;
    const std::lock_guard guard{lock};
    return watch.elapsed() < 900ms;
  }));
}

TEST_F(QuorumWaiter, GetsTheLockWhenMinHoldEnds) {
  QuorumLock holder{clients, name, with(&Options::min_hold, 300ms)}, waiter{clients, name};
  EXPECT_TRUE(eventually([&] {
    holder.lock();
    const Stopwatch watch;
    auto waited = in_background([&] {
      const std::lock_guard guard{waiter};
      return watch.elapsed();
    });
    EXPECT_TRUE(eventually([&] { return nodes.sum("blocked_clients") > 0; }));
    const bool is_early = watch.elapsed() < 200ms;
    holder.unlock();
    return waited.get() < 900ms && is_early;
  }));
}

TEST_F(QuorumWaiter, IsNotWokenByAStaleSignal) {
  nodes.command("SET", key, "holder", "PX", 60'000);
  QuorumLock lock{clients, name};
  EXPECT_TRUE(eventually([&] {
    nodes.command("LPUSH", "lock-signal:" + name, "1");
    nodes.redis(0).reset_stats();
    EXPECT_FALSE(lock.try_lock_for(100ms));
    return nodes.redis(0).calls_of("blpop") == 1;
  }));
}

using QuorumExtending = QuorumLocking;

TEST_F(QuorumExtending, GivesANewLeaseOnEachNode) {
  QuorumLock lock{clients, name, leased_for(20s)};
  ASSERT_TRUE(nodes.lock_on_all(lock, key));
  lock.extend(60s);
  EXPECT_GT(lock.expires_at(), steady_clock::now() + 50s);
  EXPECT_LE(lock.expires_at(), steady_clock::now() + 60s - 602ms);
  for (std::size_t i = 0; i < nodes.size(); ++i)
    EXPECT_TRUE(eventually([&] { return nodes.redis(i).integer("PTTL", key) > 30'000; }));
  lock.extend();
  EXPECT_LT(lock.expires_at(), steady_clock::now() + 20s);
  EXPECT_THROW(lock.extend(redis_lock::no_expiry), std::invalid_argument);
}

TEST(QuorumRenewals, InOneBatchEachHaveTheirOwnResult) {
  struct RenewableLock : QuorumLock {
    using QuorumLock::QuorumLock;
    void renew_all_locks() { state().backend().renewer()->check_all_leases(); }
  };
  QuorumServers nodes{3};
  const auto clients = nodes.clients();
  const auto options = renewed_for(1h);
  RenewableLock first{clients, "a", options}, lost{clients, "b", options},
      last{clients, "c", options};
  for (auto* const lock : {&first, &lost, &last}) lock->lock();
  for (std::size_t i = 0; i < nodes.size(); ++i)
    Redis{nodes.server(i).uri()}.command("SET", "lock:b", "another");
  const auto end = last.expires_at();
  first.renew_all_locks();
  EXPECT_TRUE(eventually([&] { return !lost.owns_lock(); }));
  EXPECT_TRUE(eventually([&] { return first.expires_at() > end && last.expires_at() > end; }));
}

TEST_F(QuorumExtending, AssumesTheShorterLeaseAfterANotExpirableError) {
  QuorumLock lock{clients, name, leased_for(60s)};
  ASSERT_TRUE(nodes.hold_on_all(lock));
  nodes.redis(0).command("PERSIST", key);
  nodes.redis(1).command("DEL", key);
  EXPECT_EQ(error_of([&] { lock.extend(1s); }), errc::not_expirable);
  EXPECT_LE(lock.expires_at(), steady_clock::now() + 1s) << "the third node ends it then";
}

class QuorumBadInput : public ::testing::Test {
 protected:
  [[nodiscard]] static std::vector<Client> clients(int count) {
    std::vector<Client> clients;
    for (int i = 0; i < count; ++i)
      clients.emplace_back("redis://localhost:" + std::to_string(10'000 + i));
    return clients;
  }
  [[nodiscard]] static std::string complaint(const std::vector<Client>& nodes) {
    return message_of<std::invalid_argument>([&] { return QuorumLock{nodes, "name"}.id(); });
  }
};

TEST_F(QuorumBadInput, OfTheNodesIsNamed) {
  for (const int count : {0, 1, 2})
    EXPECT_THAT(complaint(clients(count)), HasSubstr("there must be three nodes or more"));
  for (const int count : {4, 6}) EXPECT_THAT(complaint(clients(count)), HasSubstr("must be odd"));
  EXPECT_EQ(complaint(clients(5)), "");
  auto copies = clients(3);
  copies[2] = copies[0];
  EXPECT_THAT(complaint(copies), HasSubstr("copies of one Client"));
  const auto complaint_with = [](const char* second, const char* third) {
    return complaint({"redis://localhost", second, third});
  };
  for (const auto* same : {"redis://localhost", "redis://localhost/7"})
    EXPECT_THAT(complaint_with("redis://b", same), HasSubstr("different servers")) << same;
  EXPECT_THAT(complaint_with("unix:///run/one", "unix:///run/one?db=1"),
              HasSubstr("different servers"));
  for (const auto* fleet : {"redis+sentinel://h/m", "redis+cluster://h"})
    EXPECT_THAT(complaint_with("redis://b", fleet), HasSubstr("single servers"));
}

// Options::replicas, against a real master with real replicas.

class Replicated : public ::testing::Test {
 protected:
  /// Returns when they have all that the master has.
  void start_replicas(int count) {
    const auto port = std::to_string(master.endpoint().port);
    for (int i = 0; i < count; ++i) {
      replicas.push_back(std::make_unique<RedisServer>(
          any_transport, std::vector<std::string>{"--replicaof", "127.0.0.1", port}));
    }
    ASSERT_TRUE(eventually([&] {
      redis.command("SET", "anything", "written");
      return redis.integer("WAIT", count, 100) == count;
    }));
    redis.reset_stats();
  }

  [[nodiscard]] Redis replica(std::size_t index) const {
    return Redis{replicas.at(index)->endpoint()};
  }

  [[nodiscard]] static Options acked_by(unsigned least, milliseconds timeout = soon,
                                        const Options& options = Options::without_renewal()) {
    return with(&Options::replicas, redis_lock::Replicas{least, timeout}, options);
  }

  /// Whether somebody sleeps in WAIT.
  [[nodiscard]] bool somebody_waits() {
    return eventually([&] { return redis.info("blocked_clients") == 1; });
  }

  /// Nothing is left, and the next one need not wait.
  void expect_free() {
    EXPECT_FALSE(redis.exists("lock:x"));
    Lock next{client, "x"};
    EXPECT_TRUE(next.try_lock());
  }

  const RedisServer master{Transport::tcp, {"--repl-diskless-sync-delay", "0"}};
  std::vector<std::unique_ptr<RedisServer>> replicas;
  Redis redis{master.endpoint()};
  const Client client{master.endpoint()};
};

TEST_F(Replicated, LockReturnsWhenTheReplicasHaveIt) {
  start_replicas(2);
  replicas[1]->pause();
  EXPECT_TRUE(Lock(client, "x", acked_by(1)).try_lock()) << "one is not needed";
  Lock lock{client, "x", acked_by(2)};
  auto locked = in_background([&] { lock.lock(); });
  ASSERT_TRUE(somebody_waits());
  EXPECT_EQ(locked.wait_for(0ms), std::future_status::timeout);
  replicas[1]->resume();
  locked.get();
  EXPECT_TRUE(lock.owns_lock());
  for (std::size_t i = 0; i < replicas.size(); ++i)
    EXPECT_EQ(replica(i).string("GET", "lock:x"), lock.id());
}

TEST_F(Replicated, EachWayOfLockingReportsTooFewReplicas) {
  const auto impatient = acked_by(1, 20ms);  // there is no replica at all
  Lock lock{client, "x", impatient};
  EXPECT_EQ(error_of([&] { lock.lock(); }), errc::too_few_replicas);
  EXPECT_EQ(error_of([&] { return lock.try_lock(); }), errc::too_few_replicas);
  EXPECT_EQ(error_of([&] { return lock.try_lock_for(1ms); }), errc::too_few_replicas);
  redis_lock::Cache cache{client};
  const auto create = [] {
    ADD_FAILURE() << "without the lock";
    return "value";
  };
  EXPECT_EQ(error_of([&] { cache.get_or_create("x", 60s, create, impatient); }),
            errc::too_few_replicas);
  EXPECT_FALSE(redis.exists("lock:cache:x"));
  expect_free();
}

TEST_F(Replicated, RenewalsHandoffsAndReleasesWaitForNone) {
  start_replicas(1);
  Lock lock{client, "x", acked_by(1, soon, with(&Options::local_handoffs, 1000U, renewed_for(3s)))};
  lock.lock();
  replicas[0]->pause();
  const auto first = lock.expires_at();
  EXPECT_TRUE(eventually([&] { return lock.expires_at() > first; }));
  lock.extend();
  auto next = start_and_await_sleep([&] { const std::lock_guard guard{lock}; });
  lock.unlock();
  next.join();
  EXPECT_EQ(redis.calls_of("wait"), 1);
  expect_free();
}

}  // namespace
}  // namespace redis_lock_test
