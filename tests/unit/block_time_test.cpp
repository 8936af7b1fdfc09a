#include "one_waiter.hpp"

namespace redis_lock_test {
namespace {

/// How long a waiter lets the server block it.
class BlockTime : public OneWaiter {
 protected:
  using nanoseconds = std::chrono::nanoseconds;

  /// Returns the timeout of the first BLPOP, as text. The caller asks for the lease `expire`, and
  /// waits for at most `patience`.
  [[nodiscard]] std::string first(milliseconds expire,
                                  std::optional<milliseconds> lease_of_holder = {},
                                  nanoseconds patience = nanoseconds::max()) const {
    FakeRedis fresh;
    fresh.notices_cancellation_late = redis.notices_cancellation_late;
    fresh.cancelled_at = FakeClock::time + nanoseconds{1};
    fresh.hold("somebody", lease_of_holder);
    const auto deadline = patience == patience.max() ? never : FakeClock::time + patience;
    static_cast<void>(acquisition(expire, deadline).run(fresh));
    const auto timeouts = fresh.blpop_timeouts();
    return timeouts.size() == 1 ? timeouts.front() : "not one BLPOP";
  }
};

TEST_F(BlockTime, IsTheLeastOfItsLimits) {
  const struct {
    milliseconds expire;
    std::optional<milliseconds> lease_of_holder;
    nanoseconds patience;
    const char* timeout;
  } table[] = {
      {30s, {}, nanoseconds::max(), "3.000"},  // the longest
      {no_expiry, {}, nanoseconds::max(), "3.000"},
      {30s, 1h, 1h, "3.000"},
      {30s, 400ms, nanoseconds::max(), "0.405"},  // slightly longer than the holder's lease
      {30s, 2994ms, nanoseconds::max(), "2.999"},
      {30s, 10ms, 400ms, "0.015"},
      {30s, {}, 250ms, "0.250"},  // the time to the deadline, rounded up
      {30s, {}, 250ms + 1ns, "0.251"},
      {30s, {}, 1ns, "0.0011"},               // zero would be for ever
      {9s, {}, nanoseconds::max(), "3.000"},  // a third of the lease
      {3003ms, {}, nanoseconds::max(), "1.001"},
      {3s, {}, nanoseconds::max(), "1.000"},  // a second if the lease is short
      {1ms, {}, nanoseconds::max(), "1.000"}};
  for (const auto& [expire, lease_of_holder, patience, timeout] : table)
    EXPECT_EQ(first(expire, lease_of_holder, patience), timeout);
}

TEST_F(BlockTime, IsASecondWhereCancellationIsNoticedLate) {
  redis.notices_cancellation_late = true;
  EXPECT_EQ(first(30s), "1.000");
  EXPECT_EQ(first(30s, 400ms), "0.405");
}

TEST_F(BlockTime, KeepsItsBoundsWhateverTtlTheServerReports) {
  for (const auto& [left, timeout] : {std::pair{0LL, "0.005"},  // in its last millisecond
                                      {-2LL, "0.005"},          // freed in between
                                      {std::numeric_limits<long long>::max() - 1, "3.000"}}) {
    redis.reply_override = [ttl = left](const Exchange& exchange) {
      if (exchange.waits()) return Replies{nil(), status("OK"), integer(0)};
      return Replies{nil(), integer(ttl)};
    };
    ASSERT_TRUE(acquire(30s));
    EXPECT_EQ(redis.blpop_timeouts().back(), timeout);
  }
}

TEST_F(BlockTime, IsPassedToTheConnectionAsItsWait) {
  redis.hold("somebody", 10s);
  EXPECT_FALSE(acquire(30s, start + 7300ms));
  EXPECT_THAT(redis.blpop_timeouts(), ElementsAre("3.000", "3.000", "1.300"));
  ASSERT_EQ(redis.exchanges.size(), 4U);
  EXPECT_EQ(redis.exchanges[1].wait, 3000ms);
  EXPECT_EQ(redis.exchanges[3].wait, 1300ms);
}

/// A waiter on a borrowed connection. After one second, the lock passes to another client.
class OvertakenWaiter : public OneWaiter {
 protected:
  OvertakenWaiter() {
    redis.hold("first", 1h);
    redis.in(1s, [this] { redis.hold(next_holder, next_lease); });
  }

  std::optional<Time> wait_for(milliseconds patience, milliseconds expire = 30s) {
    redis.exchanges.clear();
    auto waiter = acquisition(expire, FakeClock::time + patience);
    waiter.allow_long_blpops();
    return waiter.run(redis);
  }

