// FakeLock: what it has besides a mutex, which tests/conformance looks at. No server runs.

#include <atomic>
#include <future>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <stop_token>
#include <string>
#include <system_error>
#include <thread>
#include <vector>

#include <gmock/gmock.h>

#include <redis_lock/testing.hpp>

#include "support/await_sleep.hpp"
#include "support/no_lock_analysis.hpp"
#include "support/unique_name.hpp"

namespace redis_lock_test {
namespace {

using redis_lock::Client;
using redis_lock::EndedWait;
using redis_lock::errc;
using redis_lock::Error;
using redis_lock::Event;
using redis_lock::FakeLock;
using redis_lock::LossReason;
using redis_lock::Options;
using ::testing::ElementsAre;
using ::testing::HasSubstr;

class FakeLocks : public ::testing::Test {
 protected:
  [[nodiscard]] std::unique_ptr<FakeLock> make(const Options& options = {}) {
    return std::make_unique<FakeLock>(client, name, options);
  }
  /// Returns the code of what `function` throws.
  template <class Function>
  [[nodiscard]] static std::error_code error_of(const Function& function) {
    try {
      (void)function();
    } catch (const Error& error) {
      return error.code();
    }
    return {};
  }

  const Client client{"redis://nowhere.invalid"};
  const std::string name = unique_name();
  const std::unique_ptr<FakeLock> lock = make(), other = make();
};

TEST_F(FakeLocks, WaitersEnterInOrderOfArrival) {
  lock->lock();
  std::vector<int> order;
  std::vector<std::jthread> waiters;
  for (int i = 0; i < 3; ++i) {
    waiters.emplace_back([&, i] {
      FakeLock own{client, name};
      const std::lock_guard guard{own};
      order.push_back(i);
    });
    await_sleep();
  }
  lock->unlock();
  waiters.clear();
  EXPECT_THAT(order, ElementsAre(0, 1, 2));
}

TEST_F(FakeLocks, LossIsReportedInEveryWay) {
  std::vector<std::string> reported;
  Options options;
  options.on_event = [&](const Event& event) {
    if (event.kind == Event::Kind::lost) reported.emplace_back("event");
  };
  options.on_lost = [&](std::error_code error) { reported.push_back(error.message()); };
  const auto mine = make(options);
  mine->lose();
  mine->lock();
  EXPECT_TRUE(reported.empty()) << "a loss needs a holder";
  const auto token = mine->lost_token();
  std::thread{[&] { mine->lose(LossReason::taken); }}.join();
  EXPECT_FALSE(mine->owns_lock());
  EXPECT_EQ(mine->loss_reason(), LossReason::taken);
  EXPECT_TRUE(token.stop_requested());
  EXPECT_TRUE(mine->lost_token().stop_requested());
  EXPECT_THAT(reported, ElementsAre("event", make_error_code(errc::lease_lost).message()));
  EXPECT_TRUE(other->try_lock()) << "the name is free";
  mine->lose();
  std::error_code error;
  mine->unlock(error);
  EXPECT_EQ(error, errc::lease_lost);
  EXPECT_EQ(reported.size(), 2U) << "once";
  EXPECT_EQ(client.stats().lost, 1U);
  EXPECT_TRUE(other->owns_lock());
}

TEST_F(FakeLocks, KeepTheReasonOfALossBesideAThreadThatWatches) {
  for (int i = 0; i < 300; ++i) {
    lock->lock();
    std::thread loses{[&] { lock->lose(LossReason::taken); }};
    while (lock->owns_lock()) std::this_thread::yield();
    loses.join();
    ASSERT_EQ(lock->loss_reason(), LossReason::taken);
    lock->unlock();
  }
}

TEST_F(FakeLocks, CallbackOfALossMayDestroyTheLock) {
  std::unique_ptr<FakeLock> mine;
  Options options;
  options.on_lost = [&](std::error_code) { mine.reset(); };
  mine = make(options);
  mine->lock();
  mine->lose();
  EXPECT_EQ(mine, nullptr);
  EXPECT_TRUE(lock->try_lock());
}

TEST_F(FakeLocks, ResetByAnOperatorIsFoundByTheRenewal) {
  std::promise<void> lost;
  Options options;
  options.expire = 1500ms;
  options.on_lost = [&](std::error_code) { lost.set_value(); };
  const auto mine = make(options);
  mine->lock();
  EXPECT_TRUE(other->reset(mine->id()));
  EXPECT_EQ(lost.get_future().wait_for(patience), std::future_status::ready);
  EXPECT_FALSE(mine->owns_lock());
}

TEST_F(FakeLocks, LeaseEndsUnlessItIsRenewed) {
  auto options = Options::without_renewal();
  options.expire = 50ms;
  const auto leased = make(options);
  leased->lock();
  other->lock();  // when the lease is over
  EXPECT_FALSE(leased->owns_lock());
  other->unlock();
  options.auto_renewal = true;
  options.expire = 3s;
  const auto renewed = make(options);
  renewed->lock();
  const auto end = renewed->expires_at();
  EXPECT_TRUE(eventually([&] { return renewed->expires_at() > end; }));
}

TEST_F(FakeLocks, NextOperationFailsAsConfigured) {
  lock->fail_next(errc::connection_failed);
  EXPECT_EQ(error_of([&] { return lock->try_lock(); }), errc::connection_failed);
  EXPECT_TRUE(lock->try_lock()) << "one call";
  lock->fail_next(errc::timed_out);
  EXPECT_EQ(error_of([&] { lock->extend(); }), errc::timed_out);
  lock->fail_next(errc::server_error);
  EXPECT_EQ(error_of([&] { return lock->locked(); }), errc::server_error);
  lock->fail_next(errc::connection_failed);
  std::error_code error;
  lock->unlock(error);
  EXPECT_EQ(error, errc::connection_failed);
  EXPECT_TRUE(other->try_lock()) << "it is free all the same";
}

TEST_F(FakeLocks, GuardedWritesCallTheScriptHandler) {
  std::vector<std::string> written;
  lock->run_scripts_by([&](std::string_view, const auto& keys, const auto& arguments) {
    written = {keys.at(0), arguments.at(0)};
    redis_lock::Reply reply;
    reply.kind = redis_lock::Reply::Kind::integer;
    reply.integer = 7;
    return reply;
  });
  EXPECT_EQ(error_of([&] { lock->guarded_set("key", "value"); }), errc::not_owned);
  lock->lock();
  lock->guarded_set("key", "value", 1s);
  EXPECT_THAT(written, ElementsAre("key", "value"));
  EXPECT_EQ(lock->guarded_eval("return 7", {"k"}, {"a"}).integer, 7);
  EXPECT_TRUE(lock->reset());
  written.clear();
  EXPECT_EQ(error_of([&] { lock->guarded_set("key", "late"); }), errc::lease_lost);
  EXPECT_TRUE(written.empty());
}

TEST_F(FakeLocks, GuardedOnceCallsTheScriptHandlerOncePerResultKey) {
  int runs = 0;
  lock->run_scripts_by([&](std::string_view script, const auto& keys, const auto&) {
    EXPECT_EQ(script, "the script");
    EXPECT_THAT(keys, ElementsAre("key"));
    redis_lock::Reply reply;
    reply.integer = ++runs;
    return reply;
  });
  for (int i = 0; i < 2; ++i) {
    const std::lock_guard guard{*lock};
    EXPECT_EQ(lock->guarded_once("order:1", 1h, "the script", {"key"}).integer, 1);
  }
  const std::lock_guard guard{*lock};
  EXPECT_EQ(lock->guarded_once("order:2", 1h, "the script", {"key"}).integer, 2);
}

TEST_F(FakeLocks, TokensIncreaseWithEachAcquisition) {
  Options options;
  options.fencing = true;
  const auto first = make(options), second = make(options);
  first->lock();
  const auto token = first->fencing_token();
  first->unlock();
  second->lock();
  EXPECT_EQ(second->fencing_token(), token + 1);
  EXPECT_EQ(error_of([&] { return lock->fencing_token(); }), errc::not_owned);
}

TEST_F(FakeLocks, TokensNeedMoreThan32BitsAndAreTheSameInEachRun) {
  const auto fenced = make({.fencing = true});
  fenced->lock();
  EXPECT_EQ(fenced->fencing_token(), 10'000'000'000'001U);
}

TEST_F(FakeLocks, TokensKeepIncreasingAfterAResetOrALoss) {
  const auto first = make({.fencing = true}), second = make({.fencing = true});
  first->lock();
  EXPECT_TRUE(other->reset());
  second->lock();
  EXPECT_GT(second->fencing_token(), first->fencing_token());
  first->unlock();
  second->lose();
  first->lock();
  EXPECT_GT(first->fencing_token(), second->fencing_token());
}

TEST_F(FakeLocks, GiveNoTokenToAHolderWithoutFencing) {
  make({.fencing = true})->lock();
  lock->lock();
  EXPECT_EQ(error_of([&] { return lock->fencing_token(); }), errc::not_owned);
}

TEST_F(FakeLocks, StopEndsAWait) {
  std::vector<EndedWait::Kind> ended;
  Options options;
  options.on_wait_ended = [&](const EndedWait& wait) { ended.push_back(wait.kind); };
  const auto mine = make(options);
  lock->lock();
  std::stop_source stop;
  auto waiter = std::async(std::launch::async, [&] { return mine->lock(stop.get_token()); });
  await_sleep();  // a call whose token is already stopped begins no wait, and reports none
  EXPECT_EQ(waiter.wait_for(0ms), std::future_status::timeout);
  stop.request_stop();
  EXPECT_FALSE(waiter.get());
  EXPECT_THAT(ended, ElementsAre(EndedWait::Kind::cancelled));
  lock->unlock();
  EXPECT_TRUE(other->try_lock()) << "nothing was left in the line";
}

TEST_F(FakeLocks, ArgumentsAreCheckedLikeThoseOfLock) {
  EXPECT_THROW(FakeLock(client, ""), std::invalid_argument);
  EXPECT_THROW(FakeLock(nullptr, name, Options{}), std::invalid_argument) << "renews no lease";
  FakeLock borrowed{nullptr, name, 30s};
  EXPECT_TRUE(borrowed.try_lock());
  borrowed.lose();
  EXPECT_FALSE(borrowed.owns_lock());
}

TEST_F(FakeLocks, AreWaitedForAsynchronously) {
  using Guard = std::unique_lock<FakeLock>;
  const auto wait = [&](FakeLock& by, auto limit) {
    auto done = std::make_shared<std::promise<Guard>>();
    auto future = done->get_future();
    redis_lock::async_lock_for(by, limit, [done](const Error* error, Guard guard) {
      EXPECT_EQ(error, nullptr);
      done->set_value(std::move(guard));
    });
    return future;
  };
  lock->lock();
  EXPECT_FALSE(wait(*other, 20ms).get()) << "its time is over";
  const auto third = make();
  auto first = wait(*other, 60s), second = wait(*third, 60s);
  lock->unlock();
  auto guard = first.get();
  EXPECT_TRUE(guard && other->owns_lock());
  EXPECT_EQ(second.wait_for(20ms), std::future_status::timeout);
  guard.unlock();
  EXPECT_TRUE(second.get());
}

TEST_F(FakeLocks, AsynchronousWaitsNoticeAnEarlierExpiry) {
  using Guard = std::unique_lock<FakeLock>;
  Options lasting, brief = Options::without_renewal();
  lasting.expire = 1h;
  lasting.min_hold = 100ms;
  brief.expire = 100ms;
  std::promise<void> done;
  const auto holder = make(lasting), dying = make(brief), last = make();
  holder->lock();
  redis_lock::async_lock(*dying, [](const Error*, Guard guard) { (void)guard.release(); });
  redis_lock::async_lock(*last, [&](const Error*, Guard) { done.set_value(); });
  holder->unlock();
  EXPECT_EQ(done.get_future().wait_for(20s), std::future_status::ready)
      << "behind the end of min_hold, and of a shorter lease";
}

TEST_F(FakeLocks, OnTwoServersOrDatabasesAreTwoLocks) {
  FakeLock here{"redis://one", name}, database{"redis://one/1", name}, server{"redis://two", name};
  here.lock();
  EXPECT_TRUE(database.try_lock() && server.try_lock());
  FakeLock again{"redis://user:password@one?retry_for=1s", name};
  EXPECT_FALSE(again.try_lock());
  EXPECT_EQ(again.owner(), here.id());
}

TEST_F(FakeLocks, LockStaysReservedForMinHold) {
  Options options;
  options.min_hold = 60s;
  const auto kept = make(options);
  kept->lock();
  const auto id = kept->id();
  kept->unlock();
  EXPECT_EQ(other->owner(), id);
  EXPECT_FALSE(other->try_lock());
  EXPECT_TRUE(other->reset());
  EXPECT_TRUE(other->try_lock());
}

TEST_F(FakeLocks, ProtectTheNextHolderFromAFormerOne) {
  const auto take_over = [&] {
    lock->lock();
    EXPECT_TRUE(other->reset());
    other->lock();
  };
  const auto expect_loss_to_spare_the_other = [&] {
    std::error_code error;
    lock->unlock(error);
    EXPECT_EQ(error, errc::lease_lost);
    EXPECT_EQ(lock->loss_reason(), LossReason::taken);
    EXPECT_EQ(other->owner(), other->id());
    other->unlock();
  };
  take_over();
  expect_loss_to_spare_the_other();
  take_over();
  EXPECT_EQ(error_of([&] { lock->extend(); }), errc::lease_lost);
  expect_loss_to_spare_the_other();
  take_over();
  EXPECT_EQ(error_of([&] { lock->guarded_set("key", "value"); }), errc::lease_lost);
  expect_loss_to_spare_the_other();
}

TEST_F(FakeLocks, WithTheSameIdDoNotFreeEachOther) {
  const auto first = make({.id = "worker"}), second = make({.id = "worker"});
  first->lock();
  EXPECT_FALSE(second->try_lock());
  EXPECT_TRUE(other->reset()) << "the refused attempt has freed the lock";
  second->lock();
  first->unlock();
  EXPECT_FALSE(other->try_lock()) << "the former holder has freed the lock";
}

TEST_F(FakeLocks, AreResetOnlyForTheExactNameOfTheHolder) {
  const auto named = make({.id = "worker-12"});
  named->lock();
  for (const auto* const similar : {"worker-1", "worker-123", "12", "Worker-12"})
    EXPECT_FALSE(other->reset(similar)) << similar;
  EXPECT_TRUE(other->reset("worker-12"));
}

TEST_F(FakeLocks, ExpireWhenTheirLatestExtensionEnds) {
  const auto fixed = make(Options::fixed_lease(1h));
  fixed->lock();
  const Stopwatch watch;
  (void)error_of([&] { fixed->extend(50ms); });  // throws if the machine stalls for that long
  EXPECT_TRUE(other->try_lock_for(patience));
  EXPECT_GE(watch.elapsed(), 49ms);
  EXPECT_FALSE(fixed->owns_lock());
}

TEST_F(FakeLocks, StayHeldForAnExtensionBeyondTheirUsualLease) {
  const auto brief = make(Options::fixed_lease(20ms));
  ASSERT_TRUE(eventually([&] {  // repeats if the machine stalls for the whole lease
    brief->lock();
    return !error_of([&] { brief->extend(1h); });
  }));
  EXPECT_FALSE(other->try_lock_for(40ms));
}

TEST_F(FakeLocks, OnAnotherPortAreIndependent) {
  lock->lock();
  EXPECT_TRUE((FakeLock{Client{"redis://nowhere.invalid:6380"}, name}.try_lock()));
}

TEST_F(FakeLocks, OnTwoMastersOfTheSameSentinelsAreIndependent) {
  FakeLock first{"redis+sentinel://127.0.0.1:1/first", name};
  first.lock();
  EXPECT_TRUE((FakeLock{"redis+sentinel://127.0.0.1:1/second", name}.try_lock()));
  EXPECT_FALSE((FakeLock{"redis+sentinel://127.0.0.1:1/first", name}.try_lock()));
}

TEST_F(FakeLocks, InANamespaceExcludeALockWithTheEquivalentPrefix) {
  FakeLock inside{"redis://nowhere.invalid?namespace=shop", name};
  inside.lock();
  EXPECT_FALSE(make({.key_prefix = "shop:lock:"})->try_lock());
  EXPECT_TRUE(lock->try_lock());
}

TEST_F(FakeLocks, AreHandedOffExactlyAsOftenAsConfigured) {
  const auto shared = make({.local_handoffs = 2});
  shared->lock();
  std::map<std::string, int> turns_by_id{{shared->id(), 1}};
  std::vector<std::thread> waiters(5);
  for (auto& waiter : waiters) {
    waiter = start_and_await_sleep([&] {
      const std::lock_guard guard{*shared};
      ++turns_by_id[shared->id()];
    });
  }
  shared->unlock();
  for (auto& waiter : waiters) waiter.join();
  for (const auto& [id, turns] : turns_by_id) EXPECT_EQ(turns, 3);
}

TEST_F(FakeLocks, KeepOtherThreadsOutUntilALostHolderUnlocks) {
  lock->lock();
  lock->lose();
  std::thread{[&] { EXPECT_FALSE(lock->try_lock()); }}.join();
  lock->unlock();
  std::thread{[&] { EXPECT_TRUE((std::unique_lock{*lock, std::try_to_lock})); }}.join();
}

TEST_F(FakeLocks, MakeTheReceiverOfAHandoffTheOnlyHolder) {
  std::atomic<int> losses{0}, ended_waits{0};
  const auto shared = make({.local_handoffs = 5, .on_lost = [&](std::error_code) { ++losses; }});
  shared->lock();
  auto receiver = start_and_await_sleep([&] {
    const std::lock_guard guard{*shared};
    shared->lose();  // from here, only the lock object keeps other threads out
    EXPECT_TRUE(eventually([&] { return ended_waits == 3; }));
  });
  shared->unlock();
  EXPECT_TRUE(eventually([&] { return losses == 1; }));
  for (; ended_waits < 3; ++ended_waits)
    EXPECT_FALSE(shared->try_lock_for(ended_waits.load() * 1ms));
  receiver.join();
}

TEST_F(FakeLocks, HandNothingOffIfNoThreadWaits) {
  const auto shared = make({.local_handoffs = 5});
  shared->lock();
  shared->unlock();
  ASSERT_TRUE(other->try_lock());
  EXPECT_FALSE(shared->try_lock());
}

TEST_F(FakeLocks, ThrowIfLostEvenIfNothingElseHasNoticedTheExpiry) {
  const auto brief = make(Options::fixed_lease(10ms));
  brief->lock();
  other->lock();
  EXPECT_EQ(error_of([&] { brief->throw_if_lost(); }), errc::lease_lost);
}

TEST_F(FakeLocks, CanBeLockedAgainAfterALossWhoseReleaseFails) {
  const auto lost = make();
  lost->lock();
  lost->lose();
  EXPECT_THROW((void)lost->try_lock(), std::system_error) << "it must be unlocked first";
  lost->fail_next(errc::connection_failed);
  lost->unlock();
  EXPECT_TRUE(lost->try_lock());
  EXPECT_TRUE(lost->owns_lock());
}

}  // namespace
}  // namespace redis_lock_test
