// The threads of callbacks, and the order in which a lock object tells them.

#include <array>
#include <atomic>
#include <chrono>
#include <cstddef>
#include <functional>
#include <future>
#include <memory>
#include <set>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <redis_lock/detail/base/counters.hpp>
#include <redis_lock/detail/lock/event_dispatcher.hpp>
#include <redis_lock/event.hpp>
#include <redis_lock/options.hpp>

#include "support/eventually.hpp"
#include "support/sync_log.hpp"

namespace redis_lock_test {
namespace {

using redis_lock::Event;
using redis_lock::Options;
using redis_lock::detail::EventDispatcher;
using redis_lock::detail::Notification;
using redis_lock::detail::ThreadPool;
using ::testing::ElementsAre;

/// Runs callbacks, and is stopped before what they refer to is gone.
class CallbackThreads : public ::testing::Test {
 protected:
  ~CallbackThreads() override { callbacks->stop(); }

  std::array<char, 2> locks{};  // their addresses stand for lock objects
  std::promise<void> promise;
  const std::shared_future<void> opened = promise.get_future().share();
  std::atomic<int> called{0};
  const std::shared_ptr<ThreadPool> callbacks = std::make_shared<ThreadPool>();
};

TEST_F(CallbackThreads, AreStartedForEachBlockedCallback) {
  constexpr int tasks = 150;
  const std::array<char, tasks> tags{};
  for (const auto& tag : tags) {
    callbacks->post(&tag, [this] {
      ++called;
      opened.wait();
    });
  }
  EXPECT_TRUE(eventually([&] { return called == tasks; })) << called << " are at work";
  promise.set_value();
}

TEST_F(CallbackThreads, AreLimitedForOneTagWithoutDelayingOthers) {
  constexpr int tasks = 150, limit = ThreadPool::max_threads_per_tag;
  for (int i = 0; i < tasks; ++i) {
    callbacks->post(&locks[0], [this] {
      ++called;
      opened.wait();
    });
  }
  EXPECT_TRUE(eventually([&] { return called >= limit; }));
  std::atomic<bool> has_other_run{false};
  callbacks->post(&locks[1], [&] { has_other_run = true; });
  EXPECT_TRUE(eventually([&] { return has_other_run.load(); }));
  EXPECT_EQ(called, limit);
  promise.set_value();
  callbacks->stop();
  EXPECT_EQ(called, tasks);
}

TEST_F(CallbackThreads, AreFewForABurstOfShortCallbacks) {
  constexpr int tasks = 2000;
  // The tasks share no mutex. If its holder stalled, every other task would need a new thread.
  std::vector<std::thread::id> ids(tasks);
  for (auto& id : ids) {
    callbacks->post(&id, [this, &id] {
      id = std::this_thread::get_id();
      ++called;
    });
  }
  callbacks->stop();
  EXPECT_EQ(called, tasks);
  EXPECT_LT(std::set(ids.begin(), ids.end()).size(), std::size_t{tasks / 4});
}

TEST_F(CallbackThreads, FinishWhatWasPostedWhenTheyStop) {
  for (int i = 0; i < 100; ++i) callbacks->post(nullptr, [this] { ++called; });
  callbacks->stop();
  EXPECT_EQ(called, 100);
  callbacks->post(nullptr, [this] { ++called; });
  EXPECT_EQ(called, 101) << "then the calling thread runs it";
}

TEST_F(CallbackThreads, AwaitARunningTaskButNotFromInside) {
  std::atomic<bool> left{false}, is_inside{false};
  callbacks->post(&locks[0], [&] {
    callbacks->await_running_tasks(&locks[0]);
    is_inside = true;
    (void)opened.wait_for(patience);
    std::this_thread::sleep_for(100ms);  // gives await() time to return too early
    left = true;
  });
  ASSERT_TRUE(eventually([&] { return is_inside.load(); }));
  callbacks->await_running_tasks(&locks[1]);
  EXPECT_FALSE(left) << "that is another lock";
  promise.set_value();
  callbacks->await_running_tasks(&locks[0]);
  EXPECT_TRUE(left);
}

TEST_F(CallbackThreads, EndWhenATaskDropsTheirLastOwner) {
  auto own = std::make_shared<ThreadPool>();
  std::weak_ptr<ThreadPool> observed = own;
  own->post(nullptr, [&] {
    opened.wait();
    const auto last = std::move(own);
    last->stop();
    ++called;
  });
  promise.set_value();
  EXPECT_TRUE(eventually([&] { return called == 1 && observed.expired(); }));
}

/// What one lock object tells.
class CallbackOrder : public CallbackThreads {
 protected:
  using Kind = Event::Kind;

  [[nodiscard]] static std::string text_of(const Event& event) {
    const char* const kinds[] = {"acquired", "renewed", "released", "lost", "abandoned", "failed"};
    return std::string(event.id) + ' ' + kinds[static_cast<std::size_t>(event.kind)];
  }
  /// Options whose on_event notes what it is told.
  [[nodiscard]] Options noting() {
    Options options;
    options.on_event = [this](const Event& event) {
      if (event.kind == Kind::renewed) {
        ++called;
        opened.wait();
      }
      reported.add(text_of(event));
      durations.add(event.duration);
    };
    return options;
  }
  [[nodiscard]] std::shared_ptr<EventDispatcher> observe(const Options& options) {
    return std::make_shared<EventDispatcher>(std::make_shared<redis_lock::detail::Counters>(),
                                             "name", options, callbacks);
  }
  [[nodiscard]] static Notification report(Kind kind, const std::string& id) {
    return {{kind}, nullptr, id};
  }

