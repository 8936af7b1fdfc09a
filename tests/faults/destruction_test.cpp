#include <redis_lock/detail/lock/single_server.hpp>

#include "faults.hpp"
// Calls that are in progress when their lock object is destroyed, and grants that no caller takes.

#include "integration/async.hpp"
#include "role_fault.hpp"
#include "support/await_sleep.hpp"

namespace redis_lock_test {
namespace {

const std::error_code closed = make_error_code(std::errc::operation_canceled);

/// A lock whose destructor runs in a thread of its own, because a callback works on.
class ClosingLock : public OnOwnServer {
 protected:
  /// Begins to destroy the lock, and waits until that waits for the callback.
  void begin_to_destroy() {
    destructor = std::thread{[this] { lock.reset(); }};
  }
  void destroyed() {
    destructor.join();
    EXPECT_TRUE(eventually([this] { return !redis.exists(key); }, 5s)) << "held by no one";
  }
  /// Returns whether acquiring is refused, which it is as soon as the destructor has begun.
  [[nodiscard]] bool is_refused(Lock& by) {
    return eventually([&] {
      return error_of([&] {
               if (by.try_lock()) by.unlock();
             }) == closed;
    });
  }

  Client client{server.uri()};
  std::unique_ptr<Lock> lock;
  std::thread destructor;
};

TEST_F(ClosingLock, EndsTheWaitThatItsCallbackBegins) {
  lock = std::make_unique<Lock>(client, name);
  auto& its = *lock;
  std::promise<void> begun;
  Receiver<Lock> again;
  bool refused = false;
  async_lock(its, [&](const Error*, std::unique_lock<Lock> guard) {
    guard.unlock();
    begun.set_value();
    refused = is_refused(its);
    async_lock(its, again.callback());
  });
  begun.get_future().wait();
  begin_to_destroy();
  const auto given = again.get();
  EXPECT_FALSE(given.guard);
  EXPECT_FALSE(given.error);
  destroyed();
  EXPECT_TRUE(refused);
}

TEST_F(ClosingLock, EndsABlockingCallInsideItsOnLost) {
  for (const bool is_queued : {true, false}) {
    std::promise<std::error_code> ended;
    std::stop_source stop;
    auto options = leased_for(200ms);
    options.on_error = [](const Error&) {};
    std::atomic<Lock*> pointer{nullptr};
    std::promise<void> taken;  // the lease may end before another holder has the lock
    options.on_lost = [&, when_taken = taken.get_future().share()](std::error_code) {
      when_taken.wait_for(patience);
      auto& its = *pointer.load();
      if (!is_queued) its.unlock();  // now it waits at the server
      ended.set_value(error_of([&] { is_queued ? (void)its.lock(stop.get_token()) : its.lock(); }));
    };
    lock = std::make_unique<Lock>(client, name, options);
    pointer = lock.get();
    lock->lock();
    redis.command("SET", key, "another", "PX", 60000);
    taken.set_value();
    if (is_queued) {
      ASSERT_TRUE(eventually([this] { return client.stats().lost == 1 && all_others_sleep(); }));
    } else {
      ASSERT_TRUE(servers.are_waiting(1));
    }
    auto future = ended.get_future();
    begin_to_destroy();
    ASSERT_EQ(future.wait_for(patience), std::future_status::ready);
    EXPECT_EQ(future.get(), closed);
    destructor.join();
    redis.command("DEL", key);
    client = Client{server.uri()};
  }
}

TEST_F(ClosingLock, EndsTheReadLockThatItsOnLostWaitsFor) {
  std::promise<std::error_code> ended;
  std::atomic<SharedLock*> pointer{nullptr};
  std::unique_ptr<SharedLock> shared;
  std::future<void> destroyed;
  SharedLock another{client, name};
  auto options = leased_for(200ms);
  std::promise<void> taken;  // the lease may end before another holder has the lock
  options.on_lost = [&, when_taken = taken.get_future().share()](std::error_code) {
    when_taken.wait_for(patience);
    auto& its = *pointer.load();
    its.unlock();
    ended.set_value(error_of([&] { its.lock_shared(); }));
  };
  shared = std::make_unique<SharedLock>(client, name, options);
  pointer = shared.get();
  shared->lock();
  another.reset();
  another.lock();
  taken.set_value();
  ASSERT_TRUE(servers.are_waiting(1));
  destroyed = in_background([&] { shared.reset(); });
  auto future = ended.get_future();
  ASSERT_EQ(future.wait_for(patience), std::future_status::ready);
  EXPECT_EQ(future.get(), closed);
  destroyed.get();
}

TEST_F(ClosingLock, CannotBeLockedByACallbackThatItsDestructorCalls) {
  std::vector<std::error_code> errors;
  Options options;
  options.on_error = [&](const Error&) {
    errors.push_back(error_of([&] { return lock->try_lock_for(1s); }));
  };
  lock.reset(new Lock{client, name, options});
  lock->lock();
  redis.command("DEL", key);
  auto* const destroyed = lock.get();  // reset() would set the pointer to null first
  destroyed->~Lock();
  ::operator delete(lock.release());
  EXPECT_THAT(errors, ElementsAre(closed));
  EXPECT_FALSE(redis.exists(key));
}

/// A wait behind a release that has no answer yet does not outlive the lock.
TEST_F(ClosingLock, EndsAWaitQueuedAfterItsRelease) {
  lock = std::make_unique<Lock>(client, name);
  auto given = acquired(*lock);
  server.pause();
  given.guard.unlock();
  auto again = begin(*lock);
  lock.reset();
  client = Client{server.uri()};
  EXPECT_FALSE(again.get().guard);
  server.resume();
  EXPECT_FALSE(redis.exists("nothing")) << "time for what is left of the wait";
}

TEST_F(ClosingLock, DoesNotDelayATimedWaitQueuedAfterItsRelease) {
  client = Client{server.uri("command_timeout=20s")};
  lock = std::make_unique<Lock>(client, name);
  auto given = acquired(*lock);
  server.pause();
  given.guard.unlock();
  ASSERT_TRUE(eventually([] { return all_others_sleep(); })) << "the release is under way";
  const Stopwatch watch;
  Receiver<Lock> again;
  async_lock_for(*lock, 100ms, again.callback());
  EXPECT_EQ(again.get().error, errc::timed_out);
  EXPECT_LT(watch.elapsed(), 10s);
  server.resume();
}

/// A receiver that has no time: it takes what it is given when the test says so.
class BusyReceiver final : public redis_lock::detail::WaitReceiver {
 public:
  BusyReceiver() : WaitReceiver(Kind::callback) {}
  void receive(const std::shared_ptr<redis_lock::detail::PendingAcquisition>&) noexcept override {
    ++calls;
  }
  std::atomic<int> calls{0};
};

TEST_F(ClosingLock, IsAcquiredAgainIfNoCallbackAcceptsItsGrantWithinALease) {
  lock = std::make_unique<Lock>(client, name, renewed_for(1s));
  const auto receiver = std::make_shared<BusyReceiver>();
  const Stopwatch watch;
  (void)redis_lock::detail::AsyncAccess::begin(*lock, redis_lock::detail::never, receiver);
  const auto wait = receiver->acquisition.lock();
  ASSERT_TRUE(eventually([&] { return receiver->calls == 1; }));
  EXPECT_TRUE(lock->owns_lock());
  EXPECT_TRUE(eventually([this] { return !redis.exists(key); }));
  EXPECT_GE(watch.elapsed(), 1s);
  EXPECT_FALSE(lock->owns_lock());
  EXPECT_FALSE(wait->take_outcome()) << "it waits again";
  ASSERT_TRUE(eventually([&] { return receiver->calls == 2; }));
  const auto outcome = wait->take_outcome();
  ASSERT_TRUE(outcome);
  EXPECT_TRUE(outcome->is_acquired);
  EXPECT_FALSE(wait->take_outcome()) << "an outcome is taken once";
  EXPECT_TRUE(eventually([this] { return client.stats().released == 1; }));
  lock->unlock();
}

TEST_F(ClosingLock, GivesNoGuardForAnExpiredLease) {
  lock = std::make_unique<Lock>(client, name, leased_for(300ms));
  const auto receiver = std::make_shared<BusyReceiver>();
  (void)redis_lock::detail::AsyncAccess::begin(*lock, redis_lock::detail::never, receiver);
  const auto wait = receiver->acquisition.lock();
  ASSERT_TRUE(eventually([&] { return receiver->calls == 1; }));
  redis.command("SET", key, "another", "PX", 60000);
  ASSERT_TRUE(eventually([&] { return !lock->owns_lock(); }));
  EXPECT_FALSE(wait->take_outcome());
  EXPECT_TRUE(servers.are_waiting(1));
  redis.command("DEL", key);
  wait->cancel();
}

/// A report to on_wait_ended or on_error that is running on a callback thread during ~Lock().
class ReportOfAClosingLock : public ClosingLock {
 protected:
  /// Returns options whose reports run until the test lets them end.
  [[nodiscard]] Options with_slow_reports() {
    Options options;
    const auto report = [this](const auto&) {
      is_running = true;
      (void)eventually([this] { return may_end.load(); });
      is_running = false;
    };
    options.on_wait_ended = report;
    options.on_error = report;
    return options;
  }
  /// Runs `work` on a callback thread, and waits until a report has begun.
  [[nodiscard]] bool reports_from_callback(const std::function<void()>& work) {
    async_lock(other, [work](const Error*, std::unique_lock<Lock>) { work(); });
    return eventually([this] { return is_running.load(); });
  }
  /// Destroys the lock, and expects that the destructor returns only after the report.
  void expect_destructor_to_wait() {
    bool was_running = true;
    destructor = start_and_await_sleep([&] {
      lock.reset();
      was_running = is_running;
    });
    std::this_thread::sleep_for(100ms);  // time for a destructor that does not wait to return
    may_end = true;
    destructor.join();
    EXPECT_FALSE(was_running);
  }

