// Slow callbacks, which must delay nothing else in the Client, and callbacks that destroy the
// object about which they are called.

#include <deque>
#include <set>

#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

/// Callbacks stay in pass() until open() is called.
class Barrier {
 public:
  void pass(milliseconds at_most = 60s) {
    ++arrived_;
    opened_.wait_for(at_most);
  }
  void open() { open_.set_value(); }
  [[nodiscard]] int arrived() const { return arrived_; }

 private:
  std::promise<void> open_;
  const std::shared_future<void> opened_{open_.get_future()};
  std::atomic<int> arrived_{0};
};

class SlowCallback : public OnRedis {
 protected:
  static constexpr milliseconds lease{1200};

  /// Blocks when its lock was renewed.
  [[nodiscard]] Options blocked_by_renewal(milliseconds at_most = 2 * lease) {
    auto options = renewed_for(lease);
    options.on_event = [this, at_most](const Event& event) {
      if (event.kind == Event::Kind::renewed) barrier.pass(at_most);
    };
    return options;
  }
  [[nodiscard]] static Options reporting_loss(std::atomic<bool>& reported) {
    auto options = renewed_for(lease);
    options.on_lost = [&reported](std::error_code) { reported = true; };
    return options;
  }
  [[nodiscard]] std::string nth(int i) const { return name + '-' + std::to_string(i); }

  template <class AnyLock>
  static void expect_kept(const AnyLock& lock) {
    const auto end = steady_clock::now() + 3 * lease / 2;
    while (steady_clock::now() < end) {
      ASSERT_TRUE(lock.owns_lock());
      std::this_thread::sleep_for(lease / 20);
    }
  }

  Barrier barrier;
};

TEST_F(SlowCallback, OfManyRenewalsDelaysNoReportOfLoss) {
  std::deque<Lock> locks;
  for (int i = 0; i < 80; ++i)  // more than there may be threads
    locks.emplace_back(client, nth(i), blocked_by_renewal(60s)).lock();
  ASSERT_TRUE(eventually([&] { return barrier.arrived() >= 30; }));
  std::atomic<bool> reported{false};
  Lock lost{client, name, reporting_loss(reported)};
  lost.lock();
  redis.command("DEL", key);
  EXPECT_TRUE(eventually([&] { return reported.load(); }));
  barrier.open();
}

TEST_F(SlowCallback, OfADeferredReleaseDelaysNoRenewal) {
  auto options = leased_for(60s);
  options.deferred_unlock = true;
  options.on_error = [this](const Error&) { barrier.pass(); };
  Lock deferred{client, nth(1), options}, other{client, name, renewed_for(lease)};
  deferred.lock();
  redis.command("DEL", "lock:" + nth(1));
  deferred.unlock();
  ASSERT_TRUE(eventually([&] { return barrier.arrived() == 1; })) << "the client reads the answer";
  ASSERT_TRUE(other.try_lock());
  expect_kept(other);
  barrier.open();
}

TEST_F(SlowCallback, OfOneThreadDoesNotStopTheOthers) {
  SyncLog<Event::Kind> events;
  Options options;
  options.on_event = [&](const Event& event) {
    if (event.kind == Event::Kind::released && barrier.arrived() == 0) barrier.pass();
    events.add(event.kind);
  };
  Lock lock{client, name, options};
  std::thread other{[&] { const std::lock_guard guard{lock}; }};
  ASSERT_TRUE(eventually([&] { return barrier.arrived() == 1; }));
  constexpr int cycles = 1000;  // more events than may wait at no cost
  for (int i = 0; i < cycles; ++i) const std::lock_guard guard{lock};
  barrier.open();
  other.join();
  ASSERT_TRUE(eventually([&] { return events.size() == 2 * (cycles + 1); })) << events.size();
  const auto reported = events.values();
  for (std::size_t i = 0; i < reported.size(); ++i)
    ASSERT_EQ(reported[i], i % 2 == 0 ? Event::Kind::acquired : Event::Kind::released) << i;
}

using CallbackLifetime = SlowCallback;