  SyncLog<std::string> reported;
  SyncLog<std::chrono::nanoseconds> durations;
};

TEST_F(CallbackOrder, AnAcquisitionFollowsTheEndOfThePreviousOne) {
  const auto dispatcher = observe(noting());
  dispatcher->notify({Kind::acquired, {}, "a"});
  dispatcher->notify({Kind::acquired, {}, "b"});  // unlock() did not wait for the reply
  dispatcher->notify({Kind::released, {}, "b"});
  EXPECT_THAT(reported.values(), ElementsAre("a acquired"));
  dispatcher->notify_async(report(Kind::released, "a"));
  dispatcher->await_delivery();
  EXPECT_THAT(reported.values(),
              ElementsAre("a acquired", "a released", "b acquired", "b released"));
}

TEST_F(CallbackOrder, NoThreadWaitsForTheCallbackOfAnother) {
  const auto dispatcher = observe(noting());
  dispatcher->notify({Kind::acquired, {}, "a"});
  dispatcher->notify_async(report(Kind::renewed, "a"));  // stays in its callback
  dispatcher->notify({Kind::released, {}, "a"});
  dispatcher->notify({Kind::acquired, {}, "b"});
  EXPECT_THAT(reported.values(), ElementsAre("a acquired"));
  promise.set_value();
  dispatcher->await_delivery();
  EXPECT_THAT(reported.values(),
              ElementsAre("a acquired", "a renewed", "a released", "b acquired"));
}

TEST_F(CallbackOrder, TimesAreNeverNegative) {
  const auto dispatcher = observe(noting());
  dispatcher->notify({Kind::acquired, {}, "a", -4ms});
  auto end = report(Kind::released, "a");
  end.event.duration = -4ms;
  dispatcher->notify_async(std::move(end));
  dispatcher->await_delivery();
  EXPECT_THAT(durations.values(), ElementsAre(0ns, 0ns));
}

TEST_F(CallbackOrder, RenewalsAreDroppedIfTooManyAreQueued) {
  const auto dispatcher = observe(noting());
  dispatcher->notify({Kind::acquired, {}, "a"});
  for (int i = 0; i < 200; ++i) dispatcher->notify_async(report(Kind::renewed, "a"));
  dispatcher->notify({Kind::released, {}, "a"});
  promise.set_value();
  dispatcher->await_delivery();
  EXPECT_GE(reported.size(), 2U + 64U);
  EXPECT_LE(reported.size(), 2U + 65U);
  EXPECT_EQ(reported.values().back(), "a released");
}

TEST_F(CallbackOrder, DestructorWaitsForACallbackAndNoneFollows) {
  auto options = noting();
  const auto captured = std::make_shared<int>(0);
  options.on_lost = [captured](std::error_code) {};
  const auto dispatcher = observe(options);
  options = {};
  dispatcher->notify({Kind::acquired, {}, "a"});
  dispatcher->notify_async(report(Kind::renewed, "a"));
  ASSERT_TRUE(eventually([&] { return called == 1; }));
  dispatcher->notify({Kind::released, {}, "a"});
  auto closing = std::async(std::launch::async, [&] { dispatcher->close(); });
  EXPECT_EQ(closing.wait_for(50ms), std::future_status::timeout) << "a callback runs";
  promise.set_value();
  closing.get();
  EXPECT_THAT(reported.values(), ElementsAre("a acquired", "a renewed", "a released"));
  EXPECT_EQ(captured.use_count(), 1) << "the functions are gone";
  dispatcher->notify({Kind::acquired, {}, "b"});
  dispatcher->notify_async(report(Kind::lost, "b"));
  callbacks->stop();
  EXPECT_EQ(reported.size(), 3U);
}

TEST_F(CallbackOrder, ACallbackMayEndTheLock) {
  std::function<void()> end;
  Options options;
  options.on_event = [&](const Event& event) {
    reported.add(text_of(event));
    if (event.kind == Kind::renewed) end();
  };
  const auto dispatcher = observe(options);
  end = [&] {
    dispatcher->notify({Kind::released, {}, "a"});
    dispatcher->close();
    EXPECT_THAT(reported.values(), ElementsAre("a acquired", "a renewed", "a released"));
  };
  dispatcher->notify({Kind::acquired, {}, "a"});
  dispatcher->notify_async(report(Kind::renewed, "a"));
  dispatcher->notify_async(report(Kind::renewed, "a"));
  callbacks->stop();
  EXPECT_EQ(reported.size(), 3U);
}

/// A deferred release may know of its error when the lock is gone.
TEST_F(CallbackOrder, ALateErrorIsReportedAndItsReceiverDestroyedOnACallbackThread) {
  std::atomic<std::thread::id> reported_by{}, destroyed_by{};
  struct Captured {
    std::atomic<std::thread::id>& by;
    ~Captured() { by = std::this_thread::get_id(); }
  };
  Options options;
  options.deferred_unlock = true;
  options.on_error = [&, captured = std::make_shared<Captured>(Captured{destroyed_by})](
                         const redis_lock::Error&) { reported_by = std::this_thread::get_id(); };
  destroyed_by = std::thread::id{};
  const auto dispatcher = observe(options);
  auto receiver = dispatcher->on_error_for_deferred_unlock();
  options = {};
  dispatcher->close();
  EXPECT_EQ(destroyed_by.load(), std::thread::id{}) << "the release may still need it";
  auto end = report(Kind::abandoned, "a");
  end.error.emplace(redis_lock::errc::connection_failed, "gone");
  dispatcher->notify_deferred_unlock(std::move(end), std::move(receiver));
  EXPECT_TRUE(eventually([&] { return destroyed_by.load() != std::thread::id{}; }));
  EXPECT_EQ(destroyed_by.load(), reported_by.load());
  EXPECT_NE(destroyed_by.load(), std::this_thread::get_id());
}

}  // namespace
}  // namespace redis_lock_test
