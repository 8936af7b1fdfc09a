// One lock object that several threads share.

#include <limits>
#include <random>

#include "support/await_sleep.hpp"
#include "support/integration.hpp"
#include "support/quorum.hpp"

namespace redis_lock_test {
namespace {

using LockShared = OnRedis;

/// A lock that was acquired by a thread which has ended is busy for all later threads.
template <class Mutex>
void expect_busy_for_a_thread_with_the_same_id(Mutex& lock) {
  std::thread::id holder;
  std::thread{[&] {
    holder = std::this_thread::get_id();
    lock.lock();
  }}.join();
  bool has_the_id = false;
  do {
    std::thread{[&] {
      has_the_id = std::this_thread::get_id() == holder;
      if (!has_the_id) return;
      EXPECT_FALSE(lock.try_lock());
      auto unlocking = in_background([&] {
        std::this_thread::sleep_for(50ms);  // so that lock() waits, or throws
        lock.unlock();
      });
      EXPECT_NO_THROW(lock.lock());
      unlocking.get();
    }}.join();
  } while (!has_the_id);  // until the system gives it to a thread again
  EXPECT_TRUE(lock.owns_lock());
}

TEST_F(LockShared, IsBusyForReusedThreadIds) {
  Lock lock{client, name}, handing{client, name + "-2", with(&Options::local_handoffs, 8U)};
  expect_busy_for_a_thread_with_the_same_id(lock);
  expect_busy_for_a_thread_with_the_same_id(handing);
  QuorumServers servers{3};
  QuorumLock quorum{servers.clients(), name};
  expect_busy_for_a_thread_with_the_same_id(quorum);
}

TEST_F(LockShared, LetsOneThreadAtATimeUseRedis) {
  const RedisServer server;
  Redis own{server.endpoint()};
  own.command("SET", key, "somebody");
  Lock lock{server.uri(), name};
  in_threads(5, [&](int) { EXPECT_FALSE(lock.try_lock_for(300ms)); });
  EXPECT_EQ(own.info("total_connections_received"), 3)
      << "of the test twice (the server's start, own), and one more";
}

// Options::local_handoffs.

Options handing_on(unsigned most, Options options = {}) {
  return with(&Options::local_handoffs, most, std::move(options));
}

using LocalHandoffs = OnRedis;

/// After a local hand-off, the next thread may finish its whole turn before the previous thread's
/// unlock() returns.
TEST_F(LocalHandoffs, KeepThreadsApartAndLoseNothing) {
  Lock lock{client, name, handing_on(16)};
  int counter = 0, lost = 0;  // no atomics: the lock orders the accesses, ThreadSanitizer watches
  in_threads(4, [&](int i) {
    std::minstd_rand random{static_cast<unsigned>(i + 1)};
    for (int round = 0; round < 5'000; ++round) {
      lock.lock();
      const int seen = counter;
      if (round % 100 == 0) std::this_thread::sleep_for(1ms);  // a second holder would enter
      counter = seen + 1;
      std::error_code error;
      lock.unlock(error);
      if (error) ++lost;
      // Now and then no thread waits.
      if (random() % 4 == 0) std::this_thread::sleep_for(std::chrono::microseconds{random() % 200});
    }
  });
  EXPECT_EQ(counter, 20'000);
  EXPECT_EQ(lost, 0);
  EXPECT_FALSE(lock.locked());
  EXPECT_EQ(client.stats().acquired, 20'000U) << "each turn counts";
  EXPECT_EQ(client.stats().released, 20'000U);
}

TEST_F(LocalHandoffs, SaveCommandsUpToTheConfiguredLimit) {
  for (const unsigned most : {1000U, 2U}) {
    const RedisServer server;
    Lock lock{server.uri(), name, handing_on(most)};
    lock.lock();
    std::atomic<int> started{0};
    std::thread releases{[&] {
      EXPECT_TRUE(eventually([&] { return started == 8; }));
      await_sleep();  // all are queued
      lock.unlock();
    }};
    in_threads(8, [&](int) {
      ++started;
      const std::lock_guard guard{lock};
    });
    releases.join();
    const auto acquisitions = Redis{server.uri()}.calls_of("set");
    EXPECT_EQ(acquisitions >= 3, most == 2) << acquisitions << " for nine turns";
    EXPECT_FALSE(lock.locked());
  }
}

/// As with a std::mutex, the thread before it may still be in unlock(). The sanitizers watch.
TEST_F(LocalHandoffs, LetTheLastThreadDestroyTheLock) {
  std::uint64_t turns = 0;
  for (const Stopwatch watch; watch.elapsed() < 1s; turns += 2) {
    auto owned = std::make_unique<Lock>(client, name, handing_on(1));
    int users = 2;
    in_threads(2, [&, &lock = *owned](int) {
      lock.lock();
      const bool is_last = --users == 0;
      if (!is_last) std::this_thread::sleep_for(std::chrono::microseconds{100});
      lock.unlock();
      if (is_last) owned.reset();
    });
  }
  EXPECT_EQ(client.stats().released, turns);
}

TEST_F(LocalHandoffs, DoNotPassOnALostLock) {
  std::atomic<bool> lost{false}, reported{false};
  auto options = handing_on(1000, renewed_for(300ms));
  options.on_lost = [&](std::error_code) { lost = true; };
  options.on_error = [&](const Error& error) { reported = error.code() == errc::lease_lost; };
  Lock lock{client, name, options};
  lock.lock();
  const auto first = lock.id();
  std::thread next{[&] {
    const std::lock_guard guard{lock};
    EXPECT_NE(lock.id(), first);
  }};
  redis.integer("DEL", key);
  EXPECT_TRUE(eventually([&] { return lost.load(); }));
  lock.unlock();
  next.join();
  EXPECT_TRUE(reported);
}

TEST_F(LocalHandoffs, DoNotPassOnALostLockWithoutExpiry) {
  Lock lock{client, name, handing_on(1000, leased_for(redis_lock::no_expiry))};
  lock.lock();
  auto next = start_and_await_sleep([&] {
    const std::lock_guard guard{lock};
    EXPECT_EQ(lock.owner(), lock.id());
  });
  redis.integer("DEL", key);
  EXPECT_EQ(error_of([&] { return lock.guarded_eval("return 1"); }), errc::lease_lost);
  lock.unlock();
  next.join();
}

TEST_F(LocalHandoffs, DoNotGoPastMaxHold) {
  auto options = handing_on(std::numeric_limits<unsigned>::max(), renewed_for(60s));
  options.max_hold = 100ms;
  Lock lock{client, name, options};
  std::vector<std::string> ids;
  constexpr int threads = 16;
  std::atomic<int> started{0};
  const Stopwatch watch;
  in_threads(threads, [&](int) {
    ++started;
    while (watch.elapsed() < patience) {
      const std::lock_guard guard{lock};
      if (ids.size() == 5) return;
      // The lock is also released in Redis when no thread waits, as before the others have started.
      if (started < threads) continue;
      if (ids.empty() || ids.back() != lock.id()) ids.push_back(lock.id());
    }
  });
  EXPECT_EQ(ids.size(), 5U) << "by the lease alone, the first id would last for 40 s";
}

TEST_F(LocalHandoffs, WithoutRenewalNeedTheWholeLease) {
  const RedisServer server;
  Lock lock{server.uri(), name, handing_on(1000, leased_for(60s))};
  in_threads(4, [&](int) {
    for (int i = 0; i < 50; ++i) const std::lock_guard guard{lock};
  });
  Redis own{server.uri()};
  EXPECT_EQ(own.calls_of("evalsha") + own.calls_of("eval"), 200 + 2);
}

}  // namespace
}  // namespace redis_lock_test
