// Runs the loop of "Shutting down" in docs/recipes.md in two threads that share one Lock, as they
// would share a std::timed_mutex.

#include <atomic>
#include <functional>
#include <thread>

#include <gtest/gtest.h>

#include <redis_lock/lock.hpp>

#include "support/eventually.hpp"
#include "support/redis.hpp"
#include "support/redis_server.hpp"

/// The loop of the page. CMakeLists.txt generates the definition.
void run_shutdown_loop(redis_lock::Lock& lock, const std::atomic<bool>& stopping,
                       const std::function<void()>& work);

namespace redis_lock_test {
namespace {

TEST(ShutdownLoop, ThreadDoesNotWorkAfterItsWaitHasTimedOut) {
  const RedisServer server;
  std::atomic<int> timeouts{0};
  redis_lock::Options options;
  options.on_wait_ended = [&](const redis_lock::EndedWait&) { ++timeouts; };
  redis_lock::Lock lock{server.uri("command_timeout=1m"), "import", options};

  // A step lasts until the shutdown, so the number of steps is that of simultaneous workers.
  std::atomic<bool> stopping{false};
  std::atomic<int> steps{0};
  const auto work = [&] {
    ++steps;
    while (!stopping) std::this_thread::sleep_for(1ms);
  };
  const auto loop = [&] { run_shutdown_loop(lock, stopping, work); };
  std::thread first{loop};
  std::thread second{loop};

  // Only a thread that has waited again after its first timeout can reach a second one.
  EXPECT_TRUE(eventually([&] { return steps > 1 || (steps == 1 && timeouts > 1); }));
  stopping = true;
  first.join();
  second.join();
  EXPECT_EQ(steps, 1);
  EXPECT_FALSE(Redis{server.endpoint()}.exists("lock:import"));
}

}  // namespace
}  // namespace redis_lock_test
