/// waiting [<waits>]
///
/// Waiting without a thread, beside threads that block, by turns: uncontended, a hand-off, and many idle waits.

#include <cstdlib>
#include <deque>
#include <future>
#include <mutex>

#include <sys/prctl.h>
#include <sys/resource.h>

#include <redis_lock/async.hpp>

#include "baseline.hpp"
#include "measure.hpp"
#include "support/eventually.hpp"
#include "support/no_lock_analysis.hpp"
#include "support/proxy.hpp"

namespace {

using namespace redis_lock_benchmark;
using redis_lock::async_lock;
using redis_lock::Client;
using redis_lock::Error;
using redis_lock::Lock;
using Guard = std::unique_lock<Lock>;

/// Between two uses. Without it, the next call would wait for the release before it, which no thread waits for.
constexpr auto pause = 100us;

/// How many turns each way of waiting has in one repetition.
constexpr int rounds = 10;

/// Appends to `times` how long some calls of lock() take.
void time_blocking(Lock& lock, Samples& times) {
  for (int i = 0; i < 30; ++i) {
    const auto start = Clock::now();
    lock.lock();
    times.push_back(microseconds(Clock::now() - start));
    lock.unlock();
    std::this_thread::sleep_for(pause);
  }
}

/// Appends to `times` how long some calls of async_lock() take until their callbacks run.
void time_callbacks(Lock& lock, Samples& times) {
  for (int i = 0; i < 30; ++i) {
    std::promise<void> done;
    const auto start = Clock::now();
    async_lock(lock, [&](const Error*, Guard guard) {
      times.push_back(microseconds(Clock::now() - start));
      guard.unlock();
      done.set_value();
    });
    done.get_future().wait();
    std::this_thread::sleep_for(pause);
  }
}

/// Appends to `times` how long some hand-offs take, from unlock() until the waiter has the lock.
template <class Wait>
void time_hand_offs(const RedisServer& server, Lock& holder, Samples& times, const Wait& wait) {
  redis_lock_test::Redis redis{server.endpoint()};
  for (int i = 0; i < 10; ++i) {
    holder.lock();
    std::promise<Clock::time_point> entered;
    auto future = entered.get_future();
    const auto waiter = wait(entered);
    while (redis.info("blocked_clients") == 0) std::this_thread::yield();
    std::this_thread::sleep_for(300us);
    const auto start = Clock::now();
    holder.unlock();
    times.push_back(microseconds(future.get() - start));
  }
}

struct Usage {
  double switches, cpu, memory, threads;
};
Usage used() {
  rusage usage{};
  ::getrusage(RUSAGE_SELF, &usage);
  return {static_cast<double>(usage.ru_nvcsw + usage.ru_nivcsw), cpu_time(CLOCK_PROCESS_CPUTIME_ID),
          number_in("/proc/self/status", "VmRSS:"), number_in("/proc/self/status", "Threads:")};
}

/// So many waits, each for a name of its own, which are then released in turn.
void measure_crowd(std::size_t count, bool with_threads) {
  const RedisServer server{redis_lock_test::any_transport, {"--maxclients", "20000"}};
  const Client client{server.endpoint()}, others{server.endpoint()};
  redis_lock_test::Redis redis{server.endpoint()};
  std::vector<std::unique_ptr<Lock>> holders, waiters;
  for (std::size_t i = 0; i < count; ++i) {
    const auto name = std::to_string(i);
    holders.push_back(std::make_unique<Lock>(others, name));
    holders.back()->lock();
    waiters.push_back(std::make_unique<Lock>(client, name));
  }
  std::atomic<std::size_t> entered{0};
  std::vector<std::thread> threads;
  const auto before = used();
  for (const auto& waiter : waiters) {
    if (with_threads) {
      threads.emplace_back([&] {
        const Guard guard{*waiter};
        ++entered;
      });
    } else {
      async_lock(*waiter, [&](const Error*, const Guard&) { ++entered; });
    }
  }
  while (static_cast<std::size_t>(redis.info("blocked_clients")) < count)
    std::this_thread::sleep_for(10ms);
  std::this_thread::sleep_for(4s);
  const auto idle = used();
  const auto seconds = 10.0;
  std::this_thread::sleep_for(10s);
  const auto later = used();
  const auto start = Clock::now();
  for (const auto& holder : holders) holder->unlock();
  while (entered < count) std::this_thread::sleep_for(200us);
  const auto taken = microseconds(Clock::now() - start) / 1000;
  for (auto& thread : threads) thread.join();
  const auto where = std::to_string(count) + (with_threads ? " threads" : " callbacks");
  report("waiting_memory_kib", where, {(idle.memory - before.memory) / static_cast<double>(count)});
  if (!with_threads) report("waiting_threads", where, {idle.threads - before.threads});
  report("waiting_switches_per_second", where, {(later.switches - idle.switches) / seconds});
  report("waiting_cpu_percent", where, {(later.cpu - idle.cpu) / seconds / 1e4});
  report("waiting_released_in_turn_ms", where, {taken});
}

/// So many free names are locked at once on a server that is 100 ms away, and wants a password: until all are held, over raw
/// connections that are opened, greet the server and send SET, each all at once.
void measure_burst(int count) {
  const RedisServer server{redis_lock_test::any_transport,
                           {"--maxclients", "20000", "--requirepass", "secret"},
                           "secret"};
  Samples ratios;
  for (int i = 0; i < repetitions(3); ++i) {
    redis_lock_test::Proxy far{server.endpoint()};
    far.delay_replies(100ms);
    auto bare = far.endpoint();
    bare.password.clear();
    auto start = Clock::now();
    {
      std::vector<std::unique_ptr<RawConnection>> connections;
      for (int name = 0; name < count; ++name)
        connections.push_back(std::make_unique<RawConnection>(bare));
      const auto ask_all = [&](const auto& command_of) {
        for (int name = 0; name < count; ++name)
          connections[static_cast<std::size_t>(name)]->send(command_of(std::to_string(name)));
        for (const auto& connection : connections) (void)connection->receive();
      };
      using redis_lock::detail::Commands;
      ask_all([](const std::string&) { return Commands{}.add({"AUTH", "secret"}).bytes(); });
      ask_all([](const std::string& name) {
        return Commands{}.add({"SET", "raw:" + name, "id", "NX", "PX", "100"}).bytes();
      });
    }
    const auto baseline = Clock::now() - start;

    const Client client{far.endpoint()};
    std::deque<Lock> locks;
    for (int name = 0; name < count; ++name) locks.emplace_back(client, std::to_string(name));
    std::atomic<int> granted{0}, failed{0};
    std::promise<void> done;
    start = Clock::now();
    for (auto& lock : locks) {
      async_lock(lock, [&](const Error* error, const Guard&) {
        if (error) ++failed;
        if (++granted == count) done.set_value();
      });
    }
    done.get_future().wait();
    ratios.push_back(failed == 0 ? microseconds(Clock::now() - start) / microseconds(baseline)
                                 : 1e9);
  }
  report("burst_over_raw", std::to_string(count) + " names, 100 ms away", ratios);
}

}  // namespace

