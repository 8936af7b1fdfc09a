#include <gtest/gtest.h>

#include <redis_lock/detail/net/round_trips.hpp>

namespace redis_lock_test {
namespace {

using namespace redis_lock::detail;
using namespace std::chrono_literals;

TEST(RoundTrips, ReplyTimeoutIsFourTimesTheLongestRecentRoundTrip) {
  RoundTrips round_trips;
  EXPECT_EQ(round_trips.reply_timeout(1min), 500ms) << "nothing is known";
  round_trips.add(300ms);
  for (int i = 0; i < 15; ++i) round_trips.add(1ms);
  EXPECT_EQ(round_trips.reply_timeout(1min), 1200ms);
  EXPECT_EQ(round_trips.reply_timeout(1s), 1s);
  round_trips.add(1ms);
  EXPECT_EQ(round_trips.reply_timeout(1min), 500ms) << "the long one is forgotten";
}

}  // namespace
}  // namespace redis_lock_test
