#include "support/integration.hpp"
#include "support/role.hpp"

namespace redis_lock_test {
namespace {

Options deferred(Options options = {}) {
  return with(&Options::deferred_unlock, true, std::move(options));
}

using DeferredUnlock = OnRedis;

TEST_F(DeferredUnlock, OutlivesTheLastClientInACallback) {
  auto alive = std::make_shared<bool>(true);
  const std::weak_ptr<bool> callback = alive;
  {
    Client own{test_uri()};
    auto options = deferred();
    options.on_error = [own, alive = std::move(alive)](const Error&) {};
    Lock lock{std::move(own), name, std::move(options)};
    lock.lock();
    lock.unlock();
  }
  EXPECT_TRUE(eventually([&] { return callback.expired(); })) << "the release was not settled";
  EXPECT_FALSE(redis.exists(key));
}

TEST_F(DeferredUnlock, WaitsForItsReplyIfNoConnectionIsIdle) {
  const RedisServer server;
  Proxy proxy{server.endpoint()};
  Lock lock{proxy.uri("command_timeout=60s"), name, deferred(leased_for(60s))};
  lock.lock();
  proxy.hold("EVAL");
  auto write = in_background([&] { return error_of([&] { lock.guarded_set("data", "late"); }); });
  EXPECT_TRUE(eventually([&] { return proxy.holds(); }));
  lock.unlock();
  EXPECT_FALSE(Redis{server.endpoint()}.exists(key));
  proxy.deliver_held();
  EXPECT_EQ(write.get(), errc::not_owned);
  EXPECT_TRUE(lock.try_lock());
  EXPECT_EQ(proxy.seen("BLPOP"), 0) << "there is no pending release to wait for";
}

TEST_F(DeferredUnlock, IsFinishedByTheDestructorOfTheClient) {
  int reports = 0;
  {
    auto options = deferred(leased_for(60s));
    options.on_error = [&](const Error&) { ++reports; };
    Lock lock{test_uri(), name, options};
    lock.lock();
    redis.string("SET", key, "somebody");
    lock.unlock();
  }
  EXPECT_EQ(reports, 1);
}

TEST_F(DeferredUnlock, ReportsWhetherTheKeyWasGoneOrTaken) {
  using redis_lock::LossReason;
  for (const auto reason : {LossReason::gone, LossReason::taken}) {
    Lock lock{client, name, deferred(leased_for(1h))};
    lock.lock();
    redis.command("DEL", key);
    if (reason == LossReason::taken) held_by_somebody();
    lock.unlock();
    EXPECT_TRUE(eventually([&] { return lock.loss_reason() != LossReason::none; }));
    EXPECT_EQ(lock.loss_reason(), reason);
  }
}

TEST_F(DeferredUnlock, ReportsAnExpiredLeaseAlthoughRedisStillHasTheKey) {
  Lock lock{client, name, deferred(leased_for(expiring_lease))};
  lock.lock();
  redis.command("SET", key, lock.id(), "PX", 600'000);  // as if the server's clock were slow
  ASSERT_TRUE(eventually([&] { return !lock.owns_lock(); }));
  std::error_code error;
  lock.unlock(error);
  EXPECT_EQ(error, errc::lease_lost);
  EXPECT_EQ(client.stats().lost, 1U);
  EXPECT_EQ(client.stats().released, 0U);
}

TEST_F(DeferredUnlock, IsNotLostWhenTheProcessExits) {
  Child child{[this] {
    auto* const lock = new Lock{test_uri(), name, deferred()};
    lock->lock();
    lock->unlock();
    return 0;  // by _exit: no destructor runs
  }};
  EXPECT_EQ(child.exit_code(), 0);
  EXPECT_TRUE(eventually([this] { return !redis.exists(key); }));
}

TEST_F(DeferredUnlock, IsNotLostAfterAReleaseThatUsedAnotherScript) {
  const RedisServer server;  // knows no script
  Child child{[&] {
    const auto& own = *new Client{server.uri()};
    auto& permit = *new Semaphore{own, name, 1, deferred()};
    auto& lock = *new Lock{own, name, deferred()};
    permit.acquire();
    permit.release();
    lock.lock();
    lock.unlock();
    return 0;  // by _exit: no destructor runs
  }};
  EXPECT_EQ(child.exit_code(), 0);
  Redis own{server.uri()};
  EXPECT_TRUE(eventually([&] { return !own.exists(key) && !own.exists("semaphore:" + name); }));
}

/// So that it cannot even be sent.
TEST_F(DeferredUnlock, IsRepeatedWhenTheConnectionIsClosedAlready) {
  Proxy proxy{redis_lock::Endpoint::parse(test_uri())};
  Lock lock{proxy.uri(), name, deferred()};
  lock.lock();
  proxy.drop_connections();
  ASSERT_TRUE(eventually([&] { return proxy.open() == 0; }));
  lock.unlock();
  EXPECT_TRUE(eventually([&] { return !redis.exists(key); }));
}

TEST_F(DeferredUnlock, ReportsAServerThatNoLongerAnswers) {
  for (const bool is_gone : {false, true}) {
    RedisServer server;
    std::promise<std::error_code> reported;
    auto options = deferred();
    options.on_error = [&](const Error& error) { reported.set_value(error.code()); };
    Lock lock{server.uri("retry_for=0"), name, options};
    lock.lock();
    is_gone ? server.kill() : server.pause();
    lock.unlock();
    const auto code = reported.get_future().get();
    EXPECT_TRUE(code == errc::connection_failed || (!is_gone && code == errc::timed_out)) << code;
    if (!is_gone) server.resume();
  }
}

// Who is next.

class DeferredUnlockTurn : public OnRedis {
 protected:
  /// Releases what another one is known to wait for, and tries again at once.
  template <class L>
  void expect_next_in_turn(L&& lock, L&& next) {
    for (int i = 0; i < 15; ++i) {
      lock.lock();
      std::promise<void> tried;
      std::thread waiter{[&] {
        next.lock();
        tried.get_future().wait();
        next.unlock();
      }};
      EXPECT_TRUE(are_waiting(1));
      lock.unlock();
      EXPECT_FALSE(lock.try_lock());
      tried.set_value();
      if (lock.owns_lock()) lock.unlock();
      waiter.join();
    }
  }
};

TEST_F(DeferredUnlockTurn, GoesToTheWaiterWithEachKindOfLock) {
  for (const auto& options : {deferred(), deferred(with(&Options::fencing, true)),
                              deferred(leased_for(redis_lock::no_expiry))})
    expect_next_in_turn(Lock{client, name, options}, Lock{test_uri(), name});
  expect_next_in_turn(SharedLock{client, name, deferred()}, SharedLock{test_uri(), name});
  expect_next_in_turn(Semaphore{client, name, 1, deferred()}, Semaphore{test_uri(), name, 1});
}

TEST_F(DeferredUnlockTurn, OfAWriterGoesToAWriterBeforeItsOwnReadLock) {
  SharedLock lock{client, name, deferred(leased_for(60s))}, next{test_uri(), name};
  for (int i = 0; i < 10; ++i) {
    std::atomic<bool> has_written{false};
    lock.lock();
    std::thread writer{[&] {
      next.lock();
      has_written = true;
      next.unlock();
    }};
    EXPECT_TRUE(are_waiting(1));
    lock.unlock();
    lock.lock_shared();
    EXPECT_TRUE(has_written) << "it stood in line before";
    lock.unlock_shared();
    writer.join();
  }
}

TEST_F(DeferredUnlockTurn, IsTakenIfNobodyWaits) {
  for (const bool fencing : {false, true}) {
    auto options = deferred(with(&Options::fencing, fencing));
    options.signal_expire = 1ms;
    Lock lock{client, name, options};
    for (int i = 0; i < 9; ++i) {
      ASSERT_TRUE(lock.try_lock()) << i;
      lock.unlock();
      if (i % 3 == 0) continue;  // the next one is right behind this release
      ASSERT_TRUE(eventually([this] { return !redis.exists(key) && !redis.exists(signal); }));
      if (i % 3 == 1) redis.string("SCRIPT", "FLUSH");
    }
  }
}

// Callbacks that come from the middle of a later operation, which reads the reply.

Options reporting(std::function<void()> released) {
  auto options = deferred();
  options.on_event = [released = std::move(released)](const Event& event) {
    if (event.kind == Event::Kind::released) released();
  };
  return options;
}

using DeferredReport = OnRedis;

TEST_F(DeferredReport, MayTakeTheLockThatTheThreadTakesNext) {
  std::atomic<int> reported{0};
  Lock log{client, name + "-log"};
  Lock lock{client, name, reporting([&] {
              const std::lock_guard guard{log};
              ++reported;
            })};
  lock.lock();
  lock.unlock();
  log.lock();  // reads the reply
  log.unlock();
  EXPECT_TRUE(eventually([&] { return reported == 1; }));
}

TEST_F(DeferredReport, CannotUnlockTheReadLockThatReceivesTheReply) {
  const auto reported = std::make_shared<std::atomic<int>>(0);  // the last may come after the test
  SharedLock* reader = nullptr;
  SharedLock lock{client, name, reporting([reported, &reader] {
                    if (*reported > 0) return;  // the lock may be gone
                    std::error_code ignored;
                    reader->unlock_shared(ignored);
                    ++*reported;
                  })};
  reader = &lock;
  lock.lock_shared();
  lock.unlock_shared();
  lock.lock_shared();
  EXPECT_TRUE(eventually([&] { return *reported == 1; }));
  EXPECT_TRUE(lock.owns_lock_shared());
}

TEST_F(DeferredUnlock, IsReportedAsReleasedIfTheLockIsDestroyedBeforeTheReply) {
  Proxy proxy{redis_lock::Endpoint::parse(test_uri())};
  SyncLog<Event::Kind> events;
  {
    const Client own{proxy.uri()};
    const auto note = [&](const Event& event) { events.add(event.kind); };
    {
      Lock lock{own, name, with(&Options::on_event, note, deferred(leased_for(60s)))};
      lock.lock();
      proxy.pause();
      lock.unlock();
    }
    proxy.resume();
  }
  EXPECT_THAT(events.values(), ElementsAre(Event::Kind::acquired, Event::Kind::released));
}

TEST_F(DeferredUnlock, IsReportedOnceIfThatReportDestroysTheLock) {
  SyncLog<Event::Kind> events;
  std::atomic<bool> has_unlocked{false}, is_destroyed{false};
  std::unique_ptr<Lock> lock;
  const auto destroy = [&](const Event& event) {
    events.add(event.kind);
    if (event.kind != Event::Kind::released) return;
    EXPECT_TRUE(eventually([&] { return has_unlocked.load(); }));
    lock.reset();
    is_destroyed = true;
  };
  lock = std::make_unique<Lock>(client, name, with(&Options::on_event, destroy, deferred()));
  lock->lock();
  lock->unlock();
  has_unlocked = true;
  ASSERT_TRUE(eventually([&] { return is_destroyed.load(); }));
  EXPECT_THAT(events.values(), ElementsAre(Event::Kind::acquired, Event::Kind::released));
}

TEST_F(DeferredUnlock, KeepsMinHoldIfTheNextAttemptOvertakesIt) {
  for (const auto role : {Role::lock, Role::writer, Role::permit}) {
    SCOPED_TRACE(name_of(role));
    Proxy proxy{redis_lock::Endpoint::parse(test_uri())};
    const Client delayed{proxy.uri("command_timeout=1m")};
    LockActor user{role, delayed, name, deferred(with(&Options::min_hold, 1h, leased_for(1h)))};
    user.acquire();
    proxy.hold("EVAL");
    user.unlock();
    // Occupies the connection of the release, so that the attempt takes another one.
    auto query = in_background([&] { return Lock{delayed, name}.locked(); });
    EXPECT_TRUE(eventually([&] { return proxy.seen("GET") == 1; }));
    auto attempt = in_background([&] { return user.try_once(); });
    (void)attempt.wait_for(soon);
    proxy.deliver_held();
    EXPECT_FALSE(attempt.get());
    EXPECT_TRUE(query.get()) << "the Lock of the first round is still within its min_hold";
  }
}

TEST_F(DeferredUnlock, KeepsMinHoldIfAnAttemptInTheOppositeRoleOvertakesIt) {
  for (const bool writes_first : {true, false}) {
    Proxy proxy{redis_lock::Endpoint::parse(test_uri())};
    const Client delayed{proxy.uri("command_timeout=1m")};
    SharedLock lock{delayed, unique_name("opposite"),
                    deferred(with(&Options::min_hold, 1h, leased_for(1h)))};
    writes_first ? lock.lock() : lock.lock_shared();
    proxy.hold("EVAL");
    writes_first ? lock.unlock() : lock.unlock_shared();
    // Occupies the connection of the release, so that the attempt takes another one.
    auto query = in_background([&] { return Lock{delayed, name}.locked(); });
    EXPECT_TRUE(eventually([&] { return proxy.seen("GET") == 1; }));
    auto attempt =
        in_background([&] { return writes_first ? lock.try_lock_shared() : lock.try_lock(); });
    (void)attempt.wait_for(soon);
    proxy.deliver_held();
    EXPECT_FALSE(attempt.get()) << writes_first;
    query.wait();
  }
}

}  // namespace
}  // namespace redis_lock_test
