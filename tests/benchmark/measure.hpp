#pragma once

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <ctime>
#include <fstream>
#include <memory>
#include <string>
#include <thread>
#include <vector>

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

/// Returns whether to measure only the figures of docs/performance.md. `run.sh --publish` sets the
/// variable.
[[nodiscard]] inline bool only_published() {
  return std::getenv("REDIS_LOCK_BENCHMARK_ONLY_PUBLISHED") != nullptr;
}

/// Returns how often to repeat a measurement: `usual` times, or `published` times if only the
/// published figures are measured. REDIS_LOCK_BENCHMARK_REPETITIONS overrides both. If run.sh runs
/// this program in several passes, returns the share of one pass, which is at least 1.
[[nodiscard]] inline int repetitions(int usual, int published) {
  const auto variable_or = [](const char* name, int fallback) {
    const char* const value = std::getenv(name);
    return value ? std::max(1, std::stoi(value)) : fallback;
  };
  const int total =
      variable_or("REDIS_LOCK_BENCHMARK_REPETITIONS", only_published() ? published : usual);
  return std::max(1, total / variable_or("REDIS_LOCK_BENCHMARK_PASSES", 1));
}
[[nodiscard]] inline int repetitions(int usual) { return repetitions(usual, usual); }

/// Locks and unlocks `count` times.
template <class Locking>
void cycle(Locking& lock, int count = 1) {
  for (int i = 0; i < count; ++i) {
    lock.lock();
    lock.unlock();
  }
}

/// CPU time of this thread so far, or by CLOCK_PROCESS_CPUTIME_ID of this process, in microseconds.
[[nodiscard]] inline double cpu_time(clockid_t clock = CLOCK_THREAD_CPUTIME_ID) {
  timespec time{};
  ::clock_gettime(clock, &time);
  return static_cast<double>(time.tv_sec) * 1e6 + static_cast<double>(time.tv_nsec) / 1e3;
}

/// The smallest of the samples that is no less than the share `q` of them.
[[nodiscard]] inline double quantile(Samples samples, double q) {
  const auto rank = std::min(samples.size() - 1,
                             static_cast<std::size_t>(q * static_cast<double>(samples.size())));
  const auto at = samples.begin() + static_cast<Samples::difference_type>(rank);
  std::nth_element(samples.begin(), at, samples.end());
  return *at;
}

[[nodiscard]] inline double median(const Samples& samples) { return quantile(samples, 0.5); }

/// One line of JSON on the standard output, for report.py: what was measured (it knows the goals), in
/// which case, one value for each repetition.
inline void report(const std::string& figure, const std::string& where, const Samples& samples) {
  std::printf(R"({"figure": "%s", "case": "%s", "samples": [)", figure.c_str(), where.c_str());
  const char* separator = "";
  for (const double sample : samples) {
    std::printf("%s%.6g", separator, sample);
    separator = ", ";
  }
  std::puts("]}");
  std::fflush(stdout);
}

/// A number out of a status file of /proc, such as "Threads:" of /proc/self/status; 0 if it is not there.
inline double number_in(const std::string& status_file, const std::string& field) {
  std::ifstream status{status_file};
  for (std::string word; status >> word;) {
    if (word != field) continue;
    double number = 0;
    status >> number;
    return number;
  }
  return 0;
}

}  // namespace redis_lock_benchmark
