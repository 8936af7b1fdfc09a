#pragma once

#include <algorithm>
#include <atomic>
#include <cerrno>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <functional>
#include <memory>
#include <stdexcept>
#include <string>
#include <system_error>
#include <thread>
#include <vector>

#include <sched.h>

#include "support/redis_server.hpp"

namespace redis_lock_benchmark {

using namespace std::chrono_literals;
using redis_lock_test::RedisServer;
using redis_lock_test::Transport;
using Clock = std::chrono::steady_clock;
using Samples = std::vector<double>;

inline constexpr Transport transports[] = {Transport::unix_socket, Transport::tcp};

[[nodiscard]] inline const char* name_of(Transport transport) {
  return transport == Transport::unix_socket ? "unix" : "tcp";
}

[[nodiscard]] inline double microseconds(Clock::duration time) {
  return std::chrono::duration<double, std::micro>(time).count();
}

/// Returns how often to repeat a measurement: `usual` times, unless the environment variable
/// REDIS_LOCK_BENCHMARK_REPETITIONS gives another number.
[[nodiscard]] inline int repetitions(int usual) {
  const char* const count = std::getenv("REDIS_LOCK_BENCHMARK_REPETITIONS");
  return count ? std::max(1, std::stoi(count)) : usual;
}

/// Returns the numbers of the cores that the program was allowed to use when it first called this
/// function.
[[nodiscard]] inline const std::vector<std::size_t>& allowed_cores() {
  static const auto cores = [] {
    cpu_set_t allowed{};
    ::sched_getaffinity(0, sizeof allowed, &allowed);
    std::vector<std::size_t> numbers;
    for (std::size_t core = 0; core < CPU_SETSIZE; ++core) {
      if (CPU_ISSET(core, &allowed)) numbers.push_back(core);
    }
    return numbers;
  }();
  return cores;
}

/// Pins `server` to the second allowed core, and the calling thread to the first. Threads and
/// processes that the calling thread starts later inherit its core, so call this function before
/// constructing a Client.
///
/// The time of a round trip depends on whether client and server share a core. Without pinning,
/// the scheduler can change that at any moment, even between a measurement and its baseline.
inline void pin_to_separate_cores(const RedisServer& server) {
  const auto& cores = allowed_cores();
  if (cores.size() < 2) throw std::runtime_error("this benchmark needs two cores");
  const auto pin = [](pid_t thread, std::size_t core) {
    cpu_set_t only{};
    CPU_SET(core, &only);
    if (::sched_setaffinity(thread, sizeof only, &only) != 0)
      throw std::system_error(errno, std::generic_category(), "sched_setaffinity");
  };
  pin(::gettid(), cores[0]);
  pin(server.pid(), cores[1]);
}

/// Locks and unlocks `count` times.
template <class Locking>
void cycle(Locking& lock, int count = 1) {
  for (int i = 0; i < count; ++i) {
    lock.lock();
    lock.unlock();
  }
}

/// Returns the quantile `q` of the samples, for example their maximum if `q` is 1.
[[nodiscard]] inline double quantile(Samples samples, double q) {
  const auto rank = std::min(samples.size() - 1,
                             static_cast<std::size_t>(q * static_cast<double>(samples.size())));
  const auto at = samples.begin() + static_cast<Samples::difference_type>(rank);
  std::nth_element(samples.begin(), at, samples.end());
  return *at;
}

[[nodiscard]] inline double median(const Samples& samples) { return quantile(samples, 0.5); }

/// A lock of any type.
struct AnyLock {
  std::function<void()> lock, unlock;
};

template <class Locking, class... Arguments>
[[nodiscard]] AnyLock make_any(const Arguments&... arguments) {
  const auto lock = std::make_shared<Locking>(arguments...);
  return {[lock] { lock->lock(); }, [lock] { lock->unlock(); }};
}

/// Returns for each lock the median time of one lock() and unlock(), in microseconds. Sleeps for
/// `pause` before each lock(), and does not count that time.
///
/// The locks take turns of a few cycles, so that whatever slows the machine slows all of them.
[[nodiscard]] inline Samples cycle_times(const std::vector<AnyLock>& locks,
                                         std::chrono::microseconds pause = {}) {
  constexpr int turns = 50, cycles_per_turn = 10;
  std::vector<Samples> times(locks.size());
  for (int turn = 0; turn < turns; ++turn) {
    for (std::size_t i = 0; i < locks.size(); ++i) {
      cycle(locks[i]);  // the server may still be busy with the previous lock
      for (int j = 0; j < cycles_per_turn; ++j) {
        std::this_thread::sleep_for(pause);
        const auto start = Clock::now();
        cycle(locks[i]);
        times[i].push_back(microseconds(Clock::now() - start));
      }
    }
  }
  Samples medians;
  for (const auto& each : times) medians.push_back(median(each));
  return medians;
}

/// Prints one sample of `figure` in the case `where`, as a line of JSON for report.py. Thread-safe.
inline void report(const std::string& figure, const std::string& where, double sample) {
  std::printf("{\"figure\": \"%s\", \"case\": \"%s\", \"sample\": %.6g}\n", figure.c_str(),
              where.c_str(), sample);
  std::fflush(stdout);
}

}  // namespace redis_lock_benchmark
