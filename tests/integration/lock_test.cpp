// Lock: what its own members promise. What every holder of a name does is in holder_test.cpp.

#include <redis_lock/testing.hpp>

#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

using LockTaking = OnRedis;

TEST_F(LockTaking, WithoutExpiryCannotBeExtended) {
  Lock lock{client, name, leased_for(redis_lock::no_expiry)};
  lock.lock();
  EXPECT_EQ(redis.integer("PTTL", key), -1);
  EXPECT_GT(lock.expires_at(), steady_clock::now() + std::chrono::hours{24 * 365});
  EXPECT_EQ(error_of([&] { lock.extend(); }), errc::not_expirable);
  EXPECT_EQ(error_of([&] { lock.extend(1s); }), errc::not_expirable);
  EXPECT_EQ(redis.integer("PTTL", key), -1);
  lock.unlock();
  Lock leased{client, name, leased_for(60s)};
  leased.lock();
  redis.command("PERSIST", key);
  EXPECT_EQ(error_of([&] { leased.extend(); }), errc::not_expirable);
}

TEST_F(LockTaking, FreesNoLockOfAnother) {
  Lock lock{client, name};
  lock.lock();
  lock.unlock();  // now the server knows the script
  for (const std::string id : {"", "nil", "false"}) {
    redis.command("SET", key, id);
    EXPECT_FALSE((Lock{Client{test_uri()}, name}.try_lock()));
    EXPECT_EQ(redis.string("GET", key), id);
  }
}

TEST_F(LockTaking, CountsTheLeaseFromBeforeItsCommand) {
  const RedisServer server;
  Redis observer{server.endpoint()};
  auto endpoint = server.endpoint();
  endpoint.command_timeout = patience;
  Lock lock{Client{endpoint}, name, leased_for(60s)};
  ASSERT_FALSE(lock.locked());  // connects
  const auto expect_lease = [&](milliseconds lease, const auto& command) {
    const auto before = steady_clock::now();
    observer.say("CLIENT PAUSE 1010");  // so the reply comes more than a second after `before`
    command();
    EXPECT_GE(lock.expires_at(), before + certain(lease));
    EXPECT_LT(lock.expires_at(), before + 1s + certain(lease));
    const milliseconds left{observer.integer("PTTL", key)};
    EXPECT_LE(left, lease);
    EXPECT_GT(left, lease - soon);
  };
  expect_lease(60s, [&] { lock.lock(); });
  expect_lease(20s, [&] { lock.extend(20s); });
  expect_lease(60s, [&] { lock.extend(); });
}

TEST_F(LockTaking, ExpiresEarlyEnoughToReportALossIfItIsWatched) {
  const auto reporting = with(&Options::on_lost, [](std::error_code) {}, leased_for(10min));
  const auto owned_for = certain(10min) - 100ms;
  for (const auto& options : {renewed_for(10min), reporting}) {
    Lock lock{client, name, options};
    const auto before = steady_clock::now();
    lock.lock();
    const auto expires_at = lock.expires_at();
    EXPECT_GE(expires_at, before + owned_for - clock_error);
    EXPECT_LE(expires_at, steady_clock::now() + owned_for);
  }
}

TEST_F(LockTaking, IsRenewedHoweverLongItsTimesAre) {
  auto endpoint = redis_lock::Endpoint::parse(test_uri());
  endpoint.connect_timeout = endpoint.command_timeout = endpoint.retry_for = milliseconds::max();
  const Client patient{endpoint};
  auto options = with(&Options::max_hold, milliseconds::max(), renewed_for(renewable_lease));
  options.signal_expire = milliseconds::max();
  Lock lock{patient, name, options}, endless{patient, name + "-2", renewed_for(100 * 365 * 24h)};
  lock.lock();
  ASSERT_TRUE(endless.try_lock_for(milliseconds::max()));
  EXPECT_TRUE(eventually([&] { return patient.stats().renewed >= 2; }));
  EXPECT_TRUE(lock.owns_lock() && endless.owns_lock());
}

using LockErrors = OnRedis;

TEST_F(LockErrors, OfUnlockGoToOnErrorWhichMayThrow) {
  std::vector<std::error_code> codes;
  auto options = leased_for(60s);
  options.on_error = [&](const Error& error) {
    codes.push_back(error.code());
    EXPECT_THAT(error.what(), AllOf(HasSubstr("unlock"), HasSubstr(name)));
    throw std::runtime_error("which is caught");
  };
  Lock lock{client, name, options};
  lock.unlock();
  lock.lock();
  redis.command("DEL", key);
  lock.unlock();
  EXPECT_THAT(codes, ElementsAre(errc::not_owned, errc::lease_lost));
}

TEST_F(LockErrors, AreClearedOnSuccessAndIfTheLockIsBusy) {
  Lock lock{client, name}, other{client, name};
  auto error = make_error_code(errc::server_error);
  lock.lock(error);
  EXPECT_FALSE(error) << error.message();
  error = errc::server_error;
  EXPECT_FALSE(other.try_lock(error));
  EXPECT_FALSE(error) << error.message();
  lock.lock(error);
  EXPECT_EQ(error, std::errc::resource_deadlock_would_occur);
  lock.unlock(error);
  EXPECT_FALSE(error) << error.message();
}

