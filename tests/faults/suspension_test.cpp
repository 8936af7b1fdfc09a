// A suspended machine. These tests are a separate program, whose CLOCK_BOOTTIME jumps on demand.
// CLOCK_MONOTONIC, on which threads sleep, does not jump. Its getentropy() can repeat itself, as in
// the clones of a suspended machine. A thread can be preempted after it has unlocked a mutex.

#include <dlfcn.h>
#include <unistd.h>

#include <cstring>
#include <ctime>

#include <redis_lock/detail/protocol/id.hpp>
#include <redis_lock/testing.hpp>

#include "role_fault.hpp"
#include "support/await_sleep.hpp"

namespace {
std::atomic<std::time_t> suspended{0};      // in seconds
std::atomic<int> repeated_random_calls{0};  // how many further calls get the same random bits
/// Runs whenever this thread has unlocked a mutex, until it returns true. May be null.
thread_local const std::function<bool()>* preemption = nullptr;
}  // namespace

extern "C" int pthread_mutex_unlock(pthread_mutex_t* mutex) noexcept {
  static const auto unlock =
      reinterpret_cast<int (*)(pthread_mutex_t*)>(::dlsym(RTLD_NEXT, "pthread_mutex_unlock"));
  const int result = unlock(mutex);
  if (const auto* const work = std::exchange(preemption, nullptr); work && !(*work)())
    preemption = work;
  return result;
}

extern "C" int getentropy(void* bytes, std::size_t size) {
  static const auto get = reinterpret_cast<decltype(&getentropy)>(::dlsym(RTLD_NEXT, "getentropy"));
  if (repeated_random_calls <= 0) return get(bytes, size);
  --repeated_random_calls;
  std::memset(bytes, 0x5a, size);
  return 0;
}

extern "C" int clock_gettime(clockid_t clock, timespec* time) noexcept {
  static const auto get =
      reinterpret_cast<decltype(&clock_gettime)>(::dlsym(RTLD_NEXT, "clock_gettime"));
  const int result = get(clock, time);
  if (result == 0 && clock == CLOCK_BOOTTIME) time->tv_sec += suspended.load();
  return result;
}

namespace redis_lock_test {
namespace {

using redis_lock::detail::Clock;

void suspend_for(std::chrono::seconds time) {
  EXPECT_TRUE(eventually(all_others_sleep));  // by then they have looked at the clock
  suspended += time.count();
}

class SuspendedMachine : public OnEachRole {
 protected:
  /// Checks that the user holds nothing any more, and says so whatever it is asked.
  void expect_lost(LockActor& user) {
    EXPECT_FALSE(user.owns());
    if (role != Role::reader) {
      EXPECT_EQ(error_of([&] { user.extend(60s); }), errc::lease_lost);
    }
    EXPECT_EQ(user.release(), errc::lease_lost);
    EXPECT_TRUE(servers.comes_free()) << "long before its lease";
  }

