/// Measures how late a timed wait ends, and how late a waiter acquires the lock after the lease of
/// a crashed holder has expired. Ten idle servers with the default `hz` of 10 have one waiter each.

#include <mutex>
#include <random>

#include <redis_lock/lock.hpp>

#include "measure.hpp"
#include "support/redis.hpp"

namespace {

using namespace redis_lock_benchmark;
using std::chrono::milliseconds;

constexpr int servers = 10, tries_on_each = 12;

double ms(Clock::duration time) { return microseconds(time) / 1000; }

/// Calls `one_try(redis, client)` many times, and returns its results, which are in milliseconds.
/// A random sleep before each call varies the call's position between two ticks of the server.
template <class Try>
Samples measure(const Try& one_try) {
  Samples all;
  std::mutex mutex;
  std::vector<std::thread> threads;
  for (unsigned i = 0; i < servers; ++i) {
    threads.emplace_back([&, i] {
      const RedisServer server{Transport::unix_socket};
      redis_lock_test::Redis redis{server.endpoint()};
      const redis_lock::Client client{server.endpoint()};
      std::mt19937 random{i};
      for (int j = 0; j < tries_on_each; ++j) {
        std::this_thread::sleep_for(milliseconds{random() % 100});
        const auto late = one_try(redis, client);
        const std::lock_guard guard{mutex};
        all.push_back(late);
      }
    });
  }
  for (auto& thread : threads) thread.join();
  return all;
}

double lateness_of_timeout(redis_lock_test::Redis& redis, const redis_lock::Client& client) {
  constexpr auto limit = 1s;
  redis.string("SET", "lock:held", "another", "PX", 60000LL);
  redis_lock::Lock lock{client, "held"};
  const auto end = Clock::now() + limit;
  (void)lock.try_lock_for(limit);
  return ms(Clock::now() - end);
}

double lateness_after_crash(redis_lock_test::Redis& redis, const redis_lock::Client& client) {
  redis_lock::Lock lock{client, "crashed"};
  const auto end = Clock::now() + 400ms;
  redis.string("SET", "lock:crashed", "another", "PX", 400LL);
  lock.lock();
  const auto acquired = Clock::now();
  lock.unlock();
  return ms(acquired - end);
}

}  // namespace

int main() {
  report("lateness_p99_ms", "timeout", quantile(measure(lateness_of_timeout), 0.99));
  report("lateness_p99_ms", "crash", quantile(measure(lateness_after_crash), 0.99));
}
