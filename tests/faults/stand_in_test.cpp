// A server restarts without its data, and the holder's Client sets a stand-in.

#include <algorithm>
#include <deque>
#include <functional>
#include <future>
#include <thread>

#include <redis_lock/async.hpp>
#include <redis_lock/detail/protocol/scripts.hpp>
#include <redis_lock/detail/protocol/timing.hpp>

#include "role_fault.hpp"
#include "support/least_rights.hpp"

namespace redis_lock_test {
namespace {

/// Returns the arguments for a server with the user "user:least", who has only these `rights`.
[[nodiscard]] std::vector<std::string> with_user(const std::string& rights) {
  auto words = words_of(rights);
  words.insert(words.begin(), {"--user", "user"});
  return words;
}

class RoleStandIn : public ::testing::TestWithParam<Role> {
 protected:
  [[nodiscard]] static std::string documented_rights() {
    if (GetParam() == Role::lock) return rights::locks;
    return GetParam() == Role::permit ? rights::semaphores : rights::shared_locks;
  }

  /// Expects that a rival enters only after `holder` has unlocked, and that Redis has refused
  /// nothing.
  void expect_rival_to_follow(LockActor& holder) {
    LockActor rival{rival_role, Client{uri}, "job", {}};
    EXPECT_FALSE(rival.try_once());
    auto has_entered = rival.start_try_for(1min);
    ASSERT_TRUE(eventually([&] { return redis.info("blocked_clients") == 1; }));
    EXPECT_FALSE(holder.owns());
    EXPECT_EQ(holder.release(), errc::lease_lost);
    EXPECT_TRUE(has_entered.wait_for(soon) == std::future_status::ready && has_entered.get());
    EXPECT_THAT(redis.command("ACL", "LOG").elements, IsEmpty());
  }

  RedisServer server{any_transport, with_user(documented_rights())};
  Redis redis{server.without_tls()};
  const std::string uri = server.uri_as("user:least", "command_timeout=1m");
  const Role rival_role = GetParam() == Role::reader ? Role::writer : GetParam();
};

INSTANTIATE_TEST_SUITE_P(, RoleStandIn, ValuesIn(single_server_roles), by_role);

TEST_P(RoleStandIn, KeepsOthersOutUntilTheHolderUnlocks) {
  LockActor holder{GetParam(), Client{uri}, "job", renewed_for(1h)};
  holder.acquire();
  server.restart();
  ASSERT_TRUE(eventually([&] { return redis.integer("DBSIZE") == 1; }));
  expect_rival_to_follow(holder);
}

TEST_P(RoleStandIn, KeepsOthersOutAfterTheIdFromASnapshotWouldHaveExpired) {
  constexpr auto earlier_lease = 4s;
  LockActor earlier{GetParam(), Client{uri}, "job", leased_for(earlier_lease)};
  earlier.acquire();
  const Stopwatch since_grant;
  redis.say("SAVE");
  (void)earlier.release();
  LockActor holder{GetParam(), Client{uri}, "job", renewed_for(1h)};
  holder.acquire();
  server.restart();
  std::this_thread::sleep_for(earlier_lease + 100ms - since_grant.elapsed());
  expect_rival_to_follow(holder);
}

class StandInOfALock : public OnOwnServer {
 protected:
  [[nodiscard]] Options quiet(Options options = renewed_for(1h)) {
    return with(&Options::on_error, errors.on_error(), std::move(options));
  }
  [[nodiscard]] bool gets_key() {
    return eventually([&] { return redis.exists(key); });
  }
  [[nodiscard]] static bool sets_stand_in(const Command& command) {
    return command.size() > 1 && command[1] == redis_lock::detail::stand_in_script.digest;
  }
  /// Restarts the server, and waits for the stand-in.
  [[nodiscard]] bool restart() {
    server.restart();
    return gets_key();
  }
  /// Restarts the server, and waits until the proxy holds back the request that sets the stand-in.
  [[nodiscard]] bool restart_and_delay_stand_in() {
    proxy.intercept([](const Command& command) -> Treatment {
      return {.is_held =
                  command.size() > 1 && command[1] == redis_lock::detail::stand_in_script.text};
    });
    server.restart();
    return eventually([&] { return proxy.holds(); });
  }
  /// Restarts the server, which has the id "earlier" in the key when the proxy's clients reach it.
  void restart_with_earlier_id(milliseconds lease) {
    proxy.refuse_connections();
    server.restart();
    redis.command("SET", key, "earlier", "PX", std::to_string(lease.count()));
    proxy.refuse_connections(false);
  }
  /// Restarts the server with the id of `lock`, and waits until the holder has given up. The proxy
  /// still refuses connections afterwards.
  [[nodiscard]] bool outlast_lease_but_keep_key_of(const Lock& lock) {
    proxy.refuse_connections();
    server.restart();
    redis.command("SET", key, lock.id());
    return eventually([&] { return lock.expires_at() < steady_clock::now(); });
  }
  /// Waits until a stand-in has stopped trying to take the key, and renews the id "earlier".
  [[nodiscard]] bool renews_earlier_id() {
    const auto is_renewal = [](const Command& command) {
      return command.back() == "renew" && std::ranges::contains(command, "earlier");
    };
    return eventually([&] { return std::ranges::any_of(proxy.commands(), is_renewal); });
  }
  [[nodiscard]] milliseconds lease_left() { return milliseconds{redis.integer("PTTL", key)}; }
  /// Expects that the key does not return, for several of the Client's checks.
  void expect_no_key() {
    EXPECT_FALSE(eventually([&] { return redis.exists(key); }, 1500ms));
  }
  /// Closes the Client's connections, and waits until it has checked its locks.
  void hang_up() {
    redis.reset_stats();
    servers.kill_connections();
    EXPECT_TRUE(eventually([&] { return redis.calls_of("get") > 0; }));
  }

