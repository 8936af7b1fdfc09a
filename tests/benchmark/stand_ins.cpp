/// Measures how long a process needs to put the stand-ins of its locks in place after a restart
/// without data, and the CPU time that this takes, with 1,000 and with 10,000 locks. Also measures
/// the server's load if a snapshot has brought back another id for each of those locks.

#include <pthread.h>

#include <algorithm>
#include <atomic>
#include <ctime>
#include <deque>
#include <iostream>

#include <redis_lock/lock.hpp>

#include "measure.hpp"
#include "support/eventually.hpp"
#include "support/no_lock_analysis.hpp"
#include "support/proxy.hpp"
#include "support/redis.hpp"

namespace {

using namespace redis_lock_benchmark;
using redis_lock_test::Proxy;

constexpr auto round_trip = 1ms;  // report.py states this value
constexpr auto outage = 300ms;

/// Measures the CPU time of the library's threads, which are all except the thread that calls this
/// object and the thread of a proxy.
class LibraryClock {
 public:
  /// The `proxy` must pass on a command before the first call of elapsed_ms().
  explicit LibraryClock(Proxy& proxy) {
    proxy.intercept([of_proxy = of_proxy_](const auto&) {
      clockid_t own{};
      ::pthread_getcpuclockid(::pthread_self(), &own);
      *of_proxy = own;
      return redis_lock_test::Treatment{};
    });
  }

  [[nodiscard]] double elapsed_ms() const {
    return read_ms(CLOCK_PROCESS_CPUTIME_ID) - read_ms(CLOCK_THREAD_CPUTIME_ID) -
           read_ms(*of_proxy_);
  }

 private:
  [[nodiscard]] static double read_ms(clockid_t clock) {
    timespec time{};
    if (::clock_gettime(clock, &time) != 0)
      throw std::system_error(errno, std::generic_category(), "clock_gettime");
    return microseconds(std::chrono::seconds{time.tv_sec} + Clock::duration{time.tv_nsec}) / 1000;
  }

  std::shared_ptr<std::atomic<clockid_t>> of_proxy_ = std::make_shared<std::atomic<clockid_t>>();
};

/// Holds `count` locks during a crash of their server, and reports the figures as the case `where`.
/// The time counts from the launch of the new server. The CPU time includes the outage.
void measure(int count, const std::string& where) {
  RedisServer server;
  Proxy proxy{server.endpoint()};
  const LibraryClock cpu{proxy};
  const redis_lock::Client client{proxy.endpoint()};
  redis_lock::Options options;
  options.on_error = [](const redis_lock::Error&) {};  // each unlock reports the loss
  std::deque<redis_lock::Lock> locks;
  for (int i = 0; i < count; ++i) locks.emplace_back(client, std::to_string(i), options).lock();

  proxy.delay_replies(round_trip);
  const auto cpu_before = cpu.elapsed_ms();
  server.kill();
  std::this_thread::sleep_for(outage);
  const auto launched = Clock::now();
  server.restart();
  redis_lock_test::Redis redis{server.endpoint()};
  if (!redis_lock_test::eventually([&] { return redis.integer("DBSIZE") == count; }))
    throw std::runtime_error("a stand-in is missing");
  report("stand_ins_ms", where, microseconds(Clock::now() - launched) / 1000);
  std::this_thread::sleep_for(100ms);  // for the last replies
  report("stand_ins_cpu_ms", where, cpu.elapsed_ms() - cpu_before);
  proxy.delay_replies(0ms);  // the locks are released one by one
}

/// Returns the CPU time that the server has used since its start, in milliseconds.
[[nodiscard]] double cpu_ms_of(redis_lock_test::Redis& redis) {
  return 1000 *
         (std::stod(redis.info_text("used_cpu_sys")) + std::stod(redis.info_text("used_cpu_user")));
}

/// Holds `count` locks while their server returns from a snapshot with other ids, and reports the
/// server's load as the case `where`. The first period has the tries to take the keys. The second
/// has two renewals of each other id.
void measure_beside_other_ids(int count, const std::string& where) {
  constexpr auto period = 3s;
  RedisServer server;
  redis_lock_test::Redis redis{server.endpoint()};
  const redis_lock::Client client{server.endpoint()};
  redis_lock::Options options;
  options.on_error = [](const redis_lock::Error&) {};
  std::deque<redis_lock::Lock> locks;
  for (int i = 0; i < count; ++i)
    redis.command("SET", "lock:" + std::to_string(i), "earlier", "PX", 60'000);
  redis.say("SAVE");
  redis.say("FLUSHDB");
  for (int i = 0; i < count; ++i) locks.emplace_back(client, std::to_string(i), options).lock();

  server.restart();
  std::this_thread::sleep_for(period);
  const auto first_period_ms = cpu_ms_of(redis);
  std::this_thread::sleep_for(period);
  report("other_ids_first_cpu_ms", where, first_period_ms);
  report("other_ids_cpu_percent", where,
         100 * (cpu_ms_of(redis) - first_period_ms) / (microseconds(period) / 1000));
  const auto is_taken = [](const redis_lock::Lock& lock) {
    return lock.loss_reason() == redis_lock::LossReason::taken;
  };
  if (!std::ranges::all_of(locks, is_taken)) throw std::runtime_error("another id is missing");
}

}  // namespace

int main() try {
  for (int i = 0; i < repetitions(5); ++i) {
    measure(1000, "1,000 locks");
    measure(10'000, "10,000 locks");
  }
  for (int i = 0; i < repetitions(3); ++i) {
    measure_beside_other_ids(1000, "1,000 locks");
    measure_beside_other_ids(10'000, "10,000 locks");
  }
} catch (const std::exception& error) {
  std::cerr << error.what() << '\n';
  return 1;
}
