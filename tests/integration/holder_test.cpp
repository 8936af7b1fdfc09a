// Behaviour that all holders share: a Lock, a QuorumLock, a writer or reader of a SharedLock, and
// the only permit of a Semaphore.

#include <deque>

#include <gtest/gtest-spi.h>

#include <redis_lock/detail/quorum/node_request.hpp>

#include "async.hpp"
#include "roles.hpp"

namespace redis_lock_test {
namespace {

using ::testing::ValuesIn;

/// What the callbacks of a holder are told.
struct Reported {
  [[nodiscard]] Options by(Options options) {
    options.on_event = [this](const Event& event) {
      EXPECT_EQ(event.name, "name");
      kinds.add(event.kind);
      ids.add(std::string(event.id));
    };
    options.on_error = [this](const Error& error) { errors.add(error.code()); };
    return options;
  }
  SyncLog<Event::Kind> kinds;
  SyncLog<std::string> ids;
  SyncLog<std::error_code> errors;
};

using Holder = InEachRole;
INSTANTIATE_TEST_SUITE_P(, Holder, ValuesIn(all_roles), by_its_role);

TEST_P(Holder, KeepsRivalsOutUntilItReleases) {
  auto user = make_user(), rival = make_rival();
  const auto holds = [&](bool acquired) {
    EXPECT_TRUE(acquired);
    EXPECT_TRUE(holds_alone(user));
    EXPECT_THAT(servers.longest_lease(), AllOf(Gt(50s), Le(60s)));
    EXPECT_FALSE(rival.try_once());
    EXPECT_FALSE(user.release());
    EXPECT_FALSE(user.owns());
    EXPECT_TRUE(servers.comes_free());
  };
  holds((user.acquire(), true));
  holds(user.try_once());
  for (const auto limit : {0ms, -1ms, milliseconds::min(), milliseconds::max()})
    holds(user.try_for(limit));
  EXPECT_TRUE(rival.try_once());
}

TEST_P(Holder, WakesAWaiterByItsRelease) {
  auto user = make_user(), rival = make_rival();
  for (const auto& [holder, waiter] : {std::pair{&user, &rival}, std::pair{&rival, &user}}) {
    holder->acquire();
    auto waits = waiter->start_try_for(patience);
    ASSERT_TRUE(servers.are_waiting(1));
    const Stopwatch since_release;
    EXPECT_FALSE(holder->release());
    EXPECT_TRUE(waits.get());
    EXPECT_LT(since_release.elapsed(), 2500ms) << "sooner than the next look without a signal";
    EXPECT_FALSE(waiter->release());
  }
}

TEST_P(Holder, IsWaitedForUntilTheDeadline) {
  auto user = make_user();
  servers.block();
  expect_waits_to_end_on_time(servers.redis(), [&](auto limit) { return user.try_for(limit); });
  EXPECT_FALSE(user.owns());
}

/// Returns the answers of a node on which another holder has the lock, and which never ends a
/// BLPOP. Sets `is_nudged` when an empty line arrives.
FakeServer::Answer never_ends_a_wait(std::atomic<bool>& is_nudged) {
  return [&is_nudged](std::string& received) {
    std::string replies;
    for (bool is_blocked = false;;) {
      if (received.compare(0, 2, "\r\n") == 0) is_nudged = true;
      const auto command = take_command(received);
      if (!command) return std::optional{replies};
      is_blocked = is_blocked || command->front() == "BLPOP";
      if (is_blocked) continue;
      if (command->front() == "PING") {
        replies += "+PONG\r\n";
      } else if (command->front() == "SET") {
        replies += "$-1\r\n";
      } else if (command->front() == "GET") {
        replies += "$5\r\nother\r\n";
      } else {
        replies += command->front() == "PTTL" ? ":60000\r\n" : ":1\r\n";
      }
    }
  };
}

/// A QuorumLock abandons a BLPOP soon after its deadline, so the duration of the wait does not show
/// whether the node was nudged. A waiter that stalls at its deadline may leave without a nudge.
TEST(TimedQuorumWait, NudgesItsNodeAtTheDeadline) {
  std::atomic<bool> is_nudged{false};
  std::deque<FakeServer> nodes;
  std::vector<Client> clients;
  for (int i = 0; i < 3; ++i)
    clients.emplace_back(nodes.emplace_back(never_ends_a_wait(is_nudged)).uri());
  QuorumLock lock{clients, "name"};
  EXPECT_TRUE(eventually([&] {
    EXPECT_FALSE(lock.try_lock_for(200ms));
    return is_nudged.load();
  }));
}

/// Tests the helper expect_grant_at_deadline(), which must not hide a fault of the library.
class GrantAtDeadline : public ::testing::Test {
 protected:
  /// Runs the helper on rounds that end late, with the outcome of `end()`.
  void run_late_rounds(const std::function<bool()>& end) {
    expect_grant_at_deadline(0ms, [&] {
      ++rounds;
      std::this_thread::sleep_for(redis_lock::detail::timing::late_grant_margin);
      return end();
    });
  }

