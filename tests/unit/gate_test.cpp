#include <chrono>
#include <functional>
#include <stdexcept>
#include <thread>
#include <vector>

#include <gmock/gmock.h>

#include <redis_lock/detail/base/cancellation.hpp>
#include <redis_lock/detail/base/gate.hpp>

#include "support/await_sleep.hpp"

namespace redis_lock_test {
namespace {

using namespace redis_lock::detail;

Time in(std::chrono::milliseconds time) { return Time::clock::now() + time; }

[[nodiscard]] bool enter(Gate& gate, const redis_lock::detail::Deadline& deadline,
                         Cancellation* cancellation = nullptr) {
  const auto leave = [&] { gate.leave(); };
  return gate.enter(deadline, cancellation, FunctionRef<void()>{leave});
}

TEST(Gate, LetsOneIn) {
  Gate gate;
  Cancellation cancellation;
  cancellation.request();
  EXPECT_TRUE(gate.try_enter());
  EXPECT_FALSE(gate.try_enter());
  EXPECT_FALSE(enter(gate, never, &cancellation));
  gate.leave();
  EXPECT_TRUE(enter(gate, never, &cancellation)) << "no wait is cancelled";
  gate.leave();
  EXPECT_TRUE(enter(gate, Time::min()));
}

TEST(Gate, RefusesAtTheDeadlineAndNotBefore) {
  Gate gate;
  ASSERT_TRUE(gate.try_enter());
  const auto deadline = in(30ms);
  EXPECT_FALSE(enter(gate, deadline));
  EXPECT_GE(Time::clock::now(), deadline);
  EXPECT_FALSE(enter(gate, Time::min()));
  gate.leave();
  EXPECT_TRUE(gate.try_enter()) << "it was handed to a waiter that is gone";
}

TEST(Gate, StaysOccupiedIfTheClockOfAWaiterThrows) {
  Gate gate;
  ASSERT_TRUE(gate.try_enter());
  const std::function<Time()> broken_clock = []() -> Time { throw std::runtime_error("no time"); };
  EXPECT_THROW((void)enter(gate, {broken_clock, /*may_move=*/true}), std::runtime_error);
  EXPECT_FALSE(gate.try_enter());
  gate.leave();
  EXPECT_TRUE(gate.try_enter()) << "it was handed to a waiter that is gone";
}

TEST(Gate, IsClosedForeverOnlyIfNobodyIsInside) {
  Gate gate;
  ASSERT_TRUE(gate.try_enter());
  EXPECT_FALSE(gate.close_forever());
  gate.leave();
  EXPECT_TRUE(gate.close_forever());
  EXPECT_FALSE(gate.try_enter());
}

TEST(Gate, IsHandedOverWithoutComingOpenInBetween) {
  Gate gate;
  ASSERT_TRUE(gate.try_enter());
  std::jthread waiter{[&] { ASSERT_TRUE(enter(gate, never)); }};
  await_sleep();
  gate.leave();
  EXPECT_FALSE(gate.try_enter());
  waiter.join();
  EXPECT_FALSE(gate.try_enter());
  gate.leave();
  EXPECT_TRUE(gate.try_enter());
}

TEST(Gate, KeepsTheOrderOfArrivalWhenOneGivesUp) {
  Gate gate;
  std::vector<int> order;  // guarded by the gate
  Cancellation cancellation;
  ASSERT_TRUE(gate.try_enter());
  std::vector<std::jthread> waiters;
  for (int i = 0; i < 5; ++i) {
    waiters.emplace_back([&, i] {
      const bool entered = i == 1 ? enter(gate, in(1h), &cancellation) : enter(gate, never);
      EXPECT_EQ(entered, i != 1);
      if (!entered) return;
      order.push_back(i);
      gate.leave();
    });
    await_sleep();
  }
  cancellation.request();
  waiters.at(1).join();
  gate.leave();
  waiters.clear();
  EXPECT_THAT(order, ::testing::ElementsAre(0, 2, 3, 4));
}

TEST(Gate, StaysUsableWhenTimeoutsRaceWithHandoffs) {
  Gate gate;
  long refused = 0, entered = 0;  // both guarded by the gate: ThreadSanitizer looks on
  ASSERT_TRUE(gate.try_enter());
  std::vector<std::thread> threads;
  for (int thread = 0; thread < 4; ++thread) {
    threads.emplace_back([&] {
      long refused_here = 0;
      for (int i = 0; i < 1000; ++i) {
        if (!enter(gate, Time::clock::now() + std::chrono::microseconds{i % 50})) {
          ++refused_here;
          continue;
        }
        ++entered;
        std::this_thread::yield();
        gate.leave();
      }
      ASSERT_TRUE(enter(gate, never));
      refused += refused_here;
      gate.leave();
    });
  }
  std::this_thread::sleep_for(2ms);
  gate.leave();
  for (auto& thread : threads) thread.join();
  EXPECT_EQ(entered + refused, 4000);
  EXPECT_TRUE(gate.try_enter()) << "it was left to somebody who is gone";
}

struct PollingWaiter final : Gate::Waiter {
  void wake() noexcept override {}
};

TEST(Gate, AdmitsAReturningWaiterOnlyOnItsNextTurn) {
  PollingWaiter waiter;
  Gate gate;
  ASSERT_TRUE(gate.try_enter());
  for (int turn = 0; turn < 2; ++turn) {
    EXPECT_FALSE(gate.enqueue(waiter));
    EXPECT_FALSE(gate.try_enter_queued(waiter));
    gate.leave();
    EXPECT_TRUE(gate.try_enter_queued(waiter));
  }
}

TEST(Gate, ClosesAfterAWaiterThatEntersAsItGivesUp) {
  PollingWaiter waiter;
  Gate gate;
  ASSERT_TRUE(gate.try_enter());
  ASSERT_FALSE(gate.enqueue(waiter));
  ASSERT_TRUE(gate.leave_unordered());
  EXPECT_TRUE(gate.dequeue(waiter));
  EXPECT_FALSE(gate.try_enter());
}

TEST(Gate, DoesNotKeepALeavingThreadInsideBesideTheLastWaiter) {
  struct ScriptedWaiter final : Gate::Waiter {
    void wake() noexcept override { on_wake(); }
    std::function<void()> on_wake;
  };
  // wake() runs under the gate's mutex. So a thread that leaves during wake() stops halfway, with
  // the gate open. If that thread resumes before the last waiter enters, the round is repeated.
  bool has_resumed_early = true;
  for (int round = 0; has_resumed_early && round < 50; ++round) {
    has_resumed_early = false;
    Gate gate;
    std::thread leaver;
    ScriptedWaiter first, last;
    first.on_wake = [&] {
      leaver = start_and_await_sleep([&] { EXPECT_TRUE(gate.leave_unordered()); });
    };
    last.on_wake = [&] { has_resumed_early = true; };
    ASSERT_TRUE(gate.try_enter());
    ASSERT_FALSE(gate.enqueue(first));
    ASSERT_FALSE(gate.enqueue(last));
    gate.leave();
    while (!gate.try_enter_queued(last)) std::this_thread::yield();
    leaver.join();
  }
}

TEST(Gate, WakesAWaiterAgainThatANewcomerHasOvertaken) {
  struct CountingWaiter final : Gate::Waiter {
    void wake() noexcept override { ++wake_ups; }
    int wake_ups = 0;
  } waiter;
  Gate gate;
  ASSERT_TRUE(gate.try_enter() && !gate.enqueue(waiter));
  for (int round = 1; round <= 2; ++round) {
    for (int newcomer = 0; newcomer < 2; ++newcomer)
      ASSERT_TRUE(gate.leave_unordered() && gate.try_enter());
    EXPECT_EQ(waiter.wake_ups, round);
    EXPECT_FALSE(gate.try_enter_queued(waiter));
  }
}

}  // namespace
}  // namespace redis_lock_test
