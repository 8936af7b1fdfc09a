// What [thread.req.lockable], [thread.lock] and [thread.condition.condvarany] ask of a mutex, asked
// of std::timed_mutex, which shows that the case is right, and of redis_lock::Lock and its family.

#include <condition_variable>

#include <redis_lock/testing.hpp>

#include "fixtures.hpp"
#include "support/awaited.hpp"
#include "support/quorum.hpp"

namespace redis_lock_test {
namespace {

using std::chrono::milliseconds;

/// Three servers of the process's own. Like the server of test_uri(), they may reply late.
const std::vector<redis_lock::Client>& quorum_nodes() {
  static const QuorumServers servers{3};
  static const auto nodes = servers.clients("connect_timeout=5s&command_timeout=5s");
  return nodes;
}

using StdMutex = OfAll<std::timed_mutex>;  // the oracle
struct LockOfAll : OfAll<redis_lock::Lock> {
  LockOfAll() : OfAll(test_uri()) {}
};
struct LockOfAllWithoutRenewal : OfAll<redis_lock::Lock> {
  LockOfAllWithoutRenewal() : OfAll(test_uri(), redis_lock::Options::without_renewal()) {}
};
struct QuorumLockOfAll : OfAll<redis_lock::QuorumLock> {
  QuorumLockOfAll() : OfAll(quorum_nodes()) {}
};
struct FakeLockOfAll : OfAll<redis_lock::FakeLock> {
  FakeLockOfAll() : OfAll("redis://nowhere.invalid") {}
};
/// Locks that are acquired without a thread, though threads share them.
struct AwaitedLock : OfAll<Awaited<redis_lock::Lock>> {
  AwaitedLock() : OfAll(test_uri()) {}
};
struct AwaitedQuorumLock : OfAll<Awaited<redis_lock::QuorumLock>> {
  AwaitedQuorumLock() : OfAll(quorum_nodes()) {}
};

struct LockOfEachThread : OfEachThread<redis_lock::Lock, redis_lock::Client> {
  LockOfEachThread() : OfEachThread(redis_lock::Client{test_uri()}) {}
};
struct QuorumLockOfEachThread
    : OfEachThread<redis_lock::QuorumLock, std::vector<redis_lock::Client>> {
  QuorumLockOfEachThread() : OfEachThread(quorum_nodes()) {}
};

/// Converts to a new hiredis connection each time, so that each Lock borrows its own.
struct NewContext {
  operator redisContext*() const {
    static std::mutex mutex;
    static std::vector<Context> contexts;  // outlive all locks
    const std::lock_guard guard{mutex};
    return contexts.emplace_back(connect_hiredis(server)).get();
  }

