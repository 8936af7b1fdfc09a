// The timed waits of the operating-system layer sleep for their time, while the wall clock is set
// back or forward. The exit status is 0 if they do.

#include <chrono>
#include <cstdio>
#include <exception>
#include <mutex>
#include <thread>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/system.hpp>

#include "stepping_clock.hpp"

namespace {

using namespace std::chrono_literals;
using redis_lock::detail::Clock;

bool condition_variable_sleeps_until_its_time() {
  std::mutex mutex;
  redis_lock::detail::ConditionVariable wake;
  std::unique_lock guard{mutex};
  const auto end = Clock::now() + 200ms;
  int checks = 0;
  wait_until(wake, guard, end, [&] { return ++checks > 10; });
  return checks <= 10 && Clock::now() >= end;
}

bool fork_guard_gives_up_after_half_a_second() {
  using redis_lock::detail::system::ForkGuard;
  const ForkGuard occupying;
  const auto start = Clock::now();
  std::thread{[] { const ForkGuard waiting; }}.join();
  return Clock::now() - start >= 500ms;
}

}  // namespace

int main() try {
  for (const auto step : {-60s, 60s}) {
    const redis_lock_test::SteppingClock clock{step};
    std::puts(step < 0s ? "The clock is set back" : "The clock is set forward");
    if (!condition_variable_sleeps_until_its_time()) return 1;
    if (!fork_guard_gives_up_after_half_a_second()) return 2;
  }
} catch (const std::exception& error) {
  std::puts(error.what());
  return 3;
}
