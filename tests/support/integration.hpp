#pragma once

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstddef>
#include <filesystem>
#include <fstream>
#include <functional>
#include <future>
#include <iostream>
#include <iterator>
#include <memory>
#include <mutex>
#include <optional>
#include <sstream>
#include <string>
#include <system_error>
#include <thread>
#include <utility>
#include <vector>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <redis_lock/detail/protocol/timing.hpp>
#include <redis_lock/redis_lock.hpp>

#include "child.hpp"
#include "eventually.hpp"
#include "fake_server.hpp"
#include "in_background.hpp"
#include "no_lock_analysis.hpp"
#include "proxy.hpp"
#include "redis.hpp"
#include "redis_server.hpp"
#include "splitting_relay.hpp"
#include "sync_log.hpp"
#include "unique_name.hpp"

namespace redis_lock_test {

using redis_lock::Client;
using redis_lock::errc;
using redis_lock::Error;
using redis_lock::Event;
using redis_lock::Lock;
using redis_lock::Options;
using redis_lock::QuorumLock;
using redis_lock::Semaphore;
using redis_lock::SharedLock;
using std::chrono::milliseconds;
using std::chrono::steady_clock;
using ::testing::AllOf;
using ::testing::ElementsAre;
using ::testing::Gt;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using ::testing::Le;
using ::testing::Not;

/// A time limit that a busy machine meets, but that a broken timeout would far exceed.
inline constexpr std::chrono::seconds soon{10};

/// How much shorter a lease may seem than it is. Redis counts whole milliseconds, and reads its
/// clock once for each batch of commands.
inline constexpr milliseconds clock_error{5};

/// How long a holder relies on a lease: its clock and that of the server may drift apart.
inline milliseconds certain(milliseconds lease) { return lease - lease / 100 - milliseconds{2}; }

/// Returns options with another value of one field, as in with(&Options::fencing, true).
template <class Field, class Value>
Options with(Field Options::* field, Value&& value, Options options = {}) {
  options.*field = std::forward<Value>(value);
  return options;
}

/// A lease that nobody renews.
inline Options leased_for(milliseconds expire) {
  return with(&Options::expire, expire, Options::without_renewal());
}

/// A lease that is renewed, each third of it.
inline Options renewed_for(milliseconds expire) { return with(&Options::expire, expire); }

/// A lease for a lock that must stay held while the test watches its renewals. The first renewal is
/// due after 0.5 s. The lock is lost only if a thread or the server then stalls for 0.9 s.
inline constexpr milliseconds renewable_lease{1500};

/// A lease that the test lets expire. A much shorter one is not safe on a busy machine: lock()
/// throws if two replies in a row take longer than the lease.
inline constexpr milliseconds expiring_lease{300};

/// A value of a fencing counter that the server's clock reaches only after centuries. From this
/// value on, tokens count by one.
inline constexpr long long counter_ahead_of_the_clock = 1'000'000'000'000'000;

/// Waits until leases of this Client have been renewed so often.
[[nodiscard]] inline bool renews(const Client& client, unsigned times = 1) {
  const auto before = client.stats().renewed;
  return eventually([&] { return client.stats().renewed >= before + times; });
}

/// Has so many threads call `work(i)` at the same time, and waits for their ends.
template <class Work>
void in_threads(int count, const Work& work) {
  std::vector<std::thread> threads;
  for (int i = 0; i < count; ++i) threads.emplace_back([&work, i] { work(i); });
  for (auto& thread : threads) thread.join();
}

/// Counts the threads that were started after its construction, and have not ended. Threads of
/// earlier tests, such as those that open a connection, may end at any time.
class NewThreads {
 public:
  [[nodiscard]] int count() const {
    int count = 0;
    for (const auto& task : tasks())
      count += std::find(earlier_.begin(), earlier_.end(), task) == earlier_.end() && runs(task);
    return count;
  }

 private:
  [[nodiscard]] static std::vector<std::string> tasks() {
    std::vector<std::string> paths;
    for (const auto& task : std::filesystem::directory_iterator{"/proc/self/task"})
      paths.push_back(task.path().string());
    return paths;
  }

  /// Linux may still list a thread after join() has returned, but has then marked it as exiting.
  [[nodiscard]] static bool runs(const std::string& task) {
    constexpr unsigned exiting = 4;  // PF_EXITING
    std::string line;
    std::getline(std::ifstream{task + "/stat"}, line);
    if (line.empty()) return false;
    // The flags are the seventh field after the name, which is in parentheses.
    std::istringstream fields{line.substr(line.rfind(')') + 1)};
    std::string skipped;
    for (int i = 0; i < 6; ++i) fields >> skipped;
    unsigned flags = 0;
    fields >> flags;
    return (flags & exiting) == 0;
  }