  // Starts the server on the test's thread, because a server ends with the thread that starts it.
  redis_lock::Endpoint server = redis_lock::Endpoint::parse(test_uri());
};
struct BorrowingLockOfAll : OfAll<redis_lock::Lock> {
  BorrowingLockOfAll() : OfAll(NewContext{}, 30s) {}
};
struct BorrowingLockOfEachThread : OfEachThread<redis_lock::Lock, NewContext> {
  BorrowingLockOfEachThread() : OfEachThread(NewContext{}) {}
};

/// A Semaphore with one permit is a mutex, too.
struct PermitOfEachThread : OfEachThread<redis_lock::Semaphore, redis_lock::Client, 1> {
  PermitOfEachThread() : OfEachThread(redis_lock::Client{test_uri()}) {}
};

struct FakeLockOfEachThread : OfEachThread<redis_lock::FakeLock, redis_lock::Client> {
  FakeLockOfEachThread() : OfEachThread(redis_lock::Client{"redis://nowhere.invalid"}) {}
};

#define ON_EACH_MUTEX(name)                                                                      \
  TEMPLATE_TEST_CASE(name, "[conformance]", StdMutex, LockOfAll, LockOfAllWithoutRenewal,        \
                     LockOfEachThread, QuorumLockOfAll, QuorumLockOfEachThread, StdSharedMutex,  \
                     SharedLockOfAll, SharedLockOfEachThread, PermitOfEachThread, FakeLockOfAll, \
                     FakeLockOfEachThread, AwaitedLock, AwaitedQuorumLock, BorrowingLockOfAll,   \
                     BorrowingLockOfEachThread)
#define ON_EACH_SHARED_MUTEX(name)                                                        \
  TEMPLATE_TEST_CASE(name, "[conformance]", StdMutex, LockOfAll, LockOfAllWithoutRenewal, \
                     QuorumLockOfAll, StdSharedMutex, SharedLockOfAll, FakeLockOfAll,     \
                     BorrowingLockOfAll)

ON_EACH_MUTEX("a mutex is neither copied nor moved") {
  using Mutex = typename TestType::Type;
  STATIC_REQUIRE_FALSE(std::is_copy_constructible_v<Mutex>);
  STATIC_REQUIRE_FALSE(std::is_copy_assignable_v<Mutex>);
  STATIC_REQUIRE_FALSE(std::is_move_constructible_v<Mutex>);
  STATIC_REQUIRE_FALSE(std::is_move_assignable_v<Mutex>);
  STATIC_REQUIRE(std::is_nothrow_destructible_v<Mutex>);
  STATIC_REQUIRE(std::is_same_v<decltype(std::declval<Mutex&>().lock()), void>);
  STATIC_REQUIRE(std::is_same_v<decltype(std::declval<Mutex&>().unlock()), void>);
  STATIC_REQUIRE(std::is_same_v<decltype(std::declval<Mutex&>().try_lock()), bool>);
  STATIC_REQUIRE(
      std::is_same_v<decltype(std::declval<Mutex&>().try_lock_for(milliseconds{})), bool>);
  STATIC_REQUIRE(
      std::is_same_v<decltype(std::declval<Mutex&>().try_lock_until(steady_clock::now())), bool>);
}

ON_EACH_MUTEX("lock waits for the holder") {
  TestType fixture;
  fixture.get().lock();
  std::atomic<bool> released{false};
  auto waiter = in_background([&] {
    fixture.get().lock();
    const bool after_release = released;
    fixture.get().unlock();
    return after_release;
  });
  CHECK(waiter.wait_for(50ms) == std::future_status::timeout);
  released = true;
  fixture.get().unlock();
  CHECK(waiter.get());
}

ON_EACH_MUTEX("try_lock takes only a free mutex") {
  TestType fixture;
  REQUIRE(fixture.get().try_lock());
  CHECK_FALSE(is_free(fixture));
  CHECK_FALSE(is_free(fixture));
  fixture.get().unlock();
  CHECK(is_free(fixture));
}

ON_EACH_MUTEX("a timed lock is never early") {
  TestType fixture;
  fixture.get().lock();
  elsewhere([&] {
    check_never_early([&](auto limit) { return fixture.get().try_lock_for(limit); },
                      [&](auto deadline) { return fixture.get().try_lock_until(deadline); });
  });
  fixture.get().unlock();
}

ON_EACH_MUTEX("a timed lock tries once if its time has elapsed") {
  TestType fixture;
  const auto all = [&] {
    auto& mutex = fixture.get();
    int taken = 0;
    const auto count = [&](bool acquired) {
      if (acquired) mutex.unlock();
      taken += acquired ? 1 : 0;
    };
    count(mutex.try_lock_for(0s));
    count(mutex.try_lock_for(-1s));
    count(mutex.try_lock_until(steady_clock::now() - 1s));
    count(mutex.try_lock_until(system_clock::now() - 1h));
    // none before the machine was started: std's shared mutex refuses that
    count(mutex.try_lock_until(steady_clock::time_point{}));
    return taken;
  };
  CHECK(elsewhere(all) == 5);
  fixture.get().lock();
  const Stopwatch watch;
  CHECK(elsewhere(all) == 0);
  CHECK(watch.elapsed() < soon);
  fixture.get().unlock();
}

ON_EACH_MUTEX("a timed lock is granted by the release") {
  TestType fixture;
  fixture.get().lock();
  const auto wait = [&](auto limit) {
    return in_background([&, limit] { return std::unique_lock{fixture.get(), limit}.owns_lock(); });
  };
  auto by_duration = wait(1min), by_time = wait(steady_clock::now() + 1min);
  CHECK(by_duration.wait_for(30ms) == std::future_status::timeout);
  const Stopwatch since_release;
  fixture.get().unlock();
  CHECK((by_duration.get() && by_time.get()));
  CHECK(since_release.elapsed() < soon);
}

ON_EACH_MUTEX("the guards of std hold it for their scope") {
  TestType fixture;
  auto& mutex = fixture.get();
  const auto holds = [&](auto&& guard) {
    CHECK_FALSE(is_free(fixture));
    return guard.owns_lock();
  };
  {
    const std::lock_guard guard{mutex};
    CHECK_FALSE(is_free(fixture));
  }
  CHECK(holds(std::unique_lock{mutex}));
  CHECK(holds(std::unique_lock{mutex, std::try_to_lock}));
  CHECK(holds(std::unique_lock{mutex, patience}));
  CHECK(holds(std::unique_lock{mutex, system_clock::now() + patience}));
  CHECK(is_free(fixture));
  {
    TestType second, third;
    std::mutex another_kind;
    const std::scoped_lock guard{mutex, another_kind, second.get(), third.get()};
    CHECK_FALSE((is_free(fixture) || is_free(second) || is_free(third)));
  }
  CHECK(is_free(fixture));
}

ON_EACH_MUTEX("std::lock takes all, in whatever order others do") {
  TestType first, second;
  in_threads(2, [&](int i) {
    auto &a = i == 0 ? first : second, &b = i == 0 ? second : first;
    for (int round = 0; round < 12; ++round) {
      std::lock(a.get(), b.get());
      const std::lock_guard own_a{a.get(), std::adopt_lock};
      const std::lock_guard own_b{b.get(), std::adopt_lock};
    }
  });
  CHECK((is_free(first) && is_free(second)));
}

ON_EACH_MUTEX("only one thread holds the mutex at a time") {
  TestType fixture;
  Inside inside{1};
  in_threads(6, [&](int i) {
    for (int round = 0; round < 12; ++round) {
      auto& mutex = fixture.get();
      if ((i + round) % 3 == 0) {
        mutex.lock();
      } else if ((i + round) % 3 == 1) {
        repeat_until_acquired([&] { return mutex.try_lock_for(100ms); });
      } else {
        while (!mutex.try_lock()) std::this_thread::sleep_for(1ms);
      }
      inside.enter_and_leave();
      mutex.unlock();
    }
  });
  CHECK(inside.entered() == 72);
}

// Between different Lock objects there is no order that the language knows of: they may be in
// different processes. Threads that share one object get what std::mutex gives.
ON_EACH_SHARED_MUTEX("the next holder sees what was written") {
  TestType fixture;
  std::string text;  // no atomic: ThreadSanitizer watches
  int entered = 0;
  in_threads(4, [&](int) {
    for (int round = 0; round < 10; ++round) {
      const std::lock_guard guard{fixture.get()};
      const int seen = entered;
      stay_inside();
      entered = seen + 1;
      text = "by " + std::to_string(entered) + " and long enough to be on the heap";
    }
  });
  CHECK(entered == 40);
  CHECK(text == "by 40 and long enough to be on the heap");
}

ON_EACH_MUTEX("condition_variable_any frees the mutex while it waits") {
  TestType fixture;
  std::condition_variable_any changed;
  std::atomic<int> stage{0};
  std::unique_lock guard{fixture.get()};
  auto other = in_background([&] {
    std::unique_lock own{fixture.get()};
    stage = 1;
    changed.notify_all();
    changed.wait(own, [&] { return stage == 2; });
    return own.owns_lock();
  });
  CHECK(changed.wait_for(guard, patience, [&] { return stage == 1; }));
  CHECK_FALSE(is_free(fixture));
  const auto end = steady_clock::now() + 60ms;
  CHECK_FALSE(changed.wait_until(guard, end, [] { return false; }));
  CHECK(steady_clock::now() >= end);
  CHECK_FALSE(is_free(fixture));
  stage = 2;
  changed.notify_all();
  guard.unlock();
  CHECK(other.get());
  CHECK(is_free(fixture));
}

/// Scripts for guarded writes. A FakeLock gets a function that does the same.
constexpr std::string_view counting_script{"return redis.call('INCR', KEYS[1])"};
constexpr std::string_view failing_script{"return redis.error_reply('SOLDOUT no screws')"};

struct GuardedLock : LockOfAll {};
struct GuardedFakeLock : FakeLockOfAll {
  GuardedFakeLock() {
    mutex.run_scripts_by([this](std::string_view script, const auto&, const auto&) {
      using redis_lock::Reply;
      if (script == failing_script) return Reply{Reply::Kind::error, 0, "SOLDOUT no screws"};
      std::this_thread::sleep_for(1ms);  // lets another thread try to overtake
      return Reply{Reply::Kind::integer, ++count};
    });
  }
  std::atomic<long long> count{0};
};

/// Returns the Error that `write()` throws.
redis_lock::Error error_of_write(const std::function<void()>& write) {
  try {
    write();
  } catch (const redis_lock::Error& error) {
    return error;
  }
  throw std::logic_error("the write has thrown no Error");
}

TEMPLATE_TEST_CASE("guarded writes", "[conformance]", GuardedLock, BorrowingLockOfAll,
                   GuardedFakeLock) {
  using redis_lock::errc;
  TestType fixture;
  auto& lock = fixture.get();
  const auto counter = lock.name() + ":count", marker = lock.name() + ":done";
  const auto count = [&] { return lock.guarded_eval(counting_script, {counter}).integer; };
  const auto count_once = [&](milliseconds ttl) {
    return lock.guarded_once(marker, ttl, counting_script, {counter}).integer;
  };
  CHECK(error_of_write(count).code() == errc::not_owned);
  const std::lock_guard guard{lock};

  SECTION("throw the error of a script, which leaves no marker") {
    for (const auto& error :
         {error_of_write([&] { lock.guarded_eval(failing_script); }),
          error_of_write([&] { lock.guarded_once(marker, 1h, failing_script); })}) {
      CHECK(error.code() == errc::server_error);
      CHECK(std::string_view{error.what()}.find("SOLDOUT no screws") != std::string_view::npos);
    }
    CHECK(count_once(1h) == 1);
  }
  SECTION("run once for all threads") {
    std::atomic<long long> sum{0};
    in_threads(4, [&](int) { sum += count_once(1h); });
    CHECK(sum == 4);
    CHECK(count() == 2);
  }
  SECTION("run again when the marker has expired") {
    const auto start = steady_clock::now();
    CHECK(count_once(100ms) == 1);
    CHECK(eventually([&] { return count_once(100ms) == 2; }));
    CHECK(steady_clock::now() - start >= 95ms);
  }
  SECTION("are refused after a loss, even if there is a marker") {
    CHECK(count_once(1h) == 1);
    REQUIRE(lock.reset());
    CHECK(error_of_write([&] { count_once(1h); }).code() == errc::lease_lost);
    CHECK(error_of_write(count).code() == errc::lease_lost);
  }
}

}  // namespace
}  // namespace redis_lock_test
