#pragma once

#include <chrono>
#include <cstdint>
#include <cstdlib>
#include <functional>
#include <map>
#include <random>
#include <stdexcept>
#include <string>
#include <utility>
#include <vector>

#include <redis_lock/detail/base/deadline.hpp>

namespace redis_lock_test {

/// The base of a simulation: events in virtual time, and random choices that depend only on a seed.
class Simulation {
 public:
  using Time = redis_lock::detail::Time;
  using Duration = Time::duration;
  using milliseconds = std::chrono::milliseconds;
  using microseconds = std::chrono::microseconds;
  struct Failed : std::runtime_error {
    using std::runtime_error::runtime_error;
  };

  /// Returns the seeds to run. REDIS_LOCK_SEEDS replaces their `usual_count`, and
  /// REDIS_LOCK_FIRST_SEED sets the first of them.
  [[nodiscard]] static std::vector<std::uint64_t> seeds(std::uint64_t usual_count) {
    const auto setting = [](const char* name, std::uint64_t usual) -> std::uint64_t {
      const auto* const text = std::getenv(name);
      return text ? std::strtoull(text, nullptr, 10) : usual;
    };
    std::vector<std::uint64_t> all;
    for (std::uint64_t i = 0; i < setting("REDIS_LOCK_SEEDS", usual_count); ++i)
      all.push_back(setting("REDIS_LOCK_FIRST_SEED", 22) + i);
    return all;
  }

 protected:
  static constexpr auto never = redis_lock::detail::never;

  explicit Simulation(std::uint64_t seed) : random_(seed) {}

  void run_until(Time end) {
    while (!events_.empty() && now_ < end) {
      const auto event = events_.extract(events_.begin());
      now_ = Time{Duration{event.key()}};
      ++steps_;
      event.mapped()();
    }
  }

  [[nodiscard]] std::int64_t any(std::int64_t from, std::int64_t to) {
    // The distributions of the standard differ between its libraries.
    return from + static_cast<std::int64_t>(random_() % static_cast<std::uint64_t>(to - from + 1));
  }
  [[nodiscard]] std::size_t any_of(std::size_t count) {
    return static_cast<std::size_t>(any(0, static_cast<std::int64_t>(count) - 1));
  }
  template <class T>
  [[nodiscard]] T one_of(const std::vector<T>& all) {
    return all[any_of(all.size())];
  }
  [[nodiscard]] bool chance(int percent) { return any(1, 100) <= percent; }
  [[nodiscard]] Duration between(Duration least, Duration most) {
    return Duration{any(least.count(), most.count())};
  }
  void in(Duration time, std::function<void()> run) {
    events_.emplace((now_ + time).time_since_epoch().count(), std::move(run));
  }
  [[nodiscard]] static double in_ms(Duration time) {
    return std::chrono::duration<double, std::milli>(time).count();
  }
  [[noreturn]] void fail(const std::string& what) const {
    throw Failed{what + " at " + std::to_string(in_ms(now_.time_since_epoch())) + " ms"};
  }

  Time now_{std::chrono::seconds{1}};
  std::uint64_t steps_ = 0;

 private:
  std::mt19937_64 random_;
  /// The pending events, by their time and then in the order of in(). The keys are plain numbers,
  /// because time points compare slowly in a sanitized build.
  std::multimap<Duration::rep, std::function<void()>> events_;
};

}  // namespace redis_lock_test
