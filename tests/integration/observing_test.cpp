// What is told of locks: Client::stats(), on_event and on_lost, where they tell more than
// holder_test.cpp sees of every holder. That holders are renewed, and lose what is gone, is tested
// for each role in tests/faults/role_test.cpp.

#include <cstdint>

#include <redis_lock/detail/base/counters.hpp>

#include "async.hpp"
#include "support/await_sleep.hpp"

namespace redis_lock_test {
namespace {

using redis_lock::Stats;
using Kind = Event::Kind;

/// Of a client on which nothing is held.
void expect_balanced(const Stats& stats) {
  EXPECT_EQ(stats.acquired, stats.released + stats.lost + stats.abandoned);
  EXPECT_LE(stats.longest_wait, stats.total_wait);
  EXPECT_LE(stats.longest_hold, stats.total_hold);
}

using ClientStats = OnRedis;

TEST(CountedTimes, GiveTheTotalAndLongestWaitAndHold) {
  redis_lock::detail::Counters counters;
  for (const auto time : {10ms, 30ms, 0ms}) {
    counters.acquired(time, false);
    counters.lease_ended(Kind::released, 2 * time);
  }
  const auto stats = counters.snapshot();
  EXPECT_EQ(stats.total_wait, 40ms);
  EXPECT_EQ(stats.longest_wait, 30ms);
  EXPECT_EQ(stats.total_hold, 80ms);
  EXPECT_EQ(stats.longest_hold, 60ms);
}

TEST_F(ClientStats, CountWhoWaitedForAnotherThread) {
  Lock lock{client, name};
  lock.lock();
  auto waiter = start_and_await_sleep([&] { const std::lock_guard guard{lock}; });
  lock.unlock();
  waiter.join();
  EXPECT_EQ(client.stats().acquired, 2U);
  EXPECT_EQ(client.stats().contended, 1U);
}

TEST_F(ClientStats, CountALossOnceWhoeverFindsItOut) {
  enum class Finder { renewal, extend, unlock };
  for (const auto finder : {Finder::renewal, Finder::extend, Finder::unlock}) {
    const auto before = client.stats().lost;
    Lock lock{client, name, finder == Finder::renewal ? renewed_for(300ms) : leased_for(60s)};
    lock.lock();
    redis.command("DEL", key);
    if (finder == Finder::renewal) {
      EXPECT_TRUE(eventually([&] { return client.stats().lost == before + 1; }));
    } else if (finder == Finder::extend) {
      EXPECT_EQ(error_of([&] { lock.extend(); }), errc::lease_lost);
    }
    std::error_code error;
    lock.unlock(error);
    EXPECT_EQ(error, errc::lease_lost);
    EXPECT_EQ(client.stats().lost, before + 1);
  }
  EXPECT_EQ(client.stats().released, 0U);
  expect_balanced(client.stats());
}

TEST_F(ClientStats, CountFailedOperations) {
  const Client nowhere{"unix:///nonexistent/socket?retry_for=0"};
  Lock lock{nowhere, name};
  EXPECT_EQ(error_of([&] { lock.lock(); }), errc::connection_failed);
  std::error_code error;
  EXPECT_FALSE(lock.try_lock(error));
  EXPECT_EQ(acquired(lock).error, errc::connection_failed);
  EXPECT_EQ(nowhere.stats().failed, 3U);
  EXPECT_EQ(nowhere.stats().timed_out, 0U);
  held_by_somebody();
  EXPECT_FALSE(Lock(client, name).try_lock());
  EXPECT_EQ(client.stats().failed, 0U) << "a lock that is held is no failure";
}

TEST_F(ClientStats, CountReconnectsAlsoOfRenewals) {
  const RedisServer server;
  Redis own{server.uri()};
  const Client other{server.uri()};
  Lock lock{other, name, renewed_for(renewable_lease)};
  const auto kill_connections = [&] {
    own.integer("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes");
  };
  lock.lock();
  EXPECT_EQ(other.stats().reconnects, 0U);
  kill_connections();
  EXPECT_TRUE(eventually([&] { return other.stats().reconnects >= 1; }));
  lock.unlock();
  const auto before = other.stats().reconnects;
  kill_connections();
  EXPECT_TRUE(lock.try_lock());
  EXPECT_GT(other.stats().reconnects, before);
}

class LockEvents : public OnRedis {
 protected:
  [[nodiscard]] Options traced(Options options) {
    options.on_event = [this](const Event& event) {
      kinds.add(event.kind);
      durations.add(event.duration);
    };
    return options;
  }

