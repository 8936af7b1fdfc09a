/// Measures the CPU time that a process needs to renew 10,000 held locks.

#include <ctime>

#include <redis_lock/lock.hpp>

#include "measure.hpp"
#include "renewed.hpp"

int main() {
  using namespace redis_lock_benchmark;
  const RedisServer server;
  const Renewed<redis_lock::Lock> locks{
      server, 10'000, {}, [](int i) { return "renewed-" + std::to_string(i); }};
  // Each lock is renewed once in a third of its lease.
  constexpr std::chrono::duration<double> period = 10s;
  const auto cpu_before = std::clock();
  std::this_thread::sleep_for(period);
  const auto cpu_seconds = static_cast<double>(std::clock() - cpu_before) / CLOCKS_PER_SEC;
  if (!locks.all_owned()) return 1;
  report("renewal_cpu_percent", "10,000 locks", cpu_seconds / period.count() * 100);
}
