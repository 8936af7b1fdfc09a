// A server closes the connections of a holder, and may have lost the lock's key in a restart.

#include "faults.hpp"

namespace redis_lock_test {
namespace {

/// The leases are so long that no regular renewal can reveal a loss during a test.
class HangUp : public ::testing::Test {
 protected:
  /// Returns the options of each kind of lease that the background thread watches.
  [[nodiscard]] std::vector<Options> watched_leases() {
    return {errors.lost_from(renewed_for(1h)), errors.lost_from(leased_for(1h)),
            errors.lost_from(leased_for(redis_lock::no_expiry)),
            errors.lost_from(with(&Options::max_hold, 1ms, renewed_for(1h)))};
  }
  void close_connections() { Redis{server.endpoint()}.say("CLIENT KILL TYPE normal"); }

  RedisServer server;
  RecordedErrors errors;
  const Client client{server.uri()};
};

TEST_F(HangUp, RevealsTheLossOfEachKindOfLease) {
  std::deque<Lock> locks;
  for (const auto& options : watched_leases())
    locks.emplace_back(client, std::to_string(locks.size()), options).lock();
  server.restart();
  EXPECT_TRUE(eventually([&] { return errors.count() == locks.size(); }));
  for (auto& lock : locks) EXPECT_EQ(lock.loss_reason(), redis_lock::LossReason::gone);
}

TEST_F(HangUp, RevealsTheLossOfAPermit) {
  redis_lock::Semaphore permit{client, "job", 2, errors.lost_from(leased_for(1h))};
  permit.lock();
  server.restart();
  EXPECT_TRUE(eventually([&] { return errors.count() == 1; }));
}

TEST_F(HangUp, CostsOneRoundTripForEach64Locks) {
  Proxy proxy{server.endpoint()};
  const Client distant{proxy.uri("command_timeout=20s")};
  std::deque<Lock> locks;
  for (int i = 0; i < 640; ++i)
    locks.emplace_back(distant, std::to_string(i), renewed_for(1h)).lock();
  locks.front().extend();  // loads the script
  proxy.delay_replies(20ms);
  const auto before = proxy.round_trips();
  proxy.drop_connections();
  ASSERT_TRUE(eventually([&] { return distant.stats().renewed == 1 + locks.size(); }));
  EXPECT_THAT(proxy.round_trips() - before, AllOf(Gt(9), Le(15)));
  proxy.delay_replies(0ms);
}

TEST_F(HangUp, DoesNotMakeAnExtensionWaitForTheCheck) {
  Proxy proxy{server.endpoint()};
  Lock lock{proxy.uri("command_timeout=1m"), "job", errors.lost_from(leased_for(1h))};
  lock.lock();
  proxy.hold("EVALSHA");
  proxy.drop_connections();
  ASSERT_TRUE(eventually([&] { return proxy.holds(); }));
  const auto began = steady_clock::now();
  lock.extend(2h);
  EXPECT_LT(steady_clock::now() - began, soon);
  proxy.deliver_held();
  EXPECT_GT(lock.expires_at(), steady_clock::now() + 1h);
}

TEST_F(HangUp, DoesNotHideALossFromAnUnlockThatFollowsSoon) {
  Lock lock{client, "job", leased_for(1h)};
  for (const bool keeps_key : {true, false}) {
    lock.lock();
    std::this_thread::sleep_for(10ms);
    keeps_key ? close_connections() : server.restart();
    std::error_code error;
    lock.unlock(error);
    EXPECT_EQ(error, keeps_key ? std::error_code{} : errc::lease_lost);
  }
}

TEST_F(HangUp, CountsIfAnotherCallMeetsItFirst) {
  Lock lock{client, "job", renewed_for(1h)};
  lock.lock();
  server.restart();
  EXPECT_FALSE((Lock{client, "other"}.locked()));
  EXPECT_TRUE(eventually([&] { return !lock.owns_lock(); }));
}

TEST_F(HangUp, IsRememberedForATokenThatIsTakenLater) {
  Lock other{client, "other", renewed_for(1h)};
  Lock lock{client, "job", leased_for(1h)};
  other.lock();
  lock.lock();
  server.restart();
  ASSERT_TRUE(eventually([&] { return !other.owns_lock(); }));
  const auto token = lock.lost_token();
  EXPECT_TRUE(eventually([&] { return token.stop_requested(); }));
}

TEST_F(HangUp, NeitherEndsNorProlongsAFixedLease) {
  Lock lock{client, "job", errors.lost_from(leased_for(1h))};
  lock.lock();
  const auto end = lock.expires_at();
  Redis{server.endpoint()}.say("PEXPIRE lock:job 600000");
  close_connections();
  Redis redis{server.endpoint()};
  redis.say("CONFIG RESETSTAT");
  ASSERT_TRUE(eventually([&] { return redis.calls_of("pttl") > 0; }));
  const auto left = redis.command("PTTL", "lock:job").integer;
  EXPECT_GT(left, 0);
  EXPECT_LE(left, 600'000);
  EXPECT_TRUE(lock.owns_lock());
  EXPECT_LT(std::chrono::abs(lock.expires_at() - end), 1s);
  lock.unlock();
  EXPECT_EQ(client.stats().renewed, 0U);
  EXPECT_EQ(errors.count(), 0U);
}

TEST_F(HangUp, IsCheckedUntilTheServerRepliesAndCountsAsNoFailure) {
  std::atomic<int> failures{0};
  auto options = renewed_for(1h);
  options.on_event = [&](const redis_lock::Event& event) {
    if (event.kind == redis_lock::Event::Kind::renewal_failed) ++failures;
  };
  Lock lock{client, "job", options};
  lock.lock();
  Redis redis{server.endpoint()};
  redis.say("CONFIG SET min-replicas-to-write 1");
  redis.say("CLIENT KILL TYPE normal");
  ASSERT_TRUE(eventually([&] { return redis.calls_of("pttl") >= 6; }));
  redis.say("CONFIG SET min-replicas-to-write 0");
  EXPECT_TRUE(eventually([&] { return client.stats().renewed > 0; }));
  EXPECT_TRUE(lock.owns_lock());
  EXPECT_EQ(client.stats().renewals_failed, 0U);
  EXPECT_EQ(failures, 0);
}

TEST_F(HangUp, DoesNotHideTheFailureOfARenewalThatIsDue) {
  Lock lock{client, "job", renewed_for(3s)};
  lock.lock();
  server.kill();
  EXPECT_TRUE(eventually([&] { return !lock.owns_lock(); }));
  EXPECT_GT(client.stats().renewals_failed, 0U);
  EXPECT_EQ(lock.loss_reason(), redis_lock::LossReason::unreachable);
}

}  // namespace
}  // namespace redis_lock_test
