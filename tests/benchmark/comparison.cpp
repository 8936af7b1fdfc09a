/// Compares this library with other ways to lock, by turns:
///
/// - the time of one lock() and unlock() without contention, also relative to the floor;
/// - with eight contenders: turns per second, the longest wait, and server commands per turn.
///
/// The floor is a raw lock whose release pushes a signal. The other locks are a raw lock that
/// polls, and RedMutex if CMake has found redis-plus-plus.

#include <sys/prctl.h>

#include <functional>
#include <future>
#include <mutex>

#include <redis_lock/lock.hpp>

#include "baseline.hpp"
#include "measure.hpp"
#include "red_mutex.hpp"
#include "support/no_lock_analysis.hpp"

namespace {

using namespace redis_lock_benchmark;
using redis_lock::Endpoint;

// docs/performance.md states these values.
constexpr std::size_t contenders = 8;
constexpr auto work = 2ms;
constexpr auto run_time = 2s;

/// One way to lock. Each lock that `make` returns has connections of its own, as if it were in a
/// process of its own.
struct Candidate {
  std::string name;
  std::function<AnyLock()> make;
};

Candidate signalling(const Endpoint& endpoint) {
  return {"floor", [=] { return make_any<RawSignallingLock>(endpoint, "floor"); }};
}

Candidate library(const Endpoint& endpoint, bool deferred_unlock = false) {
  const std::string name = deferred_unlock ? "deferred_unlock" : "redis_lock";
  redis_lock::Options options;
  options.deferred_unlock = deferred_unlock;
  return {name,
          [=] { return make_any<redis_lock::Lock>(redis_lock::Client{endpoint}, name, options); }};
}

Candidate borrowed(const Endpoint& endpoint) {
  struct Connected {
    redis_lock_test::Context context;
  };
  struct BorrowingLock : Connected, redis_lock::Lock {
    explicit BorrowingLock(const Endpoint& server)
        : Connected{redis_lock_test::connect_hiredis(server)},
          Lock{context.get(), "borrowed", 30s} {}
  };
  return {"borrowed", [=] { return make_any<BorrowingLock>(endpoint); }};
}

Candidate polling(const Endpoint& endpoint, std::chrono::milliseconds interval) {
  const auto name = "polling " + std::to_string(interval.count()) + " ms";
  return {name, [=] { return make_any<RawPollingLock>(endpoint, name, interval); }};
}

#ifdef REDIS_LOCK_WITH_REDMUTEX
/// RedMutex::lock() sleeps for a random 0 to 5 ms before each attempt, including the first.
Candidate red_mutex(const Endpoint& endpoint) {
  return {"RedMutex", [=] {
            return make_any<sw::redis::RedMutex>(connect_redis_plus_plus(endpoint), "red-mutex");
          }};
}

/// RedMutex::try_lock() makes the same attempt without the sleep. Only for a free lock.
Candidate red_mutex_without_sleep(const Endpoint& endpoint) {
  return {"RedMutex try_lock", [=] {
            const auto mutex =
                std::make_shared<sw::redis::RedMutex>(connect_redis_plus_plus(endpoint), "red-try");
            const auto lock = [mutex] {
              if (!mutex->try_lock()) throw std::runtime_error("the RedMutex is held");
            };
            return AnyLock{lock, [mutex] { mutex->unlock(); }};
          }};
}

/// Returns the mean time of a free RedMutex under std::lock_guard, in microseconds. Its sleeps last
/// a random number of whole milliseconds, so a median would jump between two of them. They also
/// make it too slow to take turns with the other locks.
double guarded_red_mutex_time(const Endpoint& endpoint) {
  constexpr int cycles = 50;
  sw::redis::RedMutex mutex{connect_redis_plus_plus(endpoint), "red-guard"};
  cycle(mutex);  // connects, and loads the scripts
  const auto start = Clock::now();
  for (int i = 0; i < cycles; ++i) const std::lock_guard guard{mutex};
  return microseconds(Clock::now() - start) / cycles;
}
#endif

/// Measures one repetition without contention. Each repetition has a new server and new locks, so
/// that the quartiles include the differences between one start and the next.
void measure_alone(Transport transport) {
  const RedisServer server{transport};
  pin_to_separate_cores(server);
  const auto endpoint = server.endpoint();
  const std::vector<Candidate> candidates{
      signalling(endpoint),
      polling(endpoint, 1ms),
      library(endpoint),
      library(endpoint, /*deferred_unlock=*/true),
      borrowed(endpoint),
#ifdef REDIS_LOCK_WITH_REDMUTEX
      red_mutex_without_sleep(endpoint),
#endif
  };
  std::vector<AnyLock> locks;
  for (const auto& candidate : candidates) locks.push_back(candidate.make());
  const auto times = cycle_times(locks);
  const double floor_time = times.front();
  const auto report_cycle = [&](const std::string& name, double time) {
    const auto where = name + ", " + name_of(transport);
    report("cycle_us", where, time);
    report("cycle_over_floor", where, time / floor_time);
  };
  for (std::size_t i = 0; i < locks.size(); ++i) report_cycle(candidates[i].name, times[i]);
#ifdef REDIS_LOCK_WITH_REDMUTEX
  report_cycle("RedMutex lock_guard", guarded_red_mutex_time(endpoint));
#endif
}

/// Takes turns until `end`, and returns the wait for each turn in microseconds. A wait that is in
/// progress at `end` is completed and counted, so that a contender that never got the lock shows.
Samples take_turns(const AnyLock& lock, Clock::time_point end, std::chrono::milliseconds pause) {
  Samples waits;
  for (auto called = Clock::now(); called < end; called = Clock::now()) {
    lock.lock();
    waits.push_back(microseconds(Clock::now() - called));
    std::this_thread::sleep_for(work);
    lock.unlock();
    std::this_thread::sleep_for(pause);
  }
  return waits;
}

/// Measures one run, in which each contender pauses for `pause` between its turns. All contenders
/// run for the same time. With a fixed number of turns, the lucky ones would finish early, and
/// leave the lock to the others.
void run_contenders(const RedisServer& server, const Candidate& candidate,
                    std::chrono::milliseconds pause) {
  std::vector<AnyLock> locks;
  for (std::size_t i = 0; i < contenders; ++i) {
    locks.push_back(candidate.make());
    cycle(locks.back());  // connects, and loads the scripts
  }
  redis_lock_test::Redis redis{server.endpoint()};
  redis.reset_stats();

  const auto start = Clock::now();
  std::vector<std::future<Samples>> threads;
  for (const auto& lock : locks) {
    threads.push_back(std::async(std::launch::async, take_turns, lock, start + run_time, pause));
  }
  Samples waits;
  for (auto& thread : threads) {
    const auto own = thread.get();
    waits.insert(waits.end(), own.begin(), own.end());
  }
  const auto seconds = microseconds(Clock::now() - start) / 1e6;
  const auto turns = static_cast<double>(waits.size());
  double commands = 0;
  for (const auto& [command, calls] : redis.calls()) commands += static_cast<double>(calls);

  const auto where = candidate.name + ", pause " + std::to_string(pause.count()) + " ms";
  report("turns_per_second", where, turns / seconds);
  report("longest_wait_ms", where, quantile(waits, 1) / 1000);
  report("commands_per_turn", where, commands / turns);
}

void measure_contention() {
  const RedisServer server{Transport::unix_socket};
  pin_to_separate_cores(server);
  const std::vector<Candidate> candidates{
      library(server.endpoint()),       borrowed(server.endpoint()),
      signalling(server.endpoint()),    polling(server.endpoint(), 1ms),
      polling(server.endpoint(), 10ms),
#ifdef REDIS_LOCK_WITH_REDMUTEX
      red_mutex(server.endpoint()),
#endif
  };
  for (int repetition = 0; repetition < repetitions(3); ++repetition) {
    for (const auto pause : {0ms, 2ms}) {
      for (const auto& candidate : candidates) run_contenders(server, candidate, pause);
    }
  }
}

}  // namespace

int main() {
  ::prctl(PR_SET_TIMERSLACK, 1000);
#ifdef REDIS_LOCK_WITH_REDMUTEX
  for (const int number :
       {sw::redis::VERSION_MAJOR, sw::redis::VERSION_MINOR, sw::redis::VERSION_PATCH}) {
    report("version", "redis-plus-plus", number);
  }
#endif
  for (int repetition = 0; repetition < repetitions(21); ++repetition) {
    for (const auto transport : transports) measure_alone(transport);
  }
  measure_contention();
}