  RecordedErrors complaints;
  const std::vector<Client> clients = servers.clients();
};
INSTANTIATE_TEST_SUITE_P(, SuspendedMachine, ValuesIn(all_roles), by_role);

TEST_P(SuspendedMachine, LosesALeaseThatIsNotRenewed) {
  LockActor user{role, clients, name, leased_for(60s)};
  user.acquire();
  suspend_for(1h);
  expect_lost(user);
}

TEST_P(SuspendedMachine, IsNotifiedThatARenewedLeaseIsLost) {
  LockActor user{role, clients, name, complaints.lost_from(renewed_for(60s))};
  user.acquire();
  suspend_for(1h);
  EXPECT_FALSE(user.owns());
  // The thread that renews sleeps for 20 s by the clock that stood still.
  EXPECT_TRUE(eventually([&] { return complaints.count() == 1; }, 15s));
  expect_lost(user);
}

TEST_P(SuspendedMachine, KeepsWaitingWhenItWakes) {
  servers.block();
  LockActor user{role, clients, name, leased_for(60s)};
  auto waiter = user.start_acquire();
  ASSERT_TRUE(servers.are_waiting(1));
  suspend_for(1h);
  servers.unblock();
  EXPECT_TRUE(waiter.get());
  expect_releases(user);
}

using SuspendedLock = OnOwnServer;

TEST_F(SuspendedLock, CountsTheTimeThatItWasSuspended) {
  Lock lock{server.uri(), name, leased_for(60s)};
  lock.lock();
  const auto before = lock.expires_at();
  const auto clock = Clock::now();
  const auto steady = steady_clock::now();
  suspend_for(20s);
  EXPECT_GE(Clock::now() - clock, 20s);
  EXPECT_LT(steady_clock::now() - steady, 20s);
  EXPECT_TRUE(lock.owns_lock());
  const auto earlier = before - lock.expires_at();
  EXPECT_GE(earlier, 20s - 1ms);
  EXPECT_LE(earlier, 20s + 1ms);
  release(lock);
}

TEST_F(SuspendedLock, FindsTheServerWhenItWakesBetweenConnections) {
  servers.block();
  Proxy proxy{server.endpoint(), Transport::tcp};
  proxy.inject("BLPOP", Fault::lose_request, 2'000);
  Lock lock{proxy.uri("retry_for=200"), name, leased_for(60s)};
  auto waiter = in_background([&] { lock.lock(); });
  ASSERT_TRUE(eventually([&] { return proxy.seen("BLPOP") >= 8; }));  // its pauses are long by now
  suspend_for(1s);
  servers.unblock();
  waiter.get();
  expect_owned(lock);
}

/// An overflow would turn a lease that has ended into one that never ends.
TEST(SuspendedClock, StillConvertsTheEarliestAndTheLatestTimeExactly) {
  using redis_lock::detail::to_steady;
  suspend_for(1h);
  EXPECT_EQ(to_steady(Clock::time_point::min()), steady_clock::time_point::min());
  EXPECT_EQ(to_steady(Clock::time_point::max()), steady_clock::time_point::max());
}

/// The holder relies on 99 % of a lease, so it gives up a lock that still has its id.
TEST(SuspendedFakeLock, RefusesAGuardedWriteInTheLastPercentOfItsLease) {
  const Client unconnected{"unix:///nowhere"};
  redis_lock::FakeLock lock{unconnected, unique_name(), leased_for(1000h)};
  bool has_written = false;
  lock.run_scripts_by([&](std::string_view, const auto&, const auto&) {
    has_written = true;
    return redis_lock::Reply{};
  });
  lock.lock();
  suspend_for(995h);
  EXPECT_FALSE(lock.owns_lock());
  EXPECT_EQ(lock.owner(), lock.id());
  EXPECT_EQ(error_of([&] { lock.guarded_set("key", "value"); }), errc::lease_lost);
  EXPECT_FALSE(has_written);
}

TEST(ClonedMachines, ChooseDifferentIdsFromTheSameRandomBits) {
  repeated_random_calls = 2;
  const auto first = redis_lock::detail::IdSource{}.next();
  const auto chosen_by = steady_clock::now();
  EXPECT_TRUE(eventually([&] { return steady_clock::now() > chosen_by; }));
  EXPECT_NE(redis_lock::detail::IdSource{}.next(), first);
  EXPECT_EQ(repeated_random_calls.exchange(0), 0) << "both ids come from getentropy()";
}

/// The clock's jumps let these tests exceed the wait limit of several locks without waiting.
class WaitLimit : public OnOwnServer {
 protected:
  /// Calls `acquire` on a MultiLock whose second lock is busy for 12 s. Returns the statistics from
  /// before the busy lock is released.
  template <class Acquire>
  redis_lock::Stats stats_after_long_wait(const Acquire& acquire) {
    const Client own{server.uri("command_timeout=1m")};
    redis_lock::MultiLock locks{own, {"a", "b"}, renewed_for(1h)};
    Lock rival{server.uri(), "b", leased_for(1h)};
    rival.lock();
    auto both = in_background([&] { return acquire(locks); });
    const auto is_waiting = [&] { return redis.info("blocked_clients") == 1; };
    EXPECT_TRUE(eventually(is_waiting));
    for (int second = 0; second < 12; ++second) {
      suspend_for(1s);
      redis.command("LPUSH", "lock-signal:b", 1);  // makes the waiter read the clock
      EXPECT_TRUE(eventually([&] { return !redis.exists("lock-signal:b") && is_waiting(); }));
    }
    const auto stats = own.stats();
    rival.unlock();
    EXPECT_TRUE(both.get());
    return stats;
  }
};

TEST_F(WaitLimit, MakesACallWithoutDeadlineStartAgainAfterFiveSecondsOrMore) {
  const auto stats = stats_after_long_wait([](auto& locks) { return locks.lock(), true; });
  EXPECT_EQ(stats.released, 1U);
  EXPECT_GE(stats.longest_hold, 5s);
}

TEST_F(WaitLimit, DoesNotApplyToACallWithADeadline) {
  EXPECT_EQ(stats_after_long_wait([](auto& locks) { return locks.try_lock_for(1h); }).released, 0U);
}

/// A held lock that may be handed off once, for the next half hour.
class PreemptedHandoff : public ::testing::Test {
 protected:
  PreemptedHandoff() {
    lock->lock();
    lock->extend(150min);
    first_id = lock->id();
  }

  /// Unlocks, and runs `work` just after unlock() has woken the next thread.
  void unlock_preempted_by(const std::function<void()>& work) {
    const std::function<bool()> once = [&] { return work(), true; };
    preemption = &once;
    lock->unlock();
    preemption = nullptr;
  }

  /// Hands the lock to a thread that calls `acquire`, and that runs `work` as soon as it wakes.
  void hand_off_to(const std::function<void()>& acquire, const std::function<void()>& work) {
    std::atomic<bool> is_unlocking{false};
    const std::function<bool()> once_woken = [&] { return is_unlocking && (work(), true); };
    auto next = start_and_await_sleep([&] {
      preemption = &once_woken;
      acquire();
    });
    is_unlocking = true;
    lock->unlock();
    next.join();
  }

  const Client client{"redis://unused"};
  const std::string name = unique_name();
  std::optional<redis_lock::FakeLock> lock{std::in_place, client, name,
                                           with(&Options::local_handoffs, 1U, leased_for(2h))};
  std::string first_id;
};

TEST_F(PreemptedHandoff, LeavesTheObjectFreeIfTheNextThreadFinishesFirst) {
  auto next = start_and_await_sleep([this] {
    const std::lock_guard guard{*lock};
    EXPECT_EQ(lock->id(), first_id);
  });
  unlock_preempted_by([&] { next.join(); });
  EXPECT_TRUE(lock->try_lock());
}

TEST_F(PreemptedHandoff, IsReplacedByANewLeaseEvenIfTheAgedOneFailsToRelease) {
  const auto age = [this] {
    suspended += 3600;
    lock->fail_next(errc::connection_failed);
  };
  hand_off_to([this] { EXPECT_TRUE(lock->try_lock_for(2h)); }, age);
  EXPECT_NE(lock->id(), first_id);
}

TEST_F(PreemptedHandoff, IsReleasedIfTheObjectIsDestroyedBeforeTheNextThreadAcceptsIt) {
  hand_off_to([this] { EXPECT_THROW(lock->lock(), std::system_error); }, [this] { lock.reset(); });
  EXPECT_FALSE(redis_lock::FakeLock(client, name).locked());
}

TEST_F(PreemptedHandoff, DelaysTheDestructionOfTheObjectByTheNextThread) {
  std::atomic<bool> is_destroyed{false};
  auto next = start_and_await_sleep([&] {
    lock->lock();
    lock.reset();
    is_destroyed = true;
  });
  unlock_preempted_by([&] {
    await_sleep();
    EXPECT_FALSE(is_destroyed) << "unlock() still uses the object";
  });
  next.join();
}

TEST(PreemptedCallback, LeavesNoLockHeldWheneverItsObjectIsDestroyed) {
  for (int moment = 1;; ++moment) {
    const Client client{"redis://unused"};
    const auto name = unique_name();
    std::optional<redis_lock::FakeLock> lock;
    std::thread destroyer;
    int unlocks = 0;
    const std::function<bool()> destroy = [&] {
      if (++unlocks == moment) destroyer = start_and_await_sleep([&] { lock.reset(); });
      return false;
    };
    const auto lock_again = [&](const Event& event) {
      if (event.kind != Event::Kind::released || unlocks > 0) return;
      preemption = &destroy;
      (void)error_of([&] { lock->lock(); });
      preemption = nullptr;
    };
    lock.emplace(client, name, with(&Options::on_event, lock_again));
    // A change of the holding thread takes a mutex, which adds a moment just before lock() returns.
    std::thread{[&] { lock->lock(); }}.join();
    lock->unlock();
    if (destroyer.joinable()) destroyer.join();
    lock.reset();
    EXPECT_GT(unlocks, 0);
    EXPECT_FALSE(redis_lock::FakeLock(client, name).locked()) << moment;
    if (unlocks < moment) break;
  }
}

}  // namespace
}  // namespace redis_lock_test