int main(int argc, char** argv) {
  ::prctl(PR_SET_TIMERSLACK, 1000);
  rlimit descriptors{};
  ::getrlimit(RLIMIT_NOFILE, &descriptors);
  descriptors.rlim_cur = descriptors.rlim_max;
  ::setrlimit(RLIMIT_NOFILE, &descriptors);
  for (const auto transport : transports) {
    const RedisServer server{transport};
    const Client client{server.endpoint()};
    Lock lock{client, "waiting"}, holder{client, "waiting"};
    Samples uncontended, uncontended_us, handed, handed_us;
    for (int i = 0; i < repetitions(11); ++i) {
      Samples blocking, by_callback, to_thread, to_callback;
      for (int round = 0; round < rounds; ++round) {
        time_blocking(lock, blocking);
        time_callbacks(lock, by_callback);
        time_hand_offs(server, holder, to_thread, [&](auto& entered) {
          return std::async(std::launch::async, [&] {
            const Guard guard{lock};
            entered.set_value(Clock::now());
          });
        });
        time_hand_offs(server, holder, to_callback, [&](auto& entered) {
          return async_lock(lock, [&](const Error*, Guard guard) {
            const auto now = Clock::now();
            guard.unlock();
            entered.set_value(now);
          });
        });
      }
      uncontended.push_back(median(by_callback) / median(blocking));
      uncontended_us.push_back(median(by_callback));
      handed.push_back(median(to_callback) / median(to_thread));
      handed_us.push_back(median(to_callback));
    }
    report("callback_over_lock", name_of(transport), uncontended);
    report("callback_us", name_of(transport), uncontended_us);
    report("callback_handoff_over_thread", name_of(transport), handed);
    report("callback_handoff_us", name_of(transport), handed_us);
  }
  const auto count = static_cast<std::size_t>(argc > 1 ? std::atoi(argv[1]) : 1000);
  if (!only_published()) {
    measure_crowd(count, false);
    measure_crowd(count, true);
  }
  measure_burst(1500);  // last, as the memory that it frees would distort measure_crowd()
}