TEST_F(CallbackLifetime, MayEndTheLockAndItsClient) {
  {
    Lock{Client{test_uri()}, name}.lock();
  }  // ThreadSanitizer starts a thread of its own
  const NewThreads threads;
  std::atomic<bool> called_late{false};
  // The event that ends the lock. No lock here is released: then on_lost ends it.
  for (const auto kind : {Event::Kind::renewed, Event::Kind::lost, Event::Kind::released}) {
    for (int i = 0; i < 3; ++i) {
      std::mutex mutex;
      std::unique_ptr<Lock> lock;
      std::atomic<bool> ended{false};
      const auto end = [&] {
        std::unique_ptr<Lock> last;
        {
          const std::lock_guard guard{mutex};
          last.swap(lock);
        }
        if (!last) return;
        last.reset();
        ended = true;
      };
      auto options = renewed_for(lease / 2);
      options.on_event = [&](const Event& event) {
        if (event.kind == kind) end();
      };
      options.on_lost = [&](std::error_code) {
        if (kind == Event::Kind::lost) called_late = true;
        end();
      };
      {
        const std::lock_guard guard{mutex};
        lock = std::make_unique<Lock>(Client{test_uri()}, name, options);
        lock->lock();
        if (kind != Event::Kind::renewed) redis.command("DEL", key);
      }
      ASSERT_TRUE(eventually([&] { return ended.load(); })) << i;
    }
  }
  EXPECT_TRUE(eventually([&] { return threads.count() == 0; }));
  EXPECT_FALSE(called_late);
}

TEST_F(CallbackLifetime, OfAThreadEndsWhenItIsIdle) {
  {
    Lock{Client{test_uri()}, name}.lock();
  }
  const NewThreads threads;
  {
    std::atomic<bool> reported{false};
    const Client own{test_uri()};
    std::deque<Lock> locks;
    for (int i = 0; i < 10; ++i) locks.emplace_back(own, nth(i), reporting_loss(reported)).lock();
    EXPECT_EQ(threads.count(), 1) << "one renews, and there is nothing to tell";
    redis.command("DEL", "lock:" + nth(0));
    ASSERT_TRUE(eventually([&] { return reported.load(); }));
    EXPECT_TRUE(eventually([&] { return threads.count() == 1; }));
  }
  EXPECT_EQ(threads.count(), 0);
}

TEST_F(CallbackLifetime, OverABorrowedContextMayEndTheLock) {
  const auto context = connect_to_lend(redis_lock::Endpoint::parse(test_uri()));
  const std::string long_name = name + std::string(100, 'x');
  for (const bool writes : {false, true}) {
    std::unique_ptr<Lock> lock;
    auto options = leased_for(60s);
    options.on_lost = [&](std::error_code) { lock.reset(); };
    lock = std::make_unique<Lock>(context.get(), long_name, options);
    auto& used = *lock;
    used.lock();
    redis.command("DEL", "lock:" + long_name);
    EXPECT_EQ(error_of([&] { writes ? used.guarded_set(name, "") : used.extend(); }),
              errc::lease_lost);
    EXPECT_EQ(lock, nullptr);
  }
}

/// Leases are so short that they are over before their grant is reported, now and then.
TEST_F(CallbackLifetime, EachAcquisitionEndsWithOneEvent) {
  SyncLog<std::string> ended;
  auto options = renewed_for(4ms);
  options.on_event = [&](const Event& event) {
    if (event.kind == Event::Kind::released || event.kind == Event::Kind::lost ||
        event.kind == Event::Kind::abandoned)
      ended.add(std::string(event.id));
  };
  std::optional<Client> own{test_uri()};
  in_threads(8, [&](int i) {
    Lock lock{*own, nth(i), options};
    for (int round = 0; round < 150; ++round) {
      std::error_code ignored;
      lock.lock(ignored);
      lock.unlock(ignored);
    }
  });
  const auto stats = own->stats();
  EXPECT_EQ(stats.acquired, stats.released + stats.lost + stats.abandoned);
  own.reset();  // ends the threads of callbacks
  const auto ids = ended.values();
  EXPECT_EQ(std::set(ids.begin(), ids.end()).size(), ids.size()) << "two ends of one id";
}

}  // namespace
}  // namespace redis_lock_test
