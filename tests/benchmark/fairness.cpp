/// Measures the longest waits in a queue, relative to the ideal wait, in which each other caller
/// has exactly one turn.

#include <future>

#include <sys/prctl.h>

#include <redis_lock/lock.hpp>

#include "baseline.hpp"
#include "contend.hpp"

namespace {

using namespace redis_lock_benchmark;

/// Measures the 99th percentile of the waits of eight threads. An ideal turn is as long as a
/// section and a hand-off of the raw lock that pushes a signal.
void measure_short_queue() {
  const RedisServer server{Transport::unix_socket};
  pin_to_separate_cores(server);
  const Contention contention{Workers::threads, 8, 50, 2ms};
  for (int i = 0; i < repetitions(5); ++i) {
    const auto raw = contend_for<RawSignallingLock>(contention, server.endpoint(), "raw");
    const redis_lock::Client client{server.endpoint()};
    const auto library = contend_for<redis_lock::Lock>(contention, client, "lib");
    const double ideal = (contention.workers - 1) * (median(raw.sections) + median(raw.hand_offs));
    report("p99_wait", "8 x 2 ms", quantile(library.waits, 0.99) / ideal);
  }
}

/// Returns the longest wait in a queue that takes several seconds. An ideal turn is as long as
/// `section`. Each caller has its own Client. A third of the callers have `shortest_lease`, a third
/// have a lease of 5 s, and the others have the default lease.
double longest_wait(int callers, std::chrono::milliseconds section,
                    std::chrono::milliseconds shortest_lease) {
  const RedisServer server{Transport::unix_socket};
  const Contention contention{Workers::threads, callers, 3, section, 1};
  const auto times = contend(contention, [&](int self) {
    redis_lock::Options options;
    if (self % 3 > 0) options.expire = self % 3 == 1 ? shortest_lease : 5s;
    return std::make_unique<redis_lock::Lock>(server.uri(), "line", options);
  });
  return quantile(times.waits, 1) / ((callers - 1) * microseconds(section));
}

/// The callers mostly sleep, so both queues can run at the same time, each on its own server.
void measure_long_queues() {
  auto few = std::async(std::launch::async, longest_wait, 6, 985ms, 1s);
  // A lease below the purge window must not trigger purges, which would change the order.
  report("longest_wait", "200 x 50 ms", longest_wait(200, 50ms, 300ms));
  report("longest_wait", "6 x 985 ms", few.get());
}

}  // namespace

int main() {
  ::prctl(PR_SET_TIMERSLACK, 1000);
  measure_long_queues();
  measure_short_queue();
}
