/// Measures how much `local_handoffs` raises the throughput of eight threads that share one Lock
/// object, and do no work while they hold it. The threads are not pinned, because they are meant to
/// run in parallel.

#include <redis_lock/lock.hpp>

#include "measure.hpp"

namespace {

using namespace redis_lock_benchmark;

/// Returns the acquisitions per microsecond of all threads together.
double rate(redis_lock::Lock& mutex) {
  std::atomic<bool> stop{false};
  long long acquired = 0;  // guarded by the mutex
  std::vector<std::thread> threads;
  const auto start = Clock::now();
  for (int i = 0; i < 8; ++i) {
    threads.emplace_back([&] {
      while (!stop.load(std::memory_order_relaxed)) {
        mutex.lock();
        ++acquired;
        mutex.unlock();
      }
    });
  }
  std::this_thread::sleep_for(150ms);
  stop = true;
  for (auto& thread : threads) thread.join();
  return static_cast<double>(acquired) / microseconds(Clock::now() - start);
}

redis_lock::Options with_handoffs(unsigned count) {
  redis_lock::Options options;
  options.local_handoffs = count;
  return options;
}

}  // namespace

int main() {
  for (const auto transport : transports) {
    const RedisServer server{transport};
    const redis_lock::Client client{server.endpoint()};
    redis_lock::Lock none{client, "shared"}, some{client, "shared", with_handoffs(64)};
    for (int i = 0; i < repetitions(11); ++i) {
      const double without = rate(none), with_64 = rate(some);
      report("local_64_over_0", name_of(transport), with_64 / without);
    }
  }
}
