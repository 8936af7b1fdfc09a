/// Measures a hand-off: the time from the call of unlock() until lock() returns in another process.
/// Two processes pass the lock back and forth. The baseline is an LPUSH that wakes a BLPOP.

#include <sys/prctl.h>

#include <redis_lock/lock.hpp>

#include "baseline.hpp"
#include "contend.hpp"

namespace {

using namespace redis_lock_benchmark;

constexpr Contention two_processes{Workers::processes, 2, 60, 300us};

/// Returns the median time from an LPUSH until the BLPOP that it wakes returns, in microseconds.
double wake_up_time(const redis_lock::Endpoint& endpoint) {
  redis_lock_test::Redis{endpoint}.command("LPUSH", "token-0", "1");
  const auto times = contend(two_processes, [&](int self) {
    return std::make_unique<RawWakeUp>(endpoint, "token-" + std::to_string(self),
                                       "token-" + std::to_string(1 - self));
  });
  return median(times.hand_offs);
}

}  // namespace

int main() {
  ::prctl(PR_SET_TIMERSLACK, 1000);
  for (int i = 0; i < repetitions(21); ++i) {
    for (const auto transport : transports) {
      const RedisServer server{transport};
      pin_to_separate_cores(server);
      const double baseline = wake_up_time(server.endpoint());
      const redis_lock::Client client{server.endpoint()};
      const auto library = contend_for<redis_lock::Lock>(two_processes, client, "hand-off");
      report("handoff_over_wake_up", name_of(transport), median(library.hand_offs) / baseline);
    }
  }
}
