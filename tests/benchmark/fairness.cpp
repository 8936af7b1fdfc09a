/// Eight threads with Lock objects of their own: how long the unlucky wait, and whether the turns are
/// shared out evenly. Ideal is strict order: each waits for seven sections and seven hand-offs, as short as
/// those of raw hiredis with the same commands under the same load.

#include <sys/prctl.h>

#include <redis_lock/lock.hpp>

#include "contend.hpp"

namespace {

using namespace redis_lock_benchmark;

void measure(const RedisServer& server, const std::string& transport,
             std::chrono::microseconds section, int acquisitions, int runs) {
  const Contention contention{Workers::threads, 8, acquisitions, section};
  const auto others = contention.workers - 1;
  const auto where = transport + ", " + std::to_string(section.count()) + " us";
  Samples over_ideal, deferred_over_ideal, first_to_finish, raw_over_ideal, raw_first;
  for (int i = 0; i < runs; ++i) {
    const auto raw = contend_raw(contention, server.endpoint(), "fairness-raw");
    const redis_lock::Client client{server.endpoint()};
    const auto library = contend_for<redis_lock::Lock>(contention, client, "fairness-lib");
    redis_lock::Options options;
    options.deferred_unlock = true;
    const auto deferred =
        contend_for<redis_lock::Lock>(contention, client, "fairness-deferred", options);
    const double ideal = others * (median(raw.sections) + median(raw.hand_offs));
    over_ideal.push_back(quantile(library.waits, 0.99) / ideal);
    deferred_over_ideal.push_back(quantile(deferred.waits, 0.99) / ideal);
    raw_over_ideal.push_back(quantile(raw.waits, 0.99) / ideal);
    first_to_finish.push_back(library.first_to_finish);
    raw_first.push_back(raw.first_to_finish);
  }
  report("p99_wait", where, over_ideal);
  report("p99_wait_deferred", where, deferred_over_ideal);
  report("p99_wait_raw", where, raw_over_ideal);
  report("first_to_finish", where, first_to_finish);
  report("first_to_finish_raw", where, raw_first);
}

/// Measures a queue that takes several seconds: the longest wait, relative to the ideal wait in which
/// each other caller has one turn. Each caller has its own Client. A third of the callers have
/// `shortest_lease`, a third have a lease of 5 s, and the others have the default lease.
void measure_queue(const RedisServer& server, int callers, std::chrono::milliseconds section,
                   std::chrono::milliseconds shortest_lease) {
  const Contention contention{Workers::threads, callers, 3, section, 1};
  const auto times = contend(contention, [&](int self) {
    redis_lock::Options options;
    if (self % 3 > 0) options.expire = self % 3 == 1 ? shortest_lease : 5s;
    return std::make_unique<redis_lock::Lock>(server.uri(), "line", options);
  });
  const auto ideal = (callers - 1) * microseconds(section);
  const auto where = std::to_string(callers) + " x " + std::to_string(section.count()) +
                     " ms, leases from " + std::to_string(shortest_lease.count()) + " ms";
  report("longest_wait", where, {quantile(times.waits, 1) / ideal});
}

}  // namespace

int main() {
  ::prctl(PR_SET_TIMERSLACK, 1000);
  for (const auto transport : transports) {
    if (only_published() && transport != Transport::unix_socket) continue;
    const RedisServer server{transport};
    if (!only_published()) measure(server, name_of(transport), 100us, 200, repetitions(15));
    measure(server, name_of(transport), 2ms, 50, repetitions(7, 5));
  }
  const RedisServer server{Transport::unix_socket};
  if (!only_published()) measure_queue(server, 50, 100ms, 1s);
  measure_queue(server, 6, 985ms, 1s);
  measure_queue(server, 200, 50ms, 1s);
  // A lease below the purge window must not trigger purges, which would change the order.
  measure_queue(server, 200, 50ms, 300ms);
}
