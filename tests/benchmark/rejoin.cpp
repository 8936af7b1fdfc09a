/// Measures the CPU time that a process needs to set the keys of its QuorumLocks on a node that has
/// restarted empty, with 1,000 and with 10,000 locks.

#include <ctime>
#include <deque>
#include <iostream>

#include <redis_lock/quorum.hpp>

#include "measure.hpp"
#include "support/quorum.hpp"

namespace {

using namespace redis_lock_benchmark;

/// Returns the CPU milliseconds of a rejoin of `count` locks. Throws if a lock is lost.
double rejoin_cpu_ms(int count) {
  redis_lock_test::QuorumServers nodes{3};
  const auto clients = nodes.clients();
  std::deque<redis_lock::QuorumLock> locks;
  for (int i = 0; i < count; ++i) locks.emplace_back(clients, std::to_string(i)).lock();

  // Each lock finds the node down with its first renewal. The rejoin ends before the second one.
  nodes.server(2).kill();
  std::this_thread::sleep_for(redis_lock::Options{}.expire / 3 + 500ms);
  nodes.server(2).restart();
  const auto cpu_before = std::clock();
  const auto has_all_keys = [&] {
    std::this_thread::sleep_for(100ms);
    return nodes.redis(2).integer("DBSIZE") == count;
  };
  if (!redis_lock_test::eventually(has_all_keys)) throw std::runtime_error("a key is missing");
  std::this_thread::sleep_for(500ms);  // for the extensions that make the new keys count
  const auto cpu_ms = 1000 * static_cast<double>(std::clock() - cpu_before) / CLOCKS_PER_SEC;

  for (const auto& lock : locks) lock.throw_if_lost();
  return cpu_ms;
}

}  // namespace

int main() try {
  for (int i = 0; i < repetitions(3); ++i) {
    const auto few = rejoin_cpu_ms(1000);
    const auto many = rejoin_cpu_ms(10'000);
    report("rejoin_cpu_ms", "1,000 locks", few);
    report("rejoin_cpu_growth", "10,000 over 1,000", many / few);
  }
} catch (const std::exception& error) {
  std::cerr << error.what() << '\n';
  return 1;
}
