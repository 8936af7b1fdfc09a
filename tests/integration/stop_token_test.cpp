// std::stop_token: waits that one ends, and one that tells of a loss. Also Options::on_wait_ended.

#include <stop_token>

#include <redis_lock/testing.hpp>

#include "roles.hpp"
#include "shared_types.hpp"
#include "support/await_sleep.hpp"
#include "support/quorum.hpp"

namespace redis_lock_test {
namespace {

using redis_lock::Cache;
using redis_lock::EndedWait;

using StoppableHolder = InEachRole;
INSTANTIATE_TEST_SUITE_P(, StoppableHolder, ::testing::ValuesIn(all_roles), by_its_role);

TEST_P(StoppableHolder, AcquiresUnlessItIsStoppedBefore) {
  auto user = make_user();
  std::stop_source source;
  EXPECT_TRUE(user.start_acquire(source.get_token()).get());
  EXPECT_EQ(error_of([&] { return user.start_acquire(source.get_token()).get(); }),
            std::errc::resource_deadlock_would_occur);
  source.request_stop();
  EXPECT_TRUE(holds_alone(user)) << "a stop after the grant changes nothing";
  EXPECT_FALSE(user.release());
  EXPECT_FALSE(user.start_acquire(source.get_token()).get());
  EXPECT_TRUE(servers.comes_free());
  EXPECT_TRUE(user.start_acquire(std::stop_token{}).get()) << "a token that nobody can stop";
}

TEST_P(StoppableHolder, EndsItsWaitWhenItIsStopped) {
  auto user = make_user(), rival = make_rival();
  rival.acquire();
  std::stop_source source;
  auto waits = user.start_acquire(source.get_token());
  ASSERT_TRUE(servers.are_waiting(1));
  const Stopwatch since_stop;
  source.request_stop();
  EXPECT_FALSE(waits.get());
  EXPECT_LT(since_stop.elapsed(), 2500ms) << "sooner than the wait ends by itself";
  EXPECT_TRUE(servers.are_waiting(0)) << "it may take a later signal";
  EXPECT_FALSE(rival.release());
  EXPECT_TRUE(user.try_once());
}

TEST_P(StoppableHolder, IsStoppedOrGrantedWhenBothRace) {
  auto user = make_user(), rival = make_rival();
  for (int round = 0; round < 15; ++round) {
    rival.acquire();
    std::stop_source source;
    auto waits = user.start_acquire(source.get_token());
    std::this_thread::sleep_for(std::chrono::microseconds{400 * round});
    std::jthread stopper{[&] { source.request_stop(); }};
    EXPECT_FALSE(rival.release());
    const bool granted = waits.get();
    EXPECT_EQ(user.owns(), granted);
    if (granted) {
      EXPECT_FALSE(user.release());
    }
    EXPECT_TRUE(servers.comes_free(5s)) << "a cancelled grant is given back";
  }
}

using LockStoppable = OnRedis;

TEST_F(LockStoppable, StopDuringTheWaitForReplicasLeavesNoLockHeld) {
  auto options = Options::without_renewal();
  options.replicas = {1, soon};  // there is none
  Lock lock{client, name, options};
  const Stopwatch watch;
  std::jthread waiter{[&](std::stop_token token) { EXPECT_FALSE(lock.lock(token)); }};
  ASSERT_TRUE(eventually([this] { return redis.exists(key) && somebody_waits(); }));
  waiter.request_stop();
  waiter.join();
  EXPECT_LT(watch.elapsed(), soon);
  EXPECT_TRUE(eventually([this] { return !redis.exists(key); }));
}

TEST_F(LockStoppable, CountsNoReconnect) {
  held_by_somebody();
  Lock lock{client, name};
  for (int round = 0; round < 3; ++round) {
    std::jthread waiter{[&](std::stop_token token) { EXPECT_FALSE(lock.lock(token)); }};
    ASSERT_TRUE(are_waiting(1));
    waiter = {};
    ASSERT_TRUE(are_waiting(0));
    std::this_thread::sleep_for(150ms);  // the pool notices within 0.1 s that the server has closed
  }
  EXPECT_EQ(client.stats().reconnects, 0U);
}

TEST_F(LockStoppable, StopLeavesABorrowedContextUsable) {
  held_by_somebody();
  const auto context = connect_to_lend(redis_lock::Endpoint::parse(test_uri()));
  Lock lock{context.get(), name, 30s};
  std::stop_source source;
  std::jthread stopper{[&] {
    EXPECT_TRUE(are_waiting(1));
    source.request_stop();
  }};
  EXPECT_FALSE(lock.lock(source.get_token()));
  EXPECT_FALSE(lock.try_lock()) << "the context is still good";
}

/// Waits that have both a time limit and a stop token.
class TimedStoppableWait : public OnRedis {
 protected:
  /// Checks `wait(limit, token)`, which acquires the lock that `rival` can also hold.
  template <class Rival, class Wait, class Release>
  void expect_both_end(Rival& rival, const Wait& wait, const Release& release) {
    std::stop_source source;
    rival.lock();
    const Stopwatch watch;
    EXPECT_FALSE(wait(20ms, source.get_token()));
    EXPECT_GE(watch.elapsed(), 20ms - clock_error);
    {
      const std::jthread stopper{[&] {
        std::this_thread::sleep_for(20ms);
        source.request_stop();
      }};
      EXPECT_FALSE(wait(2 * patience, source.get_token()));
      EXPECT_LT(watch.elapsed(), patience);
    }
    rival.unlock();
    EXPECT_FALSE(wait(patience, source.get_token())) << "the lock is free, but stop is requested";
    ASSERT_TRUE(wait(patience, std::stop_token{}));
    EXPECT_FALSE(rival.try_lock());
    release();
  }

