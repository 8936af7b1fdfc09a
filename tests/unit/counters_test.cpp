#include <chrono>

#include <gtest/gtest.h>

#include <redis_lock/detail/base/counters.hpp>

namespace redis_lock_test {
namespace {

using namespace std::chrono_literals;

TEST(TotalTimes, StartAgainInsteadOfOverflowing) {
  redis_lock::detail::Counters counters;
  const auto expect_after_adding = [&](auto time, std::chrono::nanoseconds total) {
    counters.acquired(time, false);
    counters.lease_ended(redis_lock::Event::Kind::released, time);
    EXPECT_EQ(counters.snapshot().total_wait, total);
    EXPECT_EQ(counters.snapshot().total_hold, total);
  };
  constexpr auto most = std::chrono::nanoseconds::max();
  expect_after_adding(most - 1s, most - 1s);
  expect_after_adding(1s, most);
  expect_after_adding(1ns, 0s);
  expect_after_adding(3s, 3s);
}

}  // namespace
}  // namespace redis_lock_test