  /// Waits for `patience`, while the lock passes to a new id with this `suffix` every second.
  /// Returns the timeouts of the BLPOPs in seconds.
  std::vector<double> blpops_in_queue_of(const std::string& suffix, milliseconds patience) {
    for (auto at = 2s; at <= patience; ++at)
      redis.in(at, [=, this] { redis.hold(std::to_string(at.count()) + suffix, 30s); });
    EXPECT_FALSE(wait_for(patience));
    std::vector<double> all;
    for (const auto& text : redis.blpop_timeouts()) all.push_back(std::stod(text));
    return all;
  }
  /// Matches the timeout of a long BLPOP that had this length before its random cut.
  static auto cut_from(double seconds) {
    return ::testing::AllOf(::testing::Gt(0.75 * seconds), ::testing::Lt(seconds + 0.02));
  }

  std::string next_holder = "second";
  milliseconds next_lease = 1h;
};

TEST_F(OvertakenWaiter, KeepsShortBlpopsIfTheHolderOnlyRenews) {
  next_holder = "first";
  EXPECT_FALSE(wait_for(13s));
  EXPECT_THAT(redis.blpop_timeouts(), ElementsAre("3.000", "3.000", "3.000", "3.000", "1.000"));
}

TEST_F(OvertakenWaiter, BlocksLongerEachTimeButKeepsItsDeadline) {
  EXPECT_THAT(blpops_in_queue_of("", 200s),
              ElementsAre(3, 30.005, 3, cut_from(72), 12, ::testing::Gt(79)));
  EXPECT_EQ(now(), 200'000);
}

TEST_F(OvertakenWaiter, BlocksForAMinuteAtMostBesideBorrowedHolders) {
  for (const auto* const suffix : {"b0b0", "b0b0\x1fkept"}) {
    auto blpops = blpops_in_queue_of(suffix, 5min);
    blpops.resize(7);
    EXPECT_THAT(blpops, ElementsAre(3, 30.005, 3, cut_from(60), 12, cut_from(60), 12));
    EXPECT_NE(blpops[3], blpops[5]) << "waiters would stay in step";
  }
}

TEST_F(OvertakenWaiter, DoesNotCountTheTimeThatItHasWaitedForOneHolder) {
  next_holder = "first";
  redis.in(30min + 1s, [&] { redis.hold("crashes", 5s); });
  EXPECT_TRUE(wait_for(5h));
  EXPECT_THAT(std::stod(redis.blpop_timeouts().back()), cut_from(6));
}

TEST_F(OvertakenWaiter, GetsTheLockOfACrashedHolderWhenItsLeaseEnds) {
  next_lease = 12s;
  EXPECT_TRUE(wait_for(1min));
  EXPECT_EQ(now(), 13'005);
}

TEST_F(OvertakenWaiter, GetsItsFullLeaseAfterALongerWait) {
  redis.in(20s, [&] { redis.free(); });
  EXPECT_EQ(ms(wait_for(1min, 2s)), 22'000);
  EXPECT_EQ(redis.run({"PTTL", "lock:n"}).integer, 2000);
  EXPECT_THAT(redis.exchanges.at(2).commands,
              ::testing::Contains(Command{"SET", "lock:n", "mine", "NX", "PX", "4500"}))
      << "a paused waiter would only get a claim";
}

TEST_F(OvertakenWaiter, KeepsAGrantAfterAFirstBlpopThatOutlastedItsLease) {
  redis.in(800ms, [&] { redis.free(); });
  EXPECT_EQ(ms(wait_for(1min, 500ms)), 1300);
  EXPECT_EQ(redis.count(release_script), 0U);
}

TEST_F(OvertakenWaiter, BlocksBeyondAShortLease) {
  next_lease = 5s;
  EXPECT_TRUE(wait_for(1min));
  ASSERT_THAT(redis.blpop_timeouts(), ElementsAre("3.000", ::testing::_));
  EXPECT_THAT(std::stod(redis.blpop_timeouts().back()), cut_from(6));
}

TEST_F(OvertakenWaiter, BlocksOnceInAShortTimedWaitAndStillGetsItsLease) {
  redis.in(9s, [&] { redis.free(); });
  EXPECT_EQ(ms(wait_for(12s)), 39'000);
  EXPECT_THAT(redis.blpop_timeouts(), ElementsAre("12.000"));
}

TEST_F(OvertakenWaiter, BlocksOnceInAShortWaitOnAClockThatCanBeSet) {
  const std::function<Time()> deadline = [&] { return start + 5s; };
  Acquisition waiter{redis.keys, "mine", 30s, "1000", {deadline, /*may_move=*/true}};
  waiter.allow_long_blpops();
  EXPECT_FALSE(waiter.run(redis));
  EXPECT_THAT(redis.blpop_timeouts(), ElementsAre("5.000"));
}

TEST_F(OvertakenWaiter, StillNoticesACancellationWithinASecond) {
  redis.notices_cancellation_late = true;
  redis.cancelled_at = start + 5500ms;
  EXPECT_FALSE(wait_for(12s));
  EXPECT_EQ(now(), 6000);
}

}  // namespace
}  // namespace redis_lock_test