  template <class AnyLock, class Rival>
  void expect_for_lock(AnyLock lock, Rival rival) {
    const auto unlock = [&] { lock.unlock(); };
    const auto wait_for = [&](auto limit, auto stop) { return lock.try_lock_for(limit, stop); };
    const auto wait_until = [&](auto limit, auto stop) {
      return lock.try_lock_until(std::chrono::system_clock::now() + limit, stop);
    };
    expect_both_end(rival, wait_for, unlock);
    expect_both_end(rival, wait_until, unlock);
  }
};

TEST_F(TimedStoppableWait, OfEachClassEndsAtItsLimitOrWhenItIsStopped) {
  using redis_lock::FakeLock, redis_lock::MultiLock;
  expect_for_lock(Lock{client, name}, Lock{client, name});
  expect_for_lock(FakeLock{client, name}, FakeLock{client, name});
  expect_for_lock(MultiLock{client, {name + "a", name + "b"}}, Lock{client, name + "b"});
  expect_for_lock(SharedLock{client, name}, SharedLock{client, name});
  expect_for_lock(redis_lock::ReadLock{client, name}, SharedLock{client, name});
  expect_for_lock(Semaphore{client, name, 1}, Semaphore{client, name, 1});
  const QuorumServers servers{3};
  const auto nodes = servers.clients("command_timeout=5s");
  expect_for_lock(QuorumLock{nodes, name}, QuorumLock{nodes, name});
}

TEST_F(TimedStoppableWait, ForAReadLockEndsAtItsLimitOrWhenItIsStopped) {
  SharedLock lock{client, name}, writer{client, name};
  const auto unlock = [&] { lock.unlock_shared(); };
  const auto wait_for = [&](auto limit, auto stop) {
    return lock.try_lock_shared_for(limit, stop);
  };
  const auto wait_until = [&](auto limit, auto stop) {
    return lock.try_lock_shared_until(std::chrono::steady_clock::now() + limit, stop);
  };
  expect_both_end(writer, wait_for, unlock);
  expect_both_end(writer, wait_until, unlock);

  lock.lock();
  EXPECT_FALSE(wait_for(1ms, std::stop_token{})) << "a limited wait for itself is no deadlock";
  EXPECT_EQ(error_of([&] { return wait_for(std::chrono::hours::max(), std::stop_token{}); }),
            std::errc::resource_deadlock_would_occur);
}

TEST_F(TimedStoppableWait, ForAPermitEndsAtItsLimitOrWhenItIsStopped) {
  Semaphore permit{client, name, 1}, rival{client, name, 1};
  const auto release = [&] { permit.release(); };
  const auto wait_for = [&](auto limit, auto stop) { return permit.try_acquire_for(limit, stop); };
  const auto wait_until = [&](auto limit, auto stop) {
    return permit.try_acquire_until(std::chrono::steady_clock::now() + limit, stop);
  };
  expect_both_end(rival, wait_for, release);
  expect_both_end(rival, wait_until, release);
}

TEST_F(TimedStoppableWait, RetriesAnOutageOnlyUntilItsLimit) {
  Lock lock{"unix:///nowhere?retry_for=1m", name};
  const Stopwatch watch;
  EXPECT_THROW((void)lock.try_lock_for(50ms, std::stop_token{}), Error);
  EXPECT_LT(watch.elapsed(), patience);
}

/// The token of a Lock, of a writer, of a reader, and of a permit.
class LostToken : public OnSharedTypes {
 protected:
  /// Calls `check(acquire, release, token)` for each, with functions for one object.
  template <class Check>
  void for_each_holder(const Options& options, const Check& check) {
    Lock lock{client, name, options};
    SharedLock writer{client, name, options}, reader{client, name + "-2", options};
    Semaphore permit{client, name, 1, options};
    const auto by_lock = [&](const char* what, auto& object) {
      SCOPED_TRACE(what);
      check([&] { object.lock(); }, [&] { object.unlock(); }, [&] { return object.lost_token(); });
    };
    by_lock("lock", lock);
    by_lock("writer", writer);
    by_lock("permit", permit);
    SCOPED_TRACE("reader");
    check([&] { reader.lock_shared(); }, [&] { reader.unlock_shared(); },
          [&] { return reader.lost_token_shared(); });
  }
  void delete_all_keys() {
    for (const auto& each : {key, shared.gate, permits.set, SharedKeys{name + "-2"}.readers})
      redis.command("DEL", each);
  }
};

TEST_F(LostToken, IsStoppedByEachLoss) {
  for (const bool is_renewed : {false, true}) {
    for_each_holder(is_renewed ? renewed_for(expiring_lease) : leased_for(expiring_lease),
                    [&](const auto& acquire, const auto&, const auto& token) {
                      const Stopwatch watch;
                      acquire();
                      const auto lost = token();
                      EXPECT_TRUE(lost.stop_possible());
                      if (lost.stop_requested()) {
                        EXPECT_GT(watch.elapsed(), expiring_lease * 3 / 4) << "stopped too early";
                      }
                      if (is_renewed) delete_all_keys();
                      EXPECT_TRUE(eventually([&] { return lost.stop_requested(); }));
                      EXPECT_TRUE(token().stop_requested());
                    });
  }
}

TEST_F(LostToken, BelongsToOneAcquisition) {
  for_each_holder({}, [](const auto& acquire, const auto& release, const auto& token) {
    EXPECT_FALSE(token().stop_requested()) << "not held";
    acquire();
    const auto first = token();
    EXPECT_TRUE(first == token());
    release();
    EXPECT_FALSE(first.stop_requested()) << "released is not lost";
    acquire();
    EXPECT_FALSE(first == token());
  });
}

TEST_F(LostToken, IsAvailableInCallbacksAboutTheLoss) {
  Lock lock{client, name, renewed_for(300ms)};
  lock.lock();
  std::atomic<bool> stopped{false};
  const auto look = [&] { stopped = lock.lost_token().stop_requested(); };
  const std::stop_callback callback{lock.lost_token(), look};
  redis.command("DEL", key);
  // The loss is detected by whichever runs first: extend(), lost_token(), or the background thread.
  EXPECT_EQ(error_of([&] { lock.extend(); }), errc::lease_lost);
  EXPECT_TRUE(lock.lost_token().stop_requested());
  EXPECT_TRUE(eventually([&] { return stopped.load(); }));
}

TEST_F(LostToken, IsNotDelayedByTheStopCallbackOfAnotherLock) {
  Lock first{client, name + "-1", leased_for(200ms)}, second{client, name, renewed_for(600ms)};
  std::atomic<bool> is_blocked{false}, may_return{false};
  second.lock();
  const auto token = second.lost_token();
  first.lock();
  const auto block = [&, test = std::this_thread::get_id()] {
    is_blocked = true;
    if (std::this_thread::get_id() == test) return;  // the lease has expired before the next line
    EXPECT_TRUE(eventually([&] { return may_return.load(); }, 2 * patience));
  };
  const std::stop_callback callback{first.lost_token(), block};
  EXPECT_TRUE(eventually([&] { return is_blocked.load(); }));
  redis.command("DEL", key);
  EXPECT_TRUE(eventually([&] { return token.stop_requested(); }));
  may_return = true;
}

TEST_F(LostToken, AskedForInACallbackReportsLossOnce) {
  const auto leased = [](milliseconds lease, std::function<void(std::error_code)> on_lost) {
    return with(&Options::on_lost, std::move(on_lost), leased_for(lease));
  };
  std::atomic<int> losses{0};
  std::atomic<bool> all_lost{false};
  Lock second{client, name + "-2", leased(300ms, [&](std::error_code) { ++losses; })};
  Lock first{client, name + "-1",
             leased(300ms, [&](std::error_code) { (void)second.lost_token(); })};
  Lock blocking{client, name, leased(200ms, [&](std::error_code) {
                  (void)eventually([&] { return all_lost.load(); });
                })};
  first.lock();
  second.lock();
  blocking.lock();
  EXPECT_TRUE(eventually([&] { return !first.owns_lock() && !second.owns_lock(); }));
  all_lost = true;
  EXPECT_TRUE(eventually([&] { return losses == 1; }));
  std::this_thread::sleep_for(50ms);  // nothing more comes
  EXPECT_EQ(losses, 1);
}

// Options::on_wait_ended: which calls it is called for, with what, and when.

/// What outlives the call of an EndedWait.
struct Ended {
  EndedWait::Kind kind;
  std::string name;
  std::chrono::nanoseconds duration;
  std::error_code error;
  std::string message;
};

class EndedWaits : public InEachRole {
 protected:
  [[nodiscard]] Options reported() {
    Options options;
    options.on_wait_ended = [this](const EndedWait& wait) {
      ended.push_back({wait.kind, std::string(wait.name), wait.duration, wait.error,
                       std::string(wait.message)});
    };
    return options;
  }