  SyncLog<Kind> kinds;
  SyncLog<std::chrono::nanoseconds> durations;
};

TEST_F(LockEvents, HaveTheTimesOfWaitAndHold) {
  held_by_somebody(60s);
  Lock lock{client, name, traced(leased_for(60s))};
  std::thread waiter{[&] { lock.lock(); }};
  EXPECT_TRUE(are_waiting(1));
  EXPECT_EQ(client.stats().contended, 0U) << "it is told when the call ends";
  std::this_thread::sleep_for(20ms);
  EXPECT_EQ(released_by("somebody"), 0);
  waiter.join();
  EXPECT_GE(client.stats().longest_wait, 20ms);
  std::this_thread::sleep_for(30ms);
  lock.extend();
  lock.unlock();
  ASSERT_THAT(kinds.values(), ElementsAre(Kind::acquired, Kind::renewed, Kind::released));
  const auto times = durations.values();
  EXPECT_GE(times[0], 20ms) << "the wait";
  EXPECT_GE(times[1], 30ms) << "held since then";
  EXPECT_GE(times[2], times[1]);
}

/// Threads and callbacks that share a lock object, with each way to pass it on.
TEST_F(LockEvents, AreSerialisedAndEachAcquisitionFollowsThePreviousEnd) {
  auto handing = with(&Options::local_handoffs, 8U), plain = renewed_for(60ms), deferring = plain;
  deferring.deferred_unlock = true;
  for (auto options : {handing, plain, deferring}) {
    std::atomic<int> inside{0}, overlaps{0}, negative{0}, held{0}, crossed{0};
    std::atomic<std::uint64_t> count{0};
    options.on_event = [&](const Event& event) {
      if (++inside > 1) ++overlaps;
      if (event.duration < 0ns) ++negative;
      if (event.kind == Kind::acquired && ++held > 1) ++crossed;
      if (event.kind == Kind::acquired) ++count;
      std::this_thread::sleep_for(std::chrono::microseconds{100});
      if (event.kind == Kind::released || event.kind == Kind::lost || event.kind == Kind::abandoned)
        --held;
      --inside;
    };
    const Client own{test_uri()};
    constexpr int threads = 3, rounds = 50;
    {
      Lock lock{own, name, options};
      in_threads(threads, [&](int) {
        for (int i = 0; i < rounds; ++i) {
          std::error_code ignored;
          lock.lock(ignored);
          lock.unlock(ignored);
          (void)acquired(lock);
        }
      });
      const auto acquisitions = own.stats().acquired;
      EXPECT_GT(acquisitions, 0U);
      EXPECT_TRUE(eventually([&] { return count == acquisitions && held == 0; }));
    }
    EXPECT_EQ(overlaps, 0);
    EXPECT_EQ(crossed, 0);
    EXPECT_EQ(negative, 0);
    EXPECT_GE(own.stats().total_wait, 0ns);
  }
}

TEST_F(LockEvents, ReportAFailedRelease) {
  RedisServer server;
  const Client own{server.uri("retry_for=0")};
  Lock lock{own, name, traced(leased_for(60s))};
  lock.lock();
  server.kill();
  EXPECT_EQ(error_of([&] { lock.extend(); }), errc::connection_failed);
  EXPECT_TRUE(lock.owns_lock()) << "its lease goes on";
  lock.unlock();
  EXPECT_THAT(kinds.values(), ElementsAre(Kind::acquired, Kind::abandoned));
  EXPECT_EQ(own.stats().abandoned, 1U);
}

// Losses.

class LockLoss : public OnRedis {
 protected:
  /// Counts what on_lost tells.
  [[nodiscard]] Options counted(Options options) {
    options.on_lost = [this](std::error_code error) {
      EXPECT_EQ(error, errc::lease_lost);
      ++losses;
    };
    return options;
  }
  std::atomic<int> losses{0};
};

TEST_F(LockLoss, IsReportedOnceForEachAcquisition) {
  Lock released{client, name + "-2", counted(leased_for(1s))};
  released.lock();
  released.unlock();
  const auto past_its_lease = steady_clock::now() + 1050ms;
  Lock lock{client, name, counted(renewed_for(300ms))};
  for (int times = 1; times <= 3; ++times) {
    lock.lock();
    redis.command("DEL", key);
    ASSERT_TRUE(eventually([&] { return losses == times; }));
    if (times == 1) std::this_thread::sleep_for(400ms);  // it is not told again when the lease ends
    lock.unlock();
  }
  EXPECT_FALSE(redis.exists(key)) << "a late renewal never re-creates a lost key";
  sleep_past(past_its_lease);
  EXPECT_EQ(losses, 3) << "the end of a released lease is not a loss";
}

TEST_F(LockLoss, WithoutServerIsReportedBeforeTheLeaseEnds) {
  bool in_time = false;
  for (int attempt = 0; attempt < 5 && !in_time; ++attempt) {  // a busy machine may be late
    RedisServer server;
    std::promise<steady_clock::time_point> reported;
    auto options = renewed_for(800ms);
    options.on_lost = [&](std::error_code) { reported.set_value(steady_clock::now()); };
    Lock lock{server.uri(), name, options};
    lock.lock();
    attempt % 2 == 0 ? server.kill() : server.pause();
    const auto reported_at = reported.get_future().get();
    EXPECT_FALSE(lock.owns_lock());
    // A watched lock expires a tenth of its lease before the lease is over.
    in_time = reported_at < lock.expires_at() + 80ms;
  }
  EXPECT_TRUE(in_time);
}

TEST_F(LockLoss, IsReportedIfTheReleaseFindsIt) {
  for (const bool has_thread : {true, false}) {
    Lock lock{client, name, counted(leased_for(60s))};
    losses = 0;
    std::unique_lock<Lock> guard;
    if (has_thread) lock.lock();
    if (!has_thread) guard = acquired(lock).guard;
    redis.command("DEL", key);
    has_thread ? lock.unlock() : guard.unlock();
    EXPECT_TRUE(eventually([&] { return losses == 1; })) << "with a thread: " << has_thread;
  }
}

/// It would hang if a mutex were held.
TEST_F(LockLoss, CallbacksMayUseTheLockAndTheClient) {
  std::atomic<int> kept{0}, lost{0};
  std::unique_ptr<Lock> lock;
  auto options = renewed_for(renewable_lease);
  options.on_event = [&](const Event& event) {
    // After the second event, the test may delete the key at any moment.
    if (event.kind == Kind::lost || kept == 2) return;
    EXPECT_TRUE(lock->owns_lock());
    EXPECT_EQ(lock->owner(), event.id);
    EXPECT_GE(client.stats().acquired, 1U);
    Lock other{client, name + "-2"};
    const std::lock_guard guard{other};
    ++kept;
  };
  options.on_lost = [&](std::error_code) {
    EXPECT_FALSE(lock->owns_lock());
    EXPECT_EQ(lock->owner(), std::nullopt);
    EXPECT_EQ(error_of([&] { lock->extend(); }), errc::lease_lost);
    std::error_code error;
    lock->unlock(error);
    EXPECT_EQ(error, errc::lease_lost);
    ++lost;
  };
  lock = std::make_unique<Lock>(client, name, options);
  lock->lock();
  EXPECT_GE(kept, 1);
  ASSERT_TRUE(eventually([&] { return kept == 2; }));
  redis.command("DEL", key);
  ASSERT_TRUE(eventually([&] { return lost == 1; }));
  EXPECT_TRUE(Lock(client, name).try_lock());
}

TEST_F(LockLoss, CallbackMayUnlockALockDueForRenewal) {
  Lock renewed{client, name + "-renewed", renewed_for(1800ms)};
  std::atomic<bool> unlocked{false};
  auto leased = leased_for(600ms);
  leased.on_lost = [&](std::error_code) {
    renewed.unlock();
    unlocked = true;
  };
  Lock lost{client, name, leased};
  renewed.lock();  // due after 600 ms, as the loss
  lost.lock();
  EXPECT_TRUE(eventually([&] { return unlocked.load(); }));
  EXPECT_FALSE(renewed.owns_lock());
}

}  // namespace
}  // namespace redis_lock_test
