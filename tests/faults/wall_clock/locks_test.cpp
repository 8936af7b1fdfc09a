// Steps of the wall clock change nothing, except a deadline that the caller has given on that clock.

#include "stepping_clock.hpp"
#include "support/integration.hpp"
#include "support/quorum.hpp"

namespace redis_lock_test {
namespace {

using std::chrono::system_clock;

class WallClockSteps : public OnRedis, public ::testing::WithParamInterface<std::chrono::seconds> {
 protected:
  /// Returns whether the held `lock` is renewed beyond its first lease.
  [[nodiscard]] static bool is_kept(auto& lock) {
    const auto end = lock.expires_at() + renewable_lease;
    return eventually([&] { return lock.expires_at() > end || !lock.owns_lock(); }) &&
           lock.owns_lock();
  }

  const SteppingClock clock{GetParam()};
};
INSTANTIATE_TEST_SUITE_P(, WallClockSteps, ::testing::Values(-60s, 60s),
                         [](const auto& step) { return step.param < 0s ? "back" : "forward"; });

TEST_P(WallClockSteps, DoNotCostAHolderItsLock) {
  Lock holder{client, name, renewed_for(renewable_lease)}, rival{client, name};
  const std::lock_guard guard{holder};
  EXPECT_TRUE(is_kept(holder));
  EXPECT_FALSE(rival.try_lock());
}

TEST_P(WallClockSteps, DoNotCostAQuorumsHolderItsLock) {
  QuorumServers servers{3};
  QuorumLock holder{servers.clients(), name, renewed_for(renewable_lease)};
  const std::lock_guard guard{holder};
  EXPECT_TRUE(is_kept(holder));
}

TEST_P(WallClockSteps, DoNotChangeTheLimitOfASecondThreadOnOneObject) {
  Lock lock{client, name};
  std::unique_lock guard{lock};
  const Stopwatch watch;
  auto waiter = in_background([&] { return std::unique_lock{lock, 300ms}.owns_lock(); });
  EXPECT_EQ(waiter.wait_for(soon), std::future_status::ready);
  EXPECT_GE(watch.elapsed(), 300ms);
  guard.unlock();
  EXPECT_FALSE(waiter.get());
}

TEST_P(WallClockSteps, DoNotDelayTheWaiterAfterACrashedHolder) {
  held_by_somebody(500ms);
  Lock waiter{client, name};
  const Stopwatch watch;
  EXPECT_TRUE(std::unique_lock(waiter, patience).owns_lock());
  EXPECT_LT(watch.elapsed(), soon);
}

TEST_P(WallClockSteps, DoNotKeepALeaderFromItsNextTerm) {
  std::atomic<int> terms{0};
  const Stopwatch watch;
  const redis_lock::Leader leader{client, name,
                                  [&](const std::stop_token&, std::uint64_t) { ++terms; }};
  EXPECT_TRUE(eventually([&] { return terms >= 3; }));
  EXPECT_GE(watch.elapsed(), 150ms) << "the shortest two pauses";
}

TEST_P(WallClockSteps, DoNotChangeTheMaxWaitOfACache) {
  redis_lock::Cache cache{client};
  std::atomic<int> computing{0};
  std::atomic<bool> may_end{false};
  const auto get = [&] {
    const auto create = [&] {
      ++computing;
      may_end.wait(false);
      return "value";
    };
    return cache.get_or_create(name, 1min, create, {}, {.max_wait = 300ms});
  };
  const Stopwatch watch;
  const auto callers = {in_background(get), in_background(get), in_background(get)};
  // Each time that max_wait elapses, one more caller begins to compute.
  EXPECT_TRUE(eventually([&] { return computing == 3; }));
  EXPECT_GE(watch.elapsed(), 600ms);
  may_end = true;
  may_end.notify_all();
}

using DeadlineOnTheWallClock = OnRedis;

TEST_F(DeadlineOnTheWallClock, FollowsItsSteps) {
  Lock lock{client, name}, rival{client, name};
  std::unique_lock guard{lock};
  // The first waits in this process, and the second at the server.
  for (auto* const object : {&lock, &rival}) {
    const auto deadline = system_clock::now() + 3s;
    auto waiter = in_background([&] { return std::unique_lock{*object, deadline}.owns_lock(); });
    std::this_thread::sleep_for(50ms);
    step_wall_clock(-1h);
    EXPECT_EQ(waiter.wait_for(3500ms), std::future_status::timeout);
    step_wall_clock(1h);
    ASSERT_EQ(waiter.wait_for(soon), std::future_status::ready);
    EXPECT_FALSE(waiter.get());
  }
}

}  // namespace
}  // namespace redis_lock_test