  RecordedErrors errors;
  Proxy proxy{server.endpoint()};
  // With a shorter timeout, a stall would resend a release.
  const std::string patient = "retry_for=1m&command_timeout=1m";
  const Client client{server.uri(patient)};
};

TEST_F(StandInOfALock, GivesItsHolderNoRightsAndIsNotReported) {
  SyncLog<Event::Kind> events;
  auto options = renewed_for(1h);
  options.on_event = [&](const Event& event) { events.add(event.kind); };
  Lock lock{client, name, options};
  lock.lock();
  ASSERT_TRUE(restart());
  EXPECT_NE(lock.owner(), lock.id());
  EXPECT_THAT(lease_left(), Le(redis_lock::detail::timing::claim));
  EXPECT_TRUE(eventually([&] { return redis.calls_of("pexpire") > 1; })) << "it is renewed";
  EXPECT_EQ(lock.loss_reason(), redis_lock::LossReason::gone);
  EXPECT_EQ(error_of([&] { lock.guarded_set("data", "late"); }), errc::lease_lost);
  EXPECT_EQ(error_of([&] { lock.extend(); }), errc::lease_lost);
  lock.unlock();
  EXPECT_THAT(events.values(), ElementsAre(Event::Kind::acquired, Event::Kind::lost));
  const auto stats = client.stats();
  EXPECT_EQ(stats.acquired, 1U);
  EXPECT_EQ(stats.lost, 1U);
  EXPECT_EQ(stats.released + stats.renewed + stats.renewals_failed, 0U);
}

TEST_F(StandInOfALock, IsRenewedUntilTheProgramLearnsOfTheLoss) {
  Lock lock{client, name, quiet(renewed_for(renewable_lease))};
  lock.lock();
  ASSERT_TRUE(restart());
  EXPECT_FALSE(eventually([&] { return !redis.exists(key); }, 2 * renewable_lease));
  EXPECT_FALSE(lock.owns_lock());
  EXPECT_TRUE(servers.comes_free());
}

TEST_F(StandInOfALock, EndsForAllLocksOfAMultiLockThatKnows) {
  using redis_lock::MultiLock;
  const std::vector<std::function<void(MultiLock&)>> ways_to_learn{
      [](MultiLock& locks) { EXPECT_FALSE(locks.owns_lock()); },
      [](MultiLock& locks) { EXPECT_THROW(locks.throw_if_lost(), Error); },
      [](MultiLock& locks) { EXPECT_THROW(locks.guarded_eval("return 1"), Error); },
      [](MultiLock& locks) { EXPECT_THROW(locks.guarded_once("done", 1h, "return 1"), Error); }};
  std::deque<MultiLock> all;
  for (std::size_t i = 0; i < ways_to_learn.size(); ++i) {
    const std::vector names{"a" + std::to_string(i), "b" + std::to_string(i)};
    all.emplace_back(client, names, quiet(renewed_for(renewable_lease))).lock();
  }
  for (const bool is_reused : {false, true}) {
    if (is_reused) {
      for (auto& each : all) each.unlock();
      for (auto& each : all) each.lock();
    }
    server.restart();
    ASSERT_TRUE(eventually([&] { return redis.integer("DBSIZE") == 8; }));
    for (std::size_t i = 0; i < all.size(); ++i) ways_to_learn[i](all[i]);
    EXPECT_TRUE(eventually([&] { return redis.integer("DBSIZE") == 0; }));
  }
}

TEST_F(StandInOfALock, IsSetAfterAnOutageThatHasOutlastedTheLease) {
  Lock lock{client, name, quiet(renewed_for(renewable_lease))};
  lock.lock();
  server.kill();
  ASSERT_TRUE(eventually([&] { return client.stats().lost == 1; }));
  EXPECT_TRUE(restart());
  EXPECT_EQ(lock.loss_reason(), redis_lock::LossReason::unreachable);
}

TEST_F(StandInOfALock, ReplacesTheKeyOfAHolderThatHasGivenUp) {
  Lock lock{Client{proxy.uri(patient)}, name, quiet(renewed_for(renewable_lease))};
  lock.lock();
  ASSERT_TRUE(outlast_lease_but_keep_key_of(lock));
  proxy.refuse_connections(false);
  EXPECT_TRUE(eventually([&] { return redis.string("GET", key) != lock.id(); }));
  EXPECT_TRUE(redis.exists(key));
}

TEST_F(StandInOfALock, ThatIsNotSetYetLeavesTheHoldersOwnKeyToItsUnlock) {
  Lock lock{Client{proxy.uri(patient)}, name, quiet(renewed_for(renewable_lease))};
  lock.lock();
  ASSERT_TRUE(outlast_lease_but_keep_key_of(lock));
  proxy.intercept([](const Command& command) -> Treatment {
    return sets_stand_in(command) ? Treatment{.own_reply = "-ERR lost\r\n"} : Treatment{};
  });
  proxy.refuse_connections(false);
  ASSERT_TRUE(eventually([&] { return std::ranges::any_of(proxy.commands(), sets_stand_in); }));
  lock.unlock();
  EXPECT_TRUE(servers.comes_free());
}

TEST_F(StandInOfALock, IsSetIfTheHoldersOwnCallFindsTheLoss) {
  Lock lock{client, name, quiet()};
  lock.lock();
  server.restart();
  EXPECT_EQ(error_of([&] { lock.extend(); }), errc::lease_lost);
  EXPECT_TRUE(gets_key());
}

TEST_F(StandInOfALock, DoesNotReplaceAHolderThatComesAfterTheCheck) {
  Lock lock{Client{proxy.uri(patient)}, name, quiet()};
  lock.lock();
  ASSERT_TRUE(restart_and_delay_stand_in());
  redis.command("SET", key, "newcomer");
  redis.reset_stats();
  proxy.deliver_held();
  ASSERT_TRUE(eventually([&] { return redis.calls_of("pttl") > 1; }));
  lock.unlock();
  EXPECT_EQ(redis.string("GET", key), "newcomer");
  EXPECT_EQ(redis.integer("PTTL", key), -1);
}

TEST_F(StandInOfALock, ProlongsAnotherIdToAClaimUntilOneResetFreesIt) {
  Lock lock{Client{proxy.uri(patient)}, name, quiet()};
  lock.lock();
  ASSERT_TRUE(restart_and_delay_stand_in());
  redis.command("SET", key, "earlier", "PX", 2000);
  proxy.intercept([](const Command&) { return Treatment{}; });
  proxy.deliver_held();
  EXPECT_TRUE(eventually([&] { return lease_left() > 2s; }, 900ms));
  ASSERT_TRUE(renews_earlier_id());
  EXPECT_EQ(redis.string("GET", key), "earlier");
  EXPECT_THAT(lease_left(), Le(redis_lock::detail::timing::claim));
  EXPECT_TRUE((Lock{server.uri(patient), name}.reset()));
  hang_up();
  expect_no_key();
}

TEST_F(StandInOfALock, NeitherShortensNorReleasesAnotherId) {
  Lock lock{Client{proxy.uri(patient)}, name, quiet()};
  lock.lock();
  restart_with_earlier_id(1h);
  ASSERT_TRUE(renews_earlier_id());
  EXPECT_EQ(lock.loss_reason(), redis_lock::LossReason::taken);
  lock.unlock();
  EXPECT_EQ(redis.string("GET", key), "earlier");
  EXPECT_THAT(lease_left(), Gt(50min));
}

// After a reset, a queued waiter takes the key before the stand-in can see it free.
TEST_F(StandInOfALock, DoesNotProlongTheSuccessorOfAnotherId) {
  Lock lock{Client{proxy.uri(patient)}, name, quiet()};
  lock.lock();
  restart_with_earlier_id(1h);
  ASSERT_TRUE(renews_earlier_id());
  redis.command("SET", key, "successor", "PX", 2500);
  EXPECT_TRUE(servers.comes_free());
}

TEST_F(StandInOfALock, TakesTheKeyOnceAGrantIsUndone) {
  Lock lock{Client{proxy.uri(patient)}, name, quiet()};
  lock.lock();
  // The proxy holds back the request that follows the first refusal.
  proxy.intercept([count = 0](const Command& command) mutable -> Treatment {
    return {.is_held = sets_stand_in(command) && ++count == 2};
  });
  restart_with_earlier_id(1h);
  ASSERT_TRUE(eventually([&] { return proxy.holds(); }));
  redis.command("DEL", key);
  proxy.deliver_held();
  ASSERT_TRUE(gets_key());
  lock.unlock();
  EXPECT_FALSE(redis.exists(key));
}

TEST_F(StandInOfALock, IsAcceptedByAServerThatIsOutOfMemory) {
  Lock lock{Client{proxy.uri(patient)}, name, quiet()};
  lock.lock();
  proxy.refuse_connections();
  server.restart();
  redis.say("CONFIG SET maxmemory 1");
  proxy.refuse_connections(false);
  EXPECT_TRUE(gets_key());
}

TEST_F(StandInOfALock, DoesNotRelyOnAnotherIdAtAServerThatRefusesWrites) {
  Lock lock{Client{proxy.uri(patient)}, name, quiet()};
  lock.lock();
  ASSERT_TRUE(restart_and_delay_stand_in());
  redis.command("SET", key, "stale", "PX", 60'000);
  redis.say("CONFIG SET min-replicas-to-write 1");
  proxy.intercept([](const Command&) { return Treatment{}; });
  proxy.deliver_held();
  std::this_thread::sleep_for(2 * redis_lock::detail::timing::restart_pause);
  redis.say("CONFIG SET min-replicas-to-write 0");
  redis.command("DEL", key);
  EXPECT_TRUE(gets_key());
}

TEST_F(StandInOfALock, IsNotOvertakenByItsRelease) {
  LockActor holder{role, Client{proxy.uri(patient)}, name, quiet()};
  holder.acquire();
  ASSERT_TRUE(restart_and_delay_stand_in());
  auto release = holder.start_release();
  EXPECT_EQ(release.wait_for(300ms), std::future_status::timeout);
  proxy.deliver_held();
  EXPECT_FALSE(release.get());
  EXPECT_FALSE(redis.exists(key));
}

TEST_F(StandInOfALock, IsNotOvertakenByADeferredRelease) {
  Lock lock{Client{proxy.uri(patient)}, name, quiet(deferred(renewed_for(1h)))};
  lock.lock();
  ASSERT_TRUE(restart_and_delay_stand_in());
  EXPECT_FALSE(lock.owner());  // leaves an idle connection, which the release must not use
  lock.unlock();
  std::this_thread::sleep_for(100ms);
  redis.reset_stats();
  proxy.deliver_held();
  ASSERT_TRUE(eventually([&] { return redis.calls_of("set") > 0; }));
  EXPECT_TRUE(servers.comes_free(soon));
}

TEST_F(StandInOfALock, IgnoresMinHoldAndIsGoneWhenUnlockReturns) {
  Lock lock{client, name, quiet(with(&Options::min_hold, 30min, renewed_for(1h)))};
  lock.lock();
  ASSERT_TRUE(restart());
  EXPECT_THAT(lease_left(), AllOf(Gt(20s), Le(30s)));
  lock.unlock();
  EXPECT_FALSE(redis.exists(key));
  EXPECT_THAT(errors.codes(), ElementsAre(errc::lease_lost));
  EXPECT_TRUE(lock.try_lock());
}

TEST_F(StandInOfALock, IsReleasedWithRetries) {
  LockActor holder{role, Client{proxy.uri(patient)}, name, quiet()};
  holder.acquire();
  ASSERT_TRUE(restart());
  proxy.refuse_connections();
  proxy.drop_connections();
  auto release = holder.start_release();
  EXPECT_EQ(release.wait_for(300ms), std::future_status::timeout);
  proxy.refuse_connections(false);
  EXPECT_FALSE(release.get());
  EXPECT_FALSE(redis.exists(key));
}

TEST_F(StandInOfALock, IsReleasedWithoutWaitingByADeferredUnlock) {
  LockActor holder{role, Client{proxy.uri(patient)}, name, quiet(deferred(renewed_for(1h)))};
  holder.acquire();
  ASSERT_TRUE(restart());
  proxy.pause();
  auto release = holder.start_release();
  EXPECT_EQ(release.wait_for(soon), std::future_status::ready);
  proxy.resume();
  EXPECT_TRUE(servers.comes_free(soon));
}

TEST_F(StandInOfALock, IsReleasedAfterAnAsynchronousWait) {
  Lock lock{client, name, quiet()};
  std::promise<std::unique_lock<Lock>> granted;
  redis_lock::async_lock(lock, [&](const Error* /*error*/, std::unique_lock<Lock> guard) {
    granted.set_value(std::move(guard));
  });
  auto guard = granted.get_future().get();
  ASSERT_TRUE(restart());
  guard.unlock();
  EXPECT_TRUE(servers.comes_free(soon));
}

TEST_F(StandInOfALock, SurvivesAFurtherRestartButNoReset) {
  Lock lock{client, name, quiet()};
  lock.lock();
  ASSERT_TRUE(restart());
  ASSERT_TRUE(restart());
  EXPECT_TRUE((Lock{server.uri(patient), name}.reset()));
  hang_up();
  expect_no_key();
}

TEST_F(StandInOfALock, DoesNotUndoAResetAtTheProcessThatHasConfirmedTheLease) {
  Lock lock{client, name, quiet()};
  lock.lock();
  redis.say("SAVE");
  server.restart();
  ASSERT_TRUE(eventually([&] { return client.stats().renewed > 0; }));
  EXPECT_TRUE((Lock{server.uri(patient), name}.reset()));
  redis.say("SAVE");
  hang_up();
  ASSERT_TRUE(eventually([&] { return client.stats().lost == 1; }));
  server.restart();
  expect_no_key();
}

TEST_F(StandInOfALock, DoesNotUndoAResetThatExtendHasFound) {
  Lock lock{Client{proxy.uri(patient)}, name, quiet()};
  lock.lock();
  EXPECT_TRUE((Lock{server.uri(patient), name}.reset()));
  // Only extend() reaches the server before its restart.
  proxy.intercept([](const Command& command) -> Treatment {
    return command.back() == "renew" ? Treatment{.own_reply = "-ERR lost\r\n"} : Treatment{};
  });
  EXPECT_EQ(error_of([&] { lock.extend(); }), errc::lease_lost);
  server.restart();
  proxy.intercept([](const Command&) { return Treatment{}; });
  expect_no_key();
}

TEST_F(StandInOfALock, IsOffWithAllowEvictionOrWithoutARunId) {
  Proxy refusing{server.endpoint()};
  refusing.intercept([](const Command& command) -> Treatment {
    return command.front() == "INFO" ? Treatment{.own_reply = "-NOPERM no\r\n"} : Treatment{};
  });
  proxy.intercept([](const Command& command) -> Treatment {
    if (command != Command{"INFO", "server"}) return {};
    return {.own_reply = bulk("# Server\r\nuptime_in_seconds:0\r\n")};
  });
  Lock of_same_client{client, "other", quiet()};
  Lock evictable{client, "evictable", quiet(with(&Options::allow_eviction, true))};
  Lock refused{Client{refusing.uri(patient)}, "refused", quiet()};
  Lock nameless{Client{proxy.uri(patient)}, "nameless", quiet()};
  for (auto* const lock : {&of_same_client, &evictable, &refused, &nameless}) lock->lock();
  server.restart();
  for (auto* const lock : {&evictable, &refused, &nameless})
    EXPECT_TRUE(eventually([&] { return !lock->owns_lock(); }));
  ASSERT_TRUE(eventually([&] { return redis.exists("lock:other"); }));
  EXPECT_FALSE(eventually([&] { return redis.integer("DBSIZE") > 1; }, 500ms));
}

TEST_F(StandInOfALock, CostsOneRoundTripForEach64Locks) {
  const Client distant{proxy.uri(patient)};
  std::deque<Lock> locks;
  for (int i = 0; i < 640; ++i) locks.emplace_back(distant, std::to_string(i), quiet()).lock();
  proxy.refuse_connections();
  server.restart();
  proxy.delay_replies(20ms);
  const auto before = proxy.round_trips();
  proxy.refuse_connections(false);
  ASSERT_TRUE(eventually([&] { return redis.integer("DBSIZE") == 640; }));
  EXPECT_THAT(proxy.round_trips() - before, AllOf(Gt(10), Le(16)));
  EXPECT_FALSE(eventually([&] { return redis.calls_of("pexpire") > 640; }, 1s)) << "a second check";
  proxy.delay_replies(0ms);
}

TEST_F(StandInOfALock, OfOnePermitLetsNoWaiterInBesideAHolderWithoutOne) {
  Semaphore watched{client, name, 2, quiet()};
  Semaphore unwatched{client, name, 2, quiet(leased_for(1h))};
  watched.lock();
  unwatched.lock();
  Semaphore waiter{Client{proxy.uri(patient)}, name, 2};
  auto has_entered = std::async(std::launch::async, [&] { return waiter.try_lock_for(1min); });
  ASSERT_TRUE(servers.are_waiting(1));
  proxy.refuse_connections();
  server.restart();
  ASSERT_TRUE(eventually([&] { return redis.exists(PermitKeys{name}.set); }));
  proxy.refuse_connections(false);
  EXPECT_TRUE(servers.are_waiting(1));
  unwatched.unlock();
  EXPECT_TRUE(has_entered.get());
}

}  // namespace
}  // namespace redis_lock_test