  const std::vector<std::string> earlier_ = tasks();
};

/// The code of the std::system_error that `function` throws; no error when it throws nothing.
template <class Function>
std::error_code error_of(Function&& function) {
  try {
    static_cast<void>(function());
  } catch (const std::system_error& error) {
    return error.code();
  }
  return {};
}

/// What the exception says that `function` throws; empty when it throws nothing.
template <class Exception = std::exception, class Function>
std::string message_of(Function&& function) {
  try {
    static_cast<void>(function());
  } catch (const Exception& error) {
    return error.what();
  }
  return {};
}

/// Expects that timed waits for a held lock end at their limits. `try_for(limit)` is such a wait,
/// and `server` is the server at which it blocks.
///
/// An idle server that is not nudged ends a wait only with its next periodic check. This function
/// sets the interval of those checks to 1 s. Without nudges, most waits would then be about 0.5 s
/// late: after that time, the library gives up on the reply and throws. A server that stalls has
/// the same effect, but only on single waits. So the median counts.
template <class TryFor>
void expect_waits_to_end_on_time(Redis& server, const TryFor& try_for) {
  ASSERT_EQ(server.string("CONFIG", "SET", "hz", 1), "OK");
  std::vector<milliseconds> late;
  for (const auto limit : {40ms, 10ms, 15ms, 20ms, 25ms, 30ms, 35ms}) {
    const Stopwatch watch;
    const auto error = error_of([&] { EXPECT_FALSE(try_for(limit)); });
    late.push_back(watch.elapsed() - limit);
    EXPECT_TRUE(!error || (error == errc::timed_out && late.back() > 400ms)) << error.message();
  }
  server.command("CONFIG", "SET", "hz", 10);
  std::sort(late.begin(), late.end());
  EXPECT_GE(late.front().count(), 0) << "a wait has ended early";
  EXPECT_LT(late[late.size() / 2].count(), 250) << "the median delay, in milliseconds";
}

/// Expects that a timed wait gets a lock that it finds free only at its `limit`. `round()` prepares
/// such a wait, runs it, and returns whether it got the lock. Its exceptions reach the caller.
///
/// If the machine stalls at the deadline, the library must give up. So a round that returns false
/// is repeated if it has lasted at least `limit` plus late_grant_margin. A rare fault can look like
/// a stall, so there are at most two repeats, and each is printed.
template <class Round>
void expect_grant_at_deadline(milliseconds limit, const Round& round) {
  for (int repeats_left = 2;; --repeats_left) {
    const Stopwatch watch;
    if (round()) return;
    const auto late = watch.elapsed() - limit;
    const auto outcome =
        "the wait has timed out " + std::to_string(late.count()) + " ms after its limit";
    if (late < redis_lock::detail::timing::late_grant_margin || repeats_left == 0) {
      ADD_FAILURE() << outcome;
      return;
    }
    std::cout << "Repeating the round, because " << outcome << '\n';
  }
}

/// A name of its own on the shared server, seen through the library and through a plain client.
class OnRedis : public ::testing::Test {
 protected:
  explicit OnRedis(const std::string& about = "test") : name(unique_name(about)) {}

  /// Somebody else takes the lock, and never comes back.
  void held_by_somebody(milliseconds lease = std::chrono::minutes{1}) {
    ASSERT_EQ(
        redis.string("SET", key, "somebody", "NX", "PX", static_cast<long long>(lease.count())),
        "OK");
  }

  /// Somebody frees the lock as the protocol asks, with the script of python-redis-lock.
  long long released_by(const std::string& id) {
    return redis.integer(
        "EVAL",
        "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 1 else "
        "redis.call('del', KEYS[2]) redis.call('lpush', KEYS[2], 1) "
        "redis.call('pexpire', KEYS[2], ARGV[2]) redis.call('del', KEYS[1]) return 0 end",
        2, key, signal, id, 1000);
  }

  /// Whether some client sleeps in a BLPOP on this lock's signal.
  [[nodiscard]] bool somebody_waits() { return waiters() > 0; }

  /// How many clients sleep in a blocking command on the server.
  [[nodiscard]] long long waiters() { return redis.info("blocked_clients"); }

  /// Waits until so many do.
  [[nodiscard]] bool are_waiting(long long count) {
    return eventually([&] { return waiters() == count; });
  }

  const std::string name;
  const std::string key = "lock:" + name;
  const std::string signal = "lock-signal:" + name;
  Redis redis{test_uri()};
  Client client{test_uri()};
};

}  // namespace redis_lock_test
