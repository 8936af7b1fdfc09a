#pragma once

#include <atomic>
#include <chrono>
#include <cstddef>
#include <functional>
#include <future>
#include <memory>
#include <mutex>
#include <optional>
#include <shared_mutex>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#if __has_include(<catch2/catch_test_macros.hpp>)  // Catch2 3
#include <catch2/catch_template_test_macros.hpp>
#include <catch2/catch_test_macros.hpp>
#else
#include <catch2/catch.hpp>
#endif

#include <redis_lock/redis_lock.hpp>

#include "support/eventually.hpp"
#include "support/in_background.hpp"
#include "support/no_lock_analysis.hpp"
#include "support/redis_server.hpp"
#include "support/unique_name.hpp"

// Catch2's macros expand to what newer compilers call an extension.
#pragma GCC diagnostic ignored "-Wpedantic"

/// The fixtures that the cases for mutexes, shared mutexes and semaphores share.
namespace redis_lock_test {

using std::chrono::steady_clock;
using std::chrono::system_clock;

/// Gives each thread its own lock object for one name, as if each were a separate process. The
/// lock's constructor gets `arguments` after the name.
template <class Lock, class Nodes, std::size_t... arguments>
struct OfEachThread {
  using Type = Lock;
  explicit OfEachThread(Nodes made_over) : nodes(std::move(made_over)) {}

  const Nodes nodes;
  const std::string name = unique_name("conformance");
  std::mutex mutex;
  std::vector<std::pair<std::thread::id, std::unique_ptr<Type>>> locks;

  Type& get() {
    const std::lock_guard guard{mutex};
    for (auto& [thread, lock] : locks) {
      if (thread == std::this_thread::get_id()) return *lock;
    }
    return *locks.emplace_back(std::this_thread::get_id(), make_lock()).second;
  }
  [[nodiscard]] std::unique_ptr<Type> make_lock() const {
    if constexpr (std::is_convertible_v<Nodes, redisContext*>) {
      return std::make_unique<Type>(nodes, name, 30s);
    } else {
      return std::make_unique<Type>(nodes, name, arguments...);
    }
  }
};
/// One mutex that all threads share.
template <class Mutex>
struct OfAll {
  using Type = Mutex;
  OfAll() = default;
  template <class Server, class... Options>
  explicit OfAll(const Server& server, const Options&... options)
      : mutex(server, unique_name("conformance"), options...) {}
  Type mutex;
  Type& get() { return mutex; }
};

using StdSharedMutex = OfAll<std::shared_timed_mutex>;  // the oracle of SharedLock
struct SharedLockOfAll : OfAll<redis_lock::SharedLock> {
  SharedLockOfAll() : OfAll(test_uri()) {}
};
struct SharedLockOfEachThread : OfEachThread<redis_lock::SharedLock, redis_lock::Client> {
  SharedLockOfEachThread() : OfEachThread(redis_lock::Client{test_uri()}) {}
};

/// A clock whose is_steady is not a constant expression, which [time.clock.req] allows.
struct SettableClock : std::chrono::system_clock {
  using time_point = std::chrono::time_point<SettableClock>;
  static inline const bool is_steady = system_clock::now() < system_clock::time_point{};
  static time_point now() noexcept { return time_point{system_clock::now().time_since_epoch()}; }
};

inline constexpr std::chrono::seconds soon{10};

/// Runs `function` on another thread, and returns its result.
template <class Function>
auto elsewhere(Function&& function) {
  return in_background(std::forward<Function>(function)).get();
}

/// Calls `work(i)` on `count` threads at the same time, and joins them.
template <class Work>
void in_threads(int count, const Work& work) {
  std::vector<std::thread> threads;
  for (int i = 0; i < count; ++i) threads.emplace_back([&work, i] { work(i); });
  for (auto& thread : threads) thread.join();
}

/// Keeps the caller in its critical section for long enough that another thread would enter, if the
/// lock let it. An acquisition needs a round trip, so a stay of nanoseconds never overlaps.
inline void stay_inside() { std::this_thread::sleep_for(1ms); }

/// Counts the threads in a critical section, and checks that there are never more than `most`.
class Inside {
 public:
  explicit Inside(int most) : most_(most) {}
  ~Inside() { CHECK(overlaps_ == 0); }
  void enter_and_leave() {
    if (++now_ > most_) ++overlaps_;
    ++entered_;
    stay_inside();
    --now_;
  }
  [[nodiscard]] int entered() const { return entered_; }

 private:
  const int most_;
  std::atomic<int> now_{0}, overlaps_{0}, entered_{0};
};

/// Returns whether another thread finds the mutex free. Leaves it as it was.
template <class Fixture>
bool is_free(Fixture& fixture) {
  return elsewhere([&] {
    const bool taken = fixture.get().try_lock();
    if (taken) fixture.get().unlock();
    return taken;
  });
}

/// Makes a timed call, and returns whether it has acquired. Returns nothing if the server has
/// stalled at the deadline: the call then throws timed_out, but only after it has waited half a
/// second for the reply (see docs/errors.md). Any other error, or an earlier one, is rethrown.
inline std::optional<bool> unless_stalled(const std::function<bool()>& acquires) {
  const Stopwatch watch;
  try {
    return acquires();
  } catch (const redis_lock::Error& error) {
    // The limit is half a second, less a margin of 10 ms.
    if (error.code() != redis_lock::errc::timed_out || watch.elapsed() < 490ms) throw;
    return std::nullopt;
  }
}

/// Repeats a timed call until it has acquired.
inline void repeat_until_acquired(const std::function<bool()>& acquires) {
  while (!unless_stalled(acquires).value_or(false)) {
  }
}

/// Checks that timed calls on a busy lock fail, and not before their deadline on any clock.
template <class TryFor, class TryUntil>
void check_never_early(const TryFor& try_for, const TryUntil& try_until) {
  int stalls = 0;
  const auto check_fails = [&](const std::function<bool()>& acquires) {
    const auto has_acquired = unless_stalled(acquires);
    if (!has_acquired.has_value()) ++stalls;
    CHECK_FALSE(has_acquired.value_or(false));
  };
  const auto check = [&](auto now, auto time, const auto& acquires) {
    const auto start = now();
    check_fails(acquires);
    CHECK(now() - start >= time);
    CHECK(now() - start < time + soon);
  };
  for (const auto limit : {1ms, 20ms, 150ms})
    check(steady_clock::now, limit, [&] { return try_for(limit); });
  const std::chrono::duration<double> fraction{0.0305};
  check(steady_clock::now, fraction, [&] { return try_for(fraction); });
  const auto check_clock = [&](auto now) {
    const auto deadline = now() + 80ms;
    check_fails([&] { return try_until(deadline); });
    CHECK(now() >= deadline);
  };
  check_clock(steady_clock::now);
  check_clock(system_clock::now);
  check_clock(SettableClock::now);
  CHECK(stalls <= 2);  // more would be a fault of the library, not a stall
}

}  // namespace redis_lock_test
