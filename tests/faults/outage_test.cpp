// Outages: how long a caller waits for an unresponsive server, and that callers do not each wait
// for the same outage in turn.

#include <deque>

#include "faults.hpp"
#include "integration/async.hpp"

namespace redis_lock_test {
namespace {

/// A server behind a proxy that, while paused, accepts connections and passes nothing on, as a load
/// balancer does during a restart.
class BehindBalancer : public ::testing::Test {
 protected:
  static constexpr auto long_retry = "command_timeout=100&retry_for=1m";

  /// Begins an outage in which open connections are closed.
  void begin_restart() {
    proxy.drop_connections();
    EXPECT_TRUE(eventually([&] { return proxy.open() == 0; }));
    proxy.pause();
  }
  /// Checks that the call outlasts `time`, which must exceed its timeout, and then ends the outage.
  template <class Result>
  void expect_to_outlast(const std::future<Result>& call, milliseconds time = 500ms) {
    EXPECT_EQ(call.wait_for(time), std::future_status::timeout);
    proxy.resume();
  }

  const RedisServer server;
  Redis redis{server.endpoint()};
  Proxy proxy{server.endpoint()};
};

using Silence = BehindBalancer;

TEST_F(Silence, IsRetriedForALongRetryFor) {
  const Client client{proxy.uri(long_retry)};
  Lock blocking{client, "blocking"}, asynchronous{client, "asynchronous"};
  proxy.pause();
  auto wait = begin(asynchronous);
  auto call = in_background([&] { blocking.lock(); });
  expect_to_outlast(call);
  EXPECT_EQ(error_of([&] { call.get(); }), std::error_code{});
  EXPECT_TRUE(wait.get().guard.owns_lock());
}

TEST_F(Silence, IsNotRetriedWithTheDefaultRetryFor) {
  Lock lock{proxy.uri("command_timeout=100"), "job"};
  proxy.pause();
  const Stopwatch watch;
  EXPECT_EQ(error_of([&] { lock.lock(); }), errc::timed_out);
  EXPECT_LT(watch.elapsed(), redis_lock::Endpoint{}.retry_for);
}

TEST_F(Silence, EndsATimedCallAtItsDeadline) {
  Lock lock{proxy.uri(long_retry), "job"};
  proxy.pause();
  const Stopwatch watch;
  EXPECT_EQ(error_of([&] { return lock.try_lock_for(500ms); }), errc::timed_out);
  EXPECT_GE(watch.elapsed(), 500ms);
  EXPECT_LT(watch.elapsed(), soon);
}

TEST_F(Silence, EndsATimedCallOverTcpBeforeTheCommandTimeout) {
  Proxy over_tcp{server.endpoint(), Transport::tcp};
  Lock lock{over_tcp.uri("command_timeout=30s"), "job"};
  lock.lock();
  lock.unlock();
  over_tcp.pause();
  const Stopwatch watch;
  EXPECT_EQ(error_of([&] { return lock.try_lock_for(100ms); }), errc::timed_out);
  EXPECT_LT(watch.elapsed(), patience);
  over_tcp.resume();
}

TEST_F(Silence, DelaysAGuardedWriteUntilTheServerReplies) {
  // The timeout is long, because the write itself is not repeated if its reply is late.
  Lock lock{proxy.uri("command_timeout=1s&retry_for=1m&max_idle=0"), "job"};
  lock.lock();
  begin_restart();
  auto call = in_background(
      [&] { return lock.guarded_eval("return redis.call('INCR', KEYS[1])", {"count"}).integer; });
  expect_to_outlast(call, 1300ms);
  EXPECT_EQ(call.get(), 1);
}

TEST_F(Silence, DelaysAnUnlockAfterAnotherHasEndedWithItsLease) {
  const Client client{proxy.uri(long_retry)};
  Lock brief{client, "brief", leased_for(500ms)}, lasting{client, "lasting", leased_for(10min)};
  lasting.lock();
  brief.lock();
  proxy.pause();
  std::error_code error;
  brief.unlock(error);
  EXPECT_TRUE(error);
  auto call = in_background([&] { lasting.unlock(error); });
  expect_to_outlast(call);
  call.get();
  EXPECT_EQ(error, std::error_code{});
}

TEST_F(Silence, DelaysTheMarkerOfAFinishedJob) {
  std::promise<void> finished;
  auto call = in_background([&] {
    return redis_lock::call_once(Client{proxy.uri(long_retry)}, "job", 1h, [&] {
      proxy.pause();
      finished.set_value();
    });
  });
  finished.get_future().wait();
  expect_to_outlast(call);
  EXPECT_TRUE(call.get());
  EXPECT_TRUE(redis.exists("once:job"));
}

/// Each test makes `count` calls that take at least 200 ms to fail on their own, so in turn they
/// would take longer than `soon`.
class SharedOutage : public BehindBalancer {
 protected:
  static constexpr int count = 100;
  const Client client{proxy.uri("command_timeout=500")};
};

TEST_F(SharedOutage, DelaysOnlyTheFirstUnlock) {
  std::deque<Lock> locks;
  for (int i = 0; i < count; ++i)
    locks.emplace_back(client, std::to_string(i), leased_for(10min)).lock();
  Lock last{client, "last", leased_for(10min)};
  last.lock();
  proxy.pause();
  const Stopwatch watch;
  for (auto& lock : locks) {
    std::error_code error;
    lock.unlock(error);
    EXPECT_EQ(error, errc::timed_out);
  }
  EXPECT_LT(watch.elapsed(), soon);

  proxy.resume();
  EXPECT_TRUE(eventually([&] { return redis.command("KEYS", "lock:*").elements.size() == 1; }))
      << "the releases are delivered later";
  EXPECT_TRUE(last.locked());
  std::error_code error;
  last.unlock(error);
  EXPECT_FALSE(error) << "the outage is over";
}

TEST_F(SharedOutage, DelaysOnlyTheFirstUnlockOfALostLock) {
  std::deque<Lock> locks;
  for (int i = 0; i < count; ++i)
    locks.emplace_back(client, std::to_string(i), leased_for(500ms)).lock();
  proxy.pause();
  ASSERT_TRUE(eventually([&] { return !locks.back().owns_lock(); }));
  const Stopwatch watch;
  locks.clear();
  EXPECT_LT(watch.elapsed(), soon);
  proxy.resume();
}

TEST_F(SharedOutage, FailsAllThreadsOfALockTogether) {
  Lock lock{client, "job"};
  proxy.pause();
  const Stopwatch watch;
  in_threads(count, [&](int) { EXPECT_EQ(error_of([&] { lock.lock(); }), errc::timed_out); });
  EXPECT_LT(watch.elapsed(), soon);
  proxy.resume();
  EXPECT_TRUE(lock.try_lock_for(patience)) << "a later call asks Redis itself";
}

TEST_F(SharedOutage, FailsAllAsynchronousWaitsOfALockTogether) {
  std::atomic<int> failed{0};
  Lock lock{client, "job"};
  proxy.pause();
  for (int i = 0; i < count; ++i) {
    async_lock(lock, [&](const Error* error, std::unique_lock<Lock>) {
      if (error && error->code() == errc::timed_out) ++failed;
    });
  }
  EXPECT_TRUE(eventually([&] { return failed == count; }, soon));
  proxy.resume();
}

TEST_F(SharedOutage, FailsAllWaitersForAValueTogether) {
  // On a busy machine, the proxy needs more than the default timeouts for so many connections.
  redis_lock::Cache cache{
      Client{proxy.uri("connect_timeout=20s&command_timeout=20s&retry_for=200ms")}};
  redis.command("SET", "lock:cache:page", "somebody", "PX", 600'000);
  auto calls = in_background([&] {
    in_threads(count, [&](int) {
      EXPECT_EQ(error_of([&] { return cache.get_or_create("page", 1min, [] { return "own"; }); }),
                errc::connection_failed);
    });
  });
  EXPECT_TRUE(eventually([&] { return proxy.seen("GET") >= count; }));
  // Lets the replies arrive: a caller whose GET fails never joins the queue.
  EXPECT_EQ(calls.wait_for(300ms), std::future_status::timeout);
  proxy.refuse_connections();
  proxy.drop_connections();
  EXPECT_EQ(calls.wait_for(soon), std::future_status::ready);
}

TEST_F(SharedOutage, GivesALateCallerItsOwnRetryFor) {
  constexpr milliseconds retry_for{600};
  Lock lock{proxy.uri("retry_for=600ms"), "job"};
  proxy.refuse_connections();
  auto first = begin(lock);
  std::this_thread::sleep_for(retry_for / 2);
  const Stopwatch watch;
  EXPECT_EQ(error_of([&] { lock.lock(); }), errc::connection_failed);
  EXPECT_GE(watch.elapsed(), retry_for - clock_error);
}

TEST(WriteUnderSeveralLocks, IsRetriedOnlyUntilTheFirstOfThemExpires) {
  RedisServer server;
  redis_lock::MultiLock locks{Client{server.uri("retry_for=20s")}, {"a", "b"}, leased_for(60s)};
  locks.lock();
  locks.at("b").extend(1s);
  server.kill();
  const Stopwatch watch;
  EXPECT_THROW(locks.guarded_once("result", 1min, "return 1"), Error);
  EXPECT_LT(watch.elapsed(), soon);
  server.restart();
}

}  // namespace
}  // namespace redis_lock_test