template <class L>
void expect_throw_if_lost_to_throw(L& lock) {
  const auto reported = [&] { return error_of([&] { lock.throw_if_lost(); }); };
  EXPECT_EQ(reported(), errc::not_owned);
  lock.lock();
  EXPECT_FALSE(reported());
  ASSERT_TRUE(eventually([&] { return !lock.owns_lock(); }));
  EXPECT_EQ(reported(), errc::lease_lost);
  EXPECT_THAT(message_of<Error>([&] { lock.throw_if_lost(); }),
              AllOf(HasSubstr("throw_if_lost"), HasSubstr(lock.name()), HasSubstr("lease ended")));
  lock.unlock();
  EXPECT_EQ(reported(), errc::not_owned);
}

TEST_F(LockErrors, OfThrowIfLostGiveTheReason) {
  Lock lock{client, name, leased_for(200ms)};
  expect_throw_if_lost_to_throw(lock);
  redis_lock::FakeLock fake{client, name, leased_for(200ms)};
  expect_throw_if_lost_to_throw(fake);
  SharedLock writer{client, name, leased_for(200ms)};
  expect_throw_if_lost_to_throw(writer);
  redis_lock::ReadLock reader{client, name, leased_for(200ms)};
  expect_throw_if_lost_to_throw(reader);
  Semaphore permit{client, name, 1, leased_for(200ms)};
  expect_throw_if_lost_to_throw(permit);
}

TEST_F(LockErrors, AreTheSameWithAndWithoutExceptions) {
  const Client nowhere{"unix:///nonexistent/socket?retry_for=0"};
  Lock lock{nowhere, name};
  EXPECT_EQ(error_of([&] { lock.lock(); }), errc::connection_failed);
  EXPECT_EQ(error_of([&] { return lock.try_lock_for(1s); }), errc::connection_failed);
  EXPECT_EQ(error_of([&] { return lock.locked(); }), errc::connection_failed);
  EXPECT_EQ(error_of([&] { return lock.reset(); }), errc::connection_failed);
  EXPECT_EQ(error_of([&] { return redis_lock::held_locks(nowhere); }), errc::connection_failed);
  EXPECT_THAT(message_of<Error>([&] { return lock.try_lock(); }),
              AllOf(HasSubstr("try_lock"), HasSubstr(name)));
  std::error_code error;
  lock.lock(error);
  EXPECT_EQ(error, errc::connection_failed);
  EXPECT_FALSE(lock.try_lock(error));
  EXPECT_EQ(error, errc::connection_failed);
}

// Waits until a time on a clock that is set meanwhile.

/// A wall clock that moves only when a test sets it, so that no deadline passes by itself.
struct WallClock {
  using duration = std::chrono::nanoseconds;
  using rep = duration::rep;
  using period = duration::period;
  using time_point = std::chrono::time_point<WallClock>;
  [[maybe_unused]] static constexpr bool is_steady = false;
  static time_point now() { return time_point{24h + ahead.load()}; }
  static inline std::atomic<duration> ahead{duration::zero()};
};

class LockTimed : public OnRedis {
 protected:
  /// Begins to wait until that time, and checks that the wait goes on.
  [[nodiscard]] std::future<bool> start_until(WallClock::time_point deadline) {
    auto waiting = in_background([this, deadline] { return lock.try_lock_until(deadline); });
    EXPECT_EQ(waiting.wait_for(20ms), std::future_status::timeout);
    return waiting;
  }

  Lock lock{client, name};
};

TEST_F(LockTimed, EndsSoonWhenTheClockIsSetForward) {
  for (const bool by_thread : {false, true}) {
    WallClock::ahead = 0ns;
    by_thread ? lock.lock() : held_by_somebody();
    auto waiting = start_until(WallClock::now() + 1h);
    EXPECT_TRUE(by_thread || are_waiting(1));  // a call that is not blocked yet reads the new time
    WallClock::ahead = 2h;
    ASSERT_EQ(waiting.wait_for(soon), std::future_status::ready);
    EXPECT_FALSE(waiting.get());
    redis.command("DEL", key);
  }
}

TEST_F(LockTimed, KeepsWaitingWhenTheClockIsSetBack) {
  WallClock::ahead = 0ns;
  held_by_somebody();
  auto waiting = start_until(WallClock::now() + 200ms);
  WallClock::ahead = -1h;
  EXPECT_EQ(waiting.wait_for(300ms), std::future_status::timeout);
  released_by("somebody");
  EXPECT_TRUE(waiting.get());
}

TEST_F(LockTaking, UnlockOfALostLockDoesNotApplyMinHold) {
  Lock lock{client, name, with(&Options::min_hold, 60s, leased_for(10s))};
  lock.lock();
  redis.command("SET", key, "somebody", "PX", 5000);
  lock.unlock();
  EXPECT_LE(redis.integer("PTTL", key), 5000);
  EXPECT_EQ(client.stats().lost, 1U);
}

using EndlessOption = OnRedis;

TEST_F(EndlessOption, DoesNotOverflowInARelease) {
  for (const auto option : {&Options::signal_expire, &Options::min_hold}) {
    Lock lock{client, name, with(option, redis_lock::no_expiry)};
    ASSERT_TRUE(lock.try_lock());
    std::error_code error;
    lock.unlock(error);
    EXPECT_FALSE(error) << error.message();
    EXPECT_GT(milliseconds{redis.integer("PTTL", option == &Options::min_hold ? key : signal)},
              365 * 24h);
  }
}

}  // namespace
}  // namespace redis_lock_test