  int rounds = 0;
};

TEST_F(GrantAtDeadline, IsRepeatedTwiceAndNotInSilence) {
  ::testing::internal::CaptureStdout();
  run_late_rounds([&] { return rounds == 3; });
  EXPECT_THAT(::testing::internal::GetCapturedStdout(),
              ::testing::MatchesRegex("Repeating.*Repeating.*"));
}

TEST_F(GrantAtDeadline, IsNotRepeatedThreeTimes) {
  EXPECT_NONFATAL_FAILURE(run_late_rounds([&] { return rounds == 4; }), "timed out");
}

TEST_F(GrantAtDeadline, IsNotRepeatedAfterAnError) {
  const auto time_out = []() -> bool { throw std::system_error(errc::timed_out); };
  EXPECT_EQ(error_of([&] { run_late_rounds(time_out); }), errc::timed_out);
  EXPECT_EQ(rounds, 1);
}

/// The parameter is the way in which the caller gives its limit.
class TimedWait : public OnRedis, public ::testing::WithParamInterface<std::string> {
 protected:
  static constexpr milliseconds limit{2000};  // ends before the first probe

  template <class Wait>
  void expect_success_after_del(const Wait& wait) {
    expect_grant_at_deadline(limit, [&] {
      redis.command("SET", key, "somebody", "PX", 60'000);
      auto deleted =
          in_background([&] { return are_waiting(1) && redis.integer("DEL", key) == 1; });
      const bool is_granted = wait();
      EXPECT_TRUE(deleted.get());
      return is_granted;
    });
  }
  template <class L>
  [[nodiscard]] static bool try_within_limit(L&& lock) {
    if (GetParam() == "Duration") return lock.try_lock_for(limit);
    if (GetParam() == "SteadyClock") return lock.try_lock_until(steady_clock::now() + limit);
    if (GetParam() == "UniqueLock")
      return std::unique_lock{lock, steady_clock::now() + limit}.owns_lock();
    return lock.try_lock_until(std::chrono::system_clock::now() + limit);
  }
};
INSTANTIATE_TEST_SUITE_P(, TimedWait,
                         ::testing::Values("Duration", "SteadyClock", "SystemClock", "UniqueLock"),
                         [](const auto& test) { return test.param; });

TEST_P(TimedWait, GetsALockThatWasDeletedWithoutASignal) {
  expect_success_after_del([&] { return try_within_limit(Lock{client, name}); });
}

TEST_P(TimedWait, GetsADeletedLockOverABorrowedConnection) {
  expect_success_after_del([&] {
    const auto context = connect_hiredis(redis_lock::Endpoint::parse(test_uri()));
    return try_within_limit(Lock{context.get(), name, 30s});
  });
}

TEST_P(TimedWait, GetsTheDeletedLastLockOfAMultiLock) {
  expect_success_after_del(
      [&] { return try_within_limit(redis_lock::MultiLock{client, {"a" + name, name}}); });
}

using AsynchronousTimedWait = TimedWait;
TEST_F(AsynchronousTimedWait, GetsALockThatWasDeletedWithoutASignal) {
  Lock lock{client, name};
  expect_success_after_del([&] {
    Receiver<Lock> receiver;
    async_lock_for(lock, limit, receiver.callback());
    return receiver.get().guard.owns_lock();
  });
}

TEST_P(Holder, ThatAcquiresAgainGetsADeadlockError) {
  auto user = make_user();
  const auto deadlock = std::errc::resource_deadlock_would_occur;
  user.acquire();
  EXPECT_EQ(error_of([&] { user.acquire(); }), deadlock);
  EXPECT_EQ(error_of([&] { return user.try_for(milliseconds::max()); }), deadlock);
  EXPECT_FALSE(user.try_once());
  EXPECT_FALSE(user.try_for(1ms));
  EXPECT_TRUE(holds_alone(user));
}

TEST_P(Holder, ReleasesInItsDestructor) {
  make_user().acquire();
  EXPECT_TRUE(servers.comes_free());
}

TEST_P(Holder, WhoseLeaseHasExpiredHarmsNoOther) {
  // The nodes of a QuorumLock have only a tenth of the lease to reply.
  const milliseconds lease = role == Role::quorum ? 1s : expiring_lease;
  auto user = make_user(leased_for(lease)), rival = make_rival();
  EXPECT_EQ(user.release(), errc::not_owned);
  const Stopwatch watch;
  user.acquire();
  ASSERT_TRUE(rival.try_for(patience));
  EXPECT_GE(watch.elapsed(), lease - clock_error);
  EXPECT_FALSE(user.owns());
  EXPECT_EQ(user.release(), errc::lease_lost);
  EXPECT_EQ(user.release(), errc::not_owned) << "reported once; now it holds nothing";
  EXPECT_FALSE(user.try_once());
  EXPECT_FALSE(rival.release());
  user.acquire();
  EXPECT_TRUE(eventually([&] { return !user.owns(); }));
  EXPECT_EQ(user.release(), errc::lease_lost);
  EXPECT_TRUE(eventually([&] { return clients.front().stats().lost == 2; }));
}

TEST_P(Holder, ThatIsKilledLosesTheLockToAWaiter) {
  Child child{[this] {
    auto user = make_user(renewed_for(renewable_lease));
    user.acquire();
    sleep_for_ever();
    return 0;
  }};
  ASSERT_TRUE(eventually([this] { return !servers.ids().empty(); }));
  auto rival = make_rival();
  auto waits = rival.start_try_for(patience);
  ASSERT_TRUE(servers.are_waiting(1));
  child.kill();
  EXPECT_TRUE(waits.get());
}

TEST_P(Holder, CountsAndReportsEachStep) {
  Reported reported;
  auto user = make_user(with(&Options::id_prefix, "host-1:", reported.by(leased_for(60s))));
  auto rival = make_rival();
  user.acquire();
  const auto ids = servers.ids();
  ASSERT_THAT(ids, ElementsAre(HasSubstr("host-1:")));
  // A slow node of a QuorumLock may have its key from a second SET, whose id has another number.
  const auto id =
      role == Role::quorum ? redis_lock::detail::with_set_number(ids.front(), 0) : ids.front();
  EXPECT_FALSE(rival.try_once());
  EXPECT_FALSE(rival.try_for(1ms));
  EXPECT_FALSE(user.release());
  EXPECT_THAT(reported.kinds.values(), ElementsAre(Event::Kind::acquired, Event::Kind::released));
  EXPECT_THAT(reported.ids.values(), ElementsAre(id, id));
  EXPECT_THAT(reported.errors.values(), IsEmpty());
  const auto stats = clients.front().stats();
  EXPECT_EQ(stats.acquired, 1U);
  EXPECT_EQ(stats.released, 1U);
  EXPECT_EQ(stats.timed_out, 2U);
  EXPECT_EQ(stats.contended, 2U);
  EXPECT_EQ(stats.lost + stats.abandoned, 0U);
  EXPECT_GT(stats.longest_hold.count(), 0);
  EXPECT_EQ(stats.longest_hold, stats.total_hold);
}

TEST_P(Holder, ExcludesOthersUntilItsMinHoldEnds) {
  auto user = make_user(with(&Options::min_hold, 300ms, leased_for(60s))), rival = make_rival();
  const Stopwatch watch;
  user.acquire();
  auto waits = rival.start_try_for(patience);
  ASSERT_TRUE(servers.are_waiting(1));
  EXPECT_FALSE(user.release());
  EXPECT_FALSE(user.owns());
  // On a slow machine, the min_hold may be over already, and the rival may have the lock.
  const auto has_passed_on = [&] { return waits.wait_for(0s) == std::future_status::ready; };
  EXPECT_TRUE(eventually([&] { return servers.longest_lease() <= 300ms || has_passed_on(); }))
      << "a QuorumLock does not wait for the last node";
  EXPECT_TRUE(waits.get()) << "it has learned of the new end";
  EXPECT_GE(watch.elapsed(), 300ms - clock_error);
}

TEST_P(Holder, DoesNotCountItsWaitTowardsItsMinHold) {
  auto user = make_user(with(&Options::min_hold, 1h, leased_for(60s)));
  servers.block();
  auto waits = user.start_try_for(patience);
  ASSERT_TRUE(servers.are_waiting(1));
  std::this_thread::sleep_for(100ms);  // makes the wait much longer than the clock error
  const Stopwatch since_free;
  servers.unblock();
  ASSERT_TRUE(waits.get());
  EXPECT_FALSE(user.release());
  const auto kept_for = servers.longest_lease();
  EXPECT_GE(kept_for + since_free.elapsed(), 1h - clock_error);
}

TEST_P(Holder, IsFreedByAResetWhichWakesTheNext) {
  const auto reset = [this] {
    const auto by = [](auto&& object) { return object.reset(); };
    if (role == Role::quorum) return by(QuorumLock{clients, "name"});
    if (role == Role::lock) return by(Lock{clients.front(), "name"});
    if (role == Role::permit) return by(Semaphore{clients.front(), "name", 1});
    return by(SharedLock{clients.front(), "name"});
  };
  auto user = make_user(), rival = make_rival();
  EXPECT_FALSE(reset()) << "it is free";
  user.acquire();
  auto waits = rival.start_try_for(patience);
  ASSERT_TRUE(servers.are_waiting(1));
  const Stopwatch since_reset;
  EXPECT_TRUE(reset());
  EXPECT_TRUE(waits.get());
  EXPECT_LT(since_reset.elapsed(), 2500ms) << "sooner than the next look without a signal";
  EXPECT_EQ(user.release(), errc::lease_lost);
  EXPECT_FALSE(rival.release());
}

TEST_P(Holder, MayBeDestroyedInOnLost) {
  std::atomic<bool> is_destroyed{false};
  std::optional<LockActor> user;
  auto options = renewed_for(900ms);
  options.on_lost = [&](std::error_code) {
    user.reset();
    is_destroyed = true;
  };
  user.emplace(role, clients, "name", options);
  user->acquire();
  // A QuorumLock restores a node's key while it has a majority, so it can survive slow deletions.
  EXPECT_TRUE(eventually([&] {
    servers.command("FLUSHALL");
    return is_destroyed.load();
  }));
}

// Readers share the name, and cannot extend their leases.

using SoleHolder = InEachRole;
INSTANTIATE_TEST_SUITE_P(, SoleHolder,
                         ::testing::Values(Role::lock, Role::quorum, Role::writer, Role::permit),
                         by_its_role);

TEST_P(SoleHolder, IsAloneAmongProcesses) {
  std::vector<Child> children;
  for (int i = 0; i < 4; ++i) {
    children.emplace_back([this] {
      auto user = make_user();
      Redis plain{servers.server().endpoint()};
      for (int round = 0; round < 20; ++round) {
        user.acquire();
        const auto inside = plain.integer("INCR", "inside");
        std::this_thread::sleep_for(1ms);  // gives a second holder the time to enter
        plain.integer("DECR", "inside");
        if (user.release() || inside != 1) return 1;
      }
      return 0;
    });
  }
  for (auto& child : children) EXPECT_EQ(child.exit_code(), 0);
  EXPECT_TRUE(servers.comes_free());
}

TEST_P(SoleHolder, GetsTheLeaseItAsksFor) {
  auto user = make_user();
  EXPECT_EQ(error_of([&] { user.extend(60s); }), errc::not_owned);
  user.acquire();
  user.extend(600s);
  EXPECT_THAT(servers.longest_lease(), AllOf(Gt(500s), Le(600s)));
  EXPECT_THROW(user.extend(0ms), std::invalid_argument);
  EXPECT_THROW(user.extend(-1ms), std::invalid_argument);
  EXPECT_TRUE(holds_alone(user));
  EXPECT_EQ(clients.front().stats().renewed, 1U);
}

TEST_P(SoleHolder, DoesNotReleaseALockThatAnotherHasTaken) {
  auto user = make_user(), rival = make_rival();
  user.acquire();
  servers.command("FLUSHALL");
  ASSERT_TRUE(rival.try_for(patience));
  EXPECT_EQ(error_of([&] { user.extend(600s); }), errc::lease_lost);
  EXPECT_FALSE(user.owns());
  EXPECT_EQ(user.release(), errc::lease_lost);
  // The user's key may have reached the last node of a QuorumLock after FLUSHALL, and was then
  // extended there. The release of a lost lock does not wait until that key is gone.
  EXPECT_TRUE(eventually([&] { return holds_alone(rival) && servers.longest_lease() <= 60s; }));
  EXPECT_FALSE(rival.release());
}

// Readers enter together, and a QuorumLock may be overtaken while it votes.

using QueueOrder = InEachRole;
INSTANTIATE_TEST_SUITE_P(, QueueOrder, ::testing::Values(Role::lock, Role::writer, Role::permit),
                         by_its_role);

TEST_P(QueueOrder, IsInOrderOfArrival) {
  servers.block();
  std::deque<LockActor> users;
  std::vector<std::future<bool>> waits;
  for (int i = 0; i < 4; ++i) {
    users.emplace_back(role, clients, "name", leased_for(60s));
    waits.push_back(users.back().start_try_for(patience));
    ASSERT_TRUE(servers.are_waiting(i + 1));
  }
  servers.unblock();
  for (std::size_t i = 0; i < users.size(); ++i) {
    EXPECT_TRUE(waits[i].get());
    for (std::size_t later = i + 1; later < users.size(); ++later)
      EXPECT_EQ(waits[later].wait_for(0s), std::future_status::timeout);
    EXPECT_FALSE(users[i].release());
  }
}

// A QuorumLock has no deferred_unlock, and does without a node that refuses.

using SingleServerHolder = InEachRole;
INSTANTIATE_TEST_SUITE_P(, SingleServerHolder, ValuesIn(single_server_roles), by_its_role);

TEST_P(SingleServerHolder, WithDeferredUnlockReleasesEachTime) {
  Reported reported;
  auto user = make_user(with(&Options::deferred_unlock, true, reported.by(leased_for(60s))));
  for (int i = 0; i < 50; ++i) {
    user.acquire();
    EXPECT_FALSE(user.release());
  }
  EXPECT_TRUE(servers.comes_free());
  EXPECT_TRUE(eventually([&] { return clients.front().stats().released == 50; }));
  EXPECT_THAT(reported.errors.values(), IsEmpty());
  user.acquire();
  servers.command("FLUSHALL");
  EXPECT_FALSE(user.release());
  EXPECT_TRUE(eventually([&] { return reported.errors.size() == 1; }));
  EXPECT_THAT(reported.errors.values(), ElementsAre(errc::lease_lost));
  EXPECT_EQ(clients.front().stats().lost, 1U);
}

TEST_P(SingleServerHolder, DoesNotAcquireWithoutTheRequiredReplicas) {
  auto options = leased_for(60s);
  options.replicas = {1, 1ms};  // the server has no replica
  for (const bool has_fencing : {false, true}) {
    if (has_fencing && role == Role::permit) continue;  // a Semaphore has no fencing
    auto user = make_user(with(&Options::fencing, has_fencing, options));
    EXPECT_EQ(error_of([&] { user.acquire(); }), errc::too_few_replicas) << has_fencing;
    EXPECT_THAT(servers.ids(), IsEmpty());
  }
}

TEST_P(Holder, FailsIfTheKeyHasAnotherType) {
  servers.command("RPUSH", servers.key(), "precious");
  auto user = make_user();
  const auto expect_refusal = [](const auto& acquire) {
    EXPECT_EQ(error_of(acquire), errc::server_error);
    EXPECT_THAT(message_of<Error>(acquire), HasSubstr("WRONGTYPE"));
  };
  expect_refusal([&] { user.acquire(); });
  expect_refusal([&] { (void)user.try_once(); });
  expect_refusal([&] { (void)user.try_for(1s); });
  EXPECT_FALSE(user.owns());
  EXPECT_EQ(servers.redis().string("LINDEX", servers.key(), 0), "precious");
}

TEST_P(SingleServerHolder, IsNotWaitedForIfTheSignalKeyIsNotAList) {
  auto user = make_user();
  servers.block();
  servers.command("SET", servers.signal(), "precious");
  EXPECT_EQ(error_of([&] { (void)user.try_for(patience); }), errc::server_error);
  EXPECT_EQ(servers.redis().string("GET", servers.signal()), "precious");
}

}  // namespace
}  // namespace redis_lock_test
