#pragma once

#include <chrono>
#include <cstdlib>
#include <stop_token>
#include <string>
#include <thread>

#include <sys/mman.h>

#include "faults/campaign/shared_file.hpp"

namespace redis_lock_test {

/// Returns the offset of the simulated wall clock. It applies to each process that has the functions
/// of the target redis_lock_stepped_clock: this one, and those that it starts afterwards.
inline campaign::WallClock& wall_clock_offset() {
  static campaign::WallClock offset{"/proc/self/fd/" +
                                    std::to_string(::memfd_create("wall-clock", 0))};
  [[maybe_unused]] static const int once =
      ::setenv("REDIS_LOCK_WALL_CLOCK", offset.path().c_str(), 1);
  return offset;
}

inline void step_wall_clock(std::chrono::nanoseconds step) { *wall_clock_offset() += step.count(); }

/// Steps the simulated wall clock every few milliseconds, so that each longer wait meets a step.
class SteppingClock {
 public:
  explicit SteppingClock(std::chrono::seconds step) {
    step_wall_clock(step);
    thread_ = std::jthread{[step](const std::stop_token& stop) {
      while (!stop.stop_requested()) {
        std::this_thread::sleep_for(std::chrono::milliseconds{5});
        step_wall_clock(step);
      }
    }};
  }

 private:
  std::jthread thread_;
};

}  // namespace redis_lock_test