  std::atomic<bool> is_running{false}, may_end{false};
  Lock other{client, name + "-other"};
};

TEST_F(ReportOfAClosingLock, IsAwaitedIfAWaitOfACallbackHasEnded) {
  lock = std::make_unique<Lock>(client, name, with_slow_reports());
  redis.command("SET", key, "another", "PX", 60000);
  ASSERT_TRUE(reports_from_callback([&its = *lock] { (void)its.try_lock(); }));
  expect_destructor_to_wait();
}

TEST_F(ReportOfAClosingLock, IsAwaitedIfAnUnlockOfACallbackHasFailed) {
  lock = std::make_unique<Lock>(client, name, with_slow_reports());
  lock->lock();
  redis.command("DEL", key);
  ASSERT_TRUE(reports_from_callback([&its = *lock] { its.unlock(); }));
  expect_destructor_to_wait();
}

TEST_F(ReportOfAClosingLock, IsAwaitedIfItsWaitBeganDuringTheDestruction) {
  auto options = with_slow_reports();
  std::atomic<bool> is_asynchronous{false};
  options.on_wait_ended = [&, slow = options.on_wait_ended](const redis_lock::EndedWait& wait) {
    if (is_asynchronous) slow(wait);
  };
  lock = std::make_unique<Lock>(client, name, options);
  std::promise<void> begun;
  async_lock(*lock, [&, &its = *lock](const Error*, std::unique_lock<Lock> guard) {
    guard.unlock();
    begun.set_value();
    EXPECT_TRUE(is_refused(its));
    is_asynchronous = true;
    async_lock(its, [](const Error*, std::unique_lock<Lock>) {});
    EXPECT_TRUE(eventually([this] { return is_running.load(); }));
  });
  begun.get_future().wait();
  expect_destructor_to_wait();
}

TEST_F(ReportOfAClosingLock, MayDestroyTheLock) {
  const auto destroy = [this](const Error&) {
    lock.reset();
    is_running = true;
  };
  lock = std::make_unique<Lock>(client, name, with(&Options::on_error, destroy));
  lock->lock();
  redis.command("DEL", key);
  EXPECT_TRUE(reports_from_callback([&its = *lock] { its.unlock(); }));
}

class StateOfALock : public OnOwnServer {
 protected:
  struct InspectedLock : Lock {
    using Lock::Lock;
    using Lock::state;
  };
  std::optional<InspectedLock> lock;
};

TEST_F(StateOfALock, KeepsNoEarlierLease) {
  lock.emplace(server.uri(), name, renewed_for(1h)).lock();
  const std::weak_ptr<const void> first = lock->state().latest_lease();
  lock->unlock();
  lock->lock();
  EXPECT_TRUE(first.expired());
}

TEST_F(StateOfALock, OutlivesAReportThatDestroysTheLockDuringTheCallOfACallback) {
  const std::string long_name(40, 'n');
  SyncLog<std::string> messages;
  Lock holder{server.uri(), long_name};
  lock.emplace(server.uri(), long_name,
               with(&Options::on_wait_ended, [this](const auto&) { lock.reset(); }));
  async_lock(holder, [&](const Error*, std::unique_lock<Lock>) {
    messages.add(message_of([this] { return lock->try_lock(); }));
  });
  ASSERT_TRUE(eventually([&] { return messages.size() == 1; }));
  EXPECT_THAT(messages.values().front(), HasSubstr(long_name));
}

}  // namespace
}  // namespace redis_lock_test
