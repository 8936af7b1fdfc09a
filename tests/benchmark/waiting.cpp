/// Measures async_lock():
///
/// - of a free lock, relative to lock();
/// - in a hand-off, relative to a hand-off to lock();
/// - of many free locks at once, relative to raw connections;
/// - of many locks whose holder has crashed.

#include <deque>
#include <future>
#include <mutex>

#include <sys/prctl.h>
#include <sys/resource.h>

#include <redis_lock/async.hpp>

#include "baseline.hpp"
#include "measure.hpp"
#include "support/no_lock_analysis.hpp"
#include "support/proxy.hpp"

namespace {

using namespace redis_lock_benchmark;
using redis_lock::async_lock;
using redis_lock::Client;
using redis_lock::Error;
using redis_lock::Lock;
using Guard = std::unique_lock<Lock>;

/// The sleep between two acquisitions. A callback does not wait for the reply to its release, so
/// without the sleep, the time of the next acquisition would include that release.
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

/// Measures one repetition of both comparisons with lock(), on a new server.
void compare_with_blocking(Transport transport) {
  const RedisServer server{transport};
  pin_to_separate_cores(server);
  const Client client{server.endpoint()};
  Lock lock{client, "waiting"}, holder{client, "waiting"};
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
  report("callback_over_lock", name_of(transport), median(by_callback) / median(blocking));
  report("callback_handoff_over_thread", name_of(transport),
         median(to_callback) / median(to_thread));
}

/// Measures the time to acquire `count` free locks at once, on a server that has a round trip of
/// 100 ms and needs a password. The baseline opens `count` raw connections, sends AUTH on all of
/// them, and then sends SET on all of them.
void measure_burst(int count) {
  const RedisServer server{redis_lock_test::any_transport,
                           {"--maxclients", "20000", "--requirepass", "secret"},
                           "secret"};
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
      const auto send_to_all = [&](const auto& command_of) {
        for (int name = 0; name < count; ++name)
          connections[static_cast<std::size_t>(name)]->send(command_of(std::to_string(name)));
        for (const auto& connection : connections) (void)connection->receive();
      };
      using redis_lock::detail::Commands;
      send_to_all([](const std::string&) { return Commands{}.add({"AUTH", "secret"}).bytes(); });
      send_to_all([](const std::string& name) {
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
    const auto library = Clock::now() - start;
    if (failed > 0) throw std::runtime_error("async_lock() of a free lock failed");
    report("burst_over_raw", std::to_string(count) + " locks",
           microseconds(library) / microseconds(baseline));
  }
}

/// Measures the longest time from the expiry of a lease to the grant. One Client waits for `count`
/// locks that expire within a second, on a server that has a round trip of 30 ms.
void measure_takeover(int count) {
  const RedisServer server;
  redis_lock_test::Redis redis{server.endpoint()};
  redis_lock_test::Proxy distant{server.endpoint()};
  distant.delay_replies(30ms);
  const Client client{distant.endpoint()};
  std::deque<std::promise<Clock::duration>> delays;
  std::deque<Lock> locks;
  const auto start = Clock::now();
  for (int i = 0; i < count; ++i) {
    const auto name = std::to_string(i);
    const auto expiry = start + 5s + 1000ms * i / count;
    redis.command("SET", "lock:" + name, "crashed", "PX",
                  std::to_string((expiry - Clock::now()) / 1ms));
    async_lock(locks.emplace_back(client, name),
               [expiry, &delay = delays.emplace_back()](const Error* error, const Guard&) {
                 if (error) return delay.set_exception(std::make_exception_ptr(*error));
                 delay.set_value(Clock::now() - expiry);
               });
  }
  Clock::duration longest{};
  for (auto& delay : delays) longest = std::max(longest, delay.get_future().get());
  report("longest_takeover_ms", std::to_string(count) + " locks", microseconds(longest) / 1000);
}

}  // namespace

int main() {
  ::prctl(PR_SET_TIMERSLACK, 1000);
  rlimit descriptors{};
  ::getrlimit(RLIMIT_NOFILE, &descriptors);
  descriptors.rlim_cur = descriptors.rlim_max;
  ::setrlimit(RLIMIT_NOFILE, &descriptors);
  measure_burst(1500);  // before the program is pinned, because its proxy needs CPU time too
  for (int i = 0; i < repetitions(3); ++i) measure_takeover(1000);
  for (int i = 0; i < repetitions(11); ++i) {
    for (const auto transport : transports) compare_with_blocking(transport);
  }
}