  std::vector<Ended> ended;  // read when the calls have returned
};
INSTANTIATE_TEST_SUITE_P(, EndedWaits, ::testing::ValuesIn(all_roles), by_its_role);

TEST_P(EndedWaits, DistinguishTimeoutFromCancellation) {
  auto user = make_user(reported());
  user.acquire();
  EXPECT_FALSE(user.release());
  EXPECT_TRUE(ended.empty()) << "it has acquired";
  servers.block();
  EXPECT_FALSE(user.try_once());
  const auto called_at = std::chrono::steady_clock::now();
  EXPECT_FALSE(user.try_for(30ms));
  const auto call_time = std::chrono::steady_clock::now() - called_at;
  EXPECT_GE(call_time, 30ms);
  ASSERT_TRUE(servers.are_waiting(0)) << "a node of a quorum may still count the ended wait";
  std::stop_source stop;
  auto waits = user.start_acquire(stop.get_token());
  ASSERT_TRUE(servers.are_waiting(1));
  std::this_thread::sleep_for(30ms);  // the duration must include this time
  stop.request_stop();
  EXPECT_FALSE(waits.get());
  ASSERT_EQ(ended.size(), 3U);
  for (const auto& each : ended) {
    EXPECT_EQ(each.name, "name");
    EXPECT_FALSE(each.error);
    EXPECT_EQ(each.message, "");
  }
  EXPECT_EQ(ended[0].kind, EndedWait::Kind::timed_out);
  EXPECT_GT(ended[0].duration, 0ns);
  EXPECT_EQ(ended[1].kind, EndedWait::Kind::timed_out);
  // The duration starts after the deadline was computed, so it can be below the time limit.
  EXPECT_GT(ended[1].duration, 0ns);
  EXPECT_LE(ended[1].duration, call_time);
  EXPECT_EQ(ended[2].kind, EndedWait::Kind::cancelled);
  EXPECT_GE(ended[2].duration, 30ms);
}

TEST_P(EndedWaits, ReportTheErrorOfAFailedOperation) {
  std::vector<Client> nowhere;
  for (std::size_t i = 0; i < servers.size(); ++i)
    nowhere.emplace_back("unix:///nonexistent/" + std::to_string(i) + "?retry_for=0");
  LockActor user{role, nowhere, "name", reported()};
  const auto message = message_of<Error>([&] { return user.try_once(); });
  ASSERT_EQ(ended.size(), 1U);
  EXPECT_EQ(ended.front().kind, EndedWait::Kind::failed);
  EXPECT_EQ(ended.front().error, errc::connection_failed);
  EXPECT_EQ(ended.front().message, message);
  EXPECT_NE(message, "");
}

class EndedWaitsOfLock : public OnRedis {
 protected:
  /// Options whose on_wait_ended is this.
  template <class Function>
  [[nodiscard]] static Options ending_with(const Function& function) {
    Options options;
    options.on_wait_ended = [function](const EndedWait& wait) { function(wait.kind); };
    return options;
  }
};

TEST_F(EndedWaitsOfLock, CallbackMayWaitForAnotherThreadThatLocks) {
  held_by_somebody();
  std::optional<Lock> lock;
  bool acquired = false;
  lock.emplace(client, name, ending_with([&](auto) {
                 redis.command("DEL", key);
                 acquired = in_background([&] { return lock->try_lock(); }).get();
               }));
  EXPECT_FALSE(lock->try_lock());
  EXPECT_TRUE(acquired) << "the callback is called inside the queue of threads";
}

TEST_F(EndedWaitsOfLock, CallbackMayDestroyTheLock) {
  held_by_somebody();
  std::unique_ptr<Lock> lock;
  const auto renew = [&] {
    lock = std::make_unique<Lock>(client, name, ending_with([&](auto) { lock.reset(); }));
  };
  renew();
  EXPECT_FALSE(lock->try_lock());
  renew();
  EXPECT_FALSE(lock->try_lock_until(std::chrono::steady_clock::now() + 20ms));
  renew();
  std::stop_source stop;
  std::thread stopper{[&] {
    EXPECT_TRUE(are_waiting(1));
    stop.request_stop();
  }};
  EXPECT_FALSE(lock->lock(stop.get_token()));
  stopper.join();
  EXPECT_EQ(lock, nullptr);
}

TEST_F(EndedWaitsOfLock, IncludeWaitsForAThreadOfTheSameObject) {
  std::vector<EndedWait::Kind> ended;
  Lock lock{client, name, ending_with([&](auto kind) { ended.push_back(kind); })};
  lock.lock();
  std::atomic<bool> has_timed_out{false};
  std::jthread waiter{[&](std::stop_token token) {
    EXPECT_FALSE(lock.try_lock_for(10ms));
    has_timed_out = true;
    EXPECT_FALSE(lock.lock(token));
  }};
  // If the token were stopped before lock(), no wait would begin, and none would be reported.
  ASSERT_TRUE(eventually([&] { return has_timed_out.load(); }));
  await_sleep();
  waiter.request_stop();
  waiter.join();
  EXPECT_EQ(ended, (std::vector{EndedWait::Kind::timed_out, EndedWait::Kind::cancelled}));
  lock.unlock();
  EXPECT_TRUE(lock.try_lock());
}

TEST_F(EndedWaitsOfLock, AreNotReportedForACacheCallerThatReceivesTheValue) {
  Cache cache{client};
  Lock maker = cache.lock(name);
  maker.lock();
  std::thread makes{[&] {
    EXPECT_TRUE(are_waiting(1));
    maker.guarded_set("cache:" + name, "made");
    maker.unlock();
  }};
  const auto create = [] { return std::string("own"); };
  EXPECT_EQ(cache.get_or_create(name, 60s, create, ending_with([](auto) { ADD_FAILURE(); })),
            "made");
  makes.join();
}

using CallOnceUntilStopped = OnRedis;

TEST_F(CallOnceUntilStopped, EndsItsWait) {
  Lock runner{client, "once:" + name};
  runner.lock();
  std::stop_source stop;
  auto waits = in_background([&] {
    return error_of(
        [&] { return redis_lock::call_once(client, name, 60s, [] {}, {}, stop.get_token()); });
  });
  ASSERT_TRUE(are_waiting(1));
  stop.request_stop();
  EXPECT_EQ(waits.get(), std::errc::operation_canceled);
}

TEST_F(CallOnceUntilStopped, EndsItsWaitForRedis) {
  // With a password, a connection is open only when the server has replied.
  RedisServer server{any_transport, {"--requirepass", "secret"}, "secret"};
  const Client patient{server.uri("retry_for=1m&command_timeout=1m")};
  for (const bool is_frozen : {true, false}) {
    is_frozen ? server.pause() : server.kill();
    std::stop_source stop;
    auto waits = in_background([&] {
      return error_of(
          [&] { return redis_lock::call_once(patient, name, 60s, [] {}, {}, stop.get_token()); });
    });
    EXPECT_EQ(waits.wait_for(100ms), std::future_status::timeout);
    stop.request_stop();
    EXPECT_EQ(waits.wait_for(10s), std::future_status::ready) << "frozen: " << is_frozen;
    if (is_frozen) server.resume();
    EXPECT_EQ(waits.get(), std::errc::operation_canceled);
  }
}

}  // namespace
}  // namespace redis_lock_test
