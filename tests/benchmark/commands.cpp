/// Measures how many commands the server runs for each contended acquisition of a Lock, with a
/// short queue and with a long one.

#include "commands.hpp"

int main() {
  using namespace redis_lock_benchmark;
  const RedisServer server;
  for (const int waiters : {2, 1000}) {
    for (int i = 0; i < repetitions(3); ++i) {
      const auto calls = commands_per_acquisition(server, waiters, std::max(1000, 2 * waiters));
      report("commands", std::to_string(waiters) + " waiters", sum(calls));
    }
  }
}
