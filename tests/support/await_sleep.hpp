#pragma once

#include <atomic>
#include <stdexcept>
#include <thread>

#include "child.hpp"
#include "eventually.hpp"

namespace redis_lock_test {

/// Returns when all other threads have been blocked for a while.
inline void await_sleep() {
  int times = 0;
  const bool asleep = eventually([&] {
    times = all_others_sleep() ? times + 1 : 0;
    return times == 5;
  });
  if (!asleep) throw std::runtime_error("a thread does not sleep");
}

/// Runs `work` on a new thread, and returns that thread when it has started and gone to sleep, for
/// example in lock(). The caller must join the thread.
template <class Work>
[[nodiscard]] std::thread start_and_await_sleep(const Work& work) {
  std::atomic<bool> has_started{false};
  std::thread thread{[&has_started, work] {
    has_started = true;
    work();
  }};
  if (!eventually([&] { return has_started.load(); }))
    throw std::runtime_error("a thread does not start");
  await_sleep();
  return thread;
}

}  // namespace redis_lock_test
