// A system that has run out of threads or descriptors. These tests are a separate program, whose
// pthread_create() fails on demand.

#include <dlfcn.h>
#include <pthread.h>
#include <sys/resource.h>
#include <unistd.h>

#include <cerrno>
#include <deque>
#include <stop_token>

#include "async.hpp"
#include "support/quorum.hpp"

namespace {
std::atomic<bool> has_threads{true};
std::atomic<int> exit_handlers{0};
/// Unless it is null, pthread_create() on this thread returns only when the flag is true.
thread_local const std::atomic<bool>* creator_waits_for = nullptr;
}  // namespace

extern "C" int pthread_create(pthread_t* thread, const pthread_attr_t* attributes,
                              void* (*function)(void*), void* argument) {
  if (!has_threads) return EAGAIN;
  static const auto create =
      reinterpret_cast<decltype(&pthread_create)>(::dlsym(RTLD_NEXT, "pthread_create"));
  const int result = create(thread, attributes, function, argument);
  if (creator_waits_for)
    (void)redis_lock_test::eventually([] { return creator_waits_for->load(); });
  return result;
}

/// atexit() calls this function of the C library.
extern "C" int __cxa_atexit(void (*function)(void*), void* argument, void* library) noexcept {
  using Add = int (*)(void (*)(void*), void*, void*);
  ++exit_handlers;
  return reinterpret_cast<Add>(::dlsym(RTLD_NEXT, "__cxa_atexit"))(function, argument, library);
}

namespace redis_lock_test {
namespace {

/// Ends with the test, whatever becomes of it.
class NoThreads {
 public:
  NoThreads() { has_threads = false; }
  ~NoThreads() { has_threads = true; }
  NoThreads(const NoThreads&) = delete;
  NoThreads& operator=(const NoThreads&) = delete;
};

class WithoutThreads : public OnRedis {
 protected:
  /// Every way to acquire a lock that needs a thread fails, and takes nothing.
  template <class AnyLock>
  void expect_no_thread(AnyLock&& lock) {
    {
      const NoThreads none;
      EXPECT_EQ(error_of([&] { lock.lock(); }), errc::no_thread);
      EXPECT_EQ(error_of([&] { return lock.try_lock_for(1ms); }), errc::no_thread);
      EXPECT_EQ(error_of([&] { return lock.lock(std::stop_token{}); }), errc::no_thread);
      std::error_code error;
      EXPECT_FALSE(lock.try_lock(error));
      EXPECT_EQ(error, errc::no_thread);
      EXPECT_EQ(error, std::errc::resource_unavailable_try_again);
      EXPECT_THAT(message_of<Error>([&] { return lock.try_lock(); }),
                  AllOf(HasSubstr("try_lock of \"" + name + '"'), HasSubstr("thread")));
      EXPECT_FALSE(lock.owns_lock());
    }
    EXPECT_TRUE(Lock(client, name).try_lock());
    EXPECT_TRUE(lock.try_lock_for(soon)) << "later, there is one";
  }
  template <class AnyLock>
  static void expect_no_token(AnyLock&& lock) {
    lock.lock();
    {
      const NoThreads none;
      EXPECT_EQ(error_of([&] { return lock.lost_token(); }), errc::no_thread);
    }
    EXPECT_TRUE(lock.owns_lock());
    EXPECT_FALSE(lock.lost_token().stop_requested());
  }

  const Options leased = leased_for(1min);
};

TEST_F(WithoutThreads, AnAcquisitionThatNeedsOneFailsAndTakesNothing) {
  expect_no_thread(Lock{test_uri(), name});
  const auto watch = [](std::error_code) {};
  expect_no_thread(Lock{test_uri(), name, with(&Options::on_lost, watch, leased)});
}

TEST_F(WithoutThreads, ALockWithoutRenewalWorks) {
  for (const bool deferred : {false, true}) {
    auto options = with(&Options::deferred_unlock, deferred, leased);
    options.on_error = [](const Error& error) { ADD_FAILURE() << error.what(); };
    Lock lock{client, name, options};
    const NoThreads none;
    lock.lock();
    lock.unlock();
    EXPECT_FALSE(redis.exists(key));
  }
}

TEST_F(WithoutThreads, LostTokenFailsAndKeepsTheLock) {
  expect_no_token(Lock{client, name, leased});
  const QuorumServers nodes{3};
  QuorumLock quorum{nodes.clients(), name, leased};
  quorum.lock();  // has started the thread
  const NoThreads none;
  EXPECT_FALSE(quorum.lost_token().stop_requested());
}

TEST_F(WithoutThreads, ALossIsReportedByTheBackgroundThread) {
  std::atomic<int> reported{0};
  auto options = renewed_for(renewable_lease);
  options.on_lost = [&](std::error_code) { ++reported; };
  Lock lost{client, name, options}, kept{client, name + "-kept", options};
  lost.lock();
  kept.lock();
  const NoThreads none;
  redis.command("DEL", key);
  EXPECT_TRUE(eventually([&] { return reported == 1; }));
  EXPECT_FALSE(lost.owns_lock());
  const auto end = kept.expires_at();
  EXPECT_TRUE(eventually([&] { return kept.expires_at() > end; })) << "the thread still renews";
  EXPECT_TRUE(kept.owns_lock());
}

TEST_F(WithoutThreads, AsyncCallbacksQueueForTheOnlyCallbackThread) {
  held_by_somebody();
  Lock first{client, name + "-1"}, second{client, name + "-2"}, held{client, name};
  (void)acquired(first);  // from here on, there is one
  const NoThreads none;
  std::promise<void> opened;
  SyncLog<std::string> called;
  const auto waiting = async_lock(held, [&](const Error*, const std::unique_lock<Lock>& guard) {
    called.add(guard ? "acquired" : "cancelled");
  });
  ASSERT_TRUE(are_waiting(1));
  async_lock(first, [&](const Error*, const std::unique_lock<Lock>&) {
    opened.get_future().wait();
    waiting.cancel();
    called.add("first");
  });
  ASSERT_TRUE(eventually([&] { return first.owns_lock(); }));
  async_lock(second, [&](const Error*, const std::unique_lock<Lock>&) { called.add("second"); });
  ASSERT_TRUE(eventually([&] { return second.owns_lock(); }));
  EXPECT_THAT(called.values(), IsEmpty());
  opened.set_value();
  EXPECT_TRUE(eventually([&] { return called.size() == 3; }));
  EXPECT_THAT(called.values(), ElementsAre("first", "second", "cancelled"));
}

TEST_F(OnRedis, ManyWaitsNeedTwoThreads) {
  {
    Lock{Client{test_uri()}, name}.lock();
  }  // ThreadSanitizer starts a thread of its own
  const NewThreads threads;
  constexpr int many = 300;
  const Client own{test_uri()};
  std::deque<Lock> locks;
  for (int i = 0; i < many; ++i) {
    const auto each = name + std::to_string(i);
    redis.string("SET", "lock:" + each, "another holder", "PX", 60'000);
    async_lock(locks.emplace_back(own, each), [](const Error*, const std::unique_lock<Lock>&) {});
  }
  ASSERT_TRUE(are_waiting(many));
  EXPECT_TRUE(eventually([&] { return threads.count() == 2; }))
      << threads.count() << ": one for all waits, and one for their callbacks";
}

TEST_F(WithoutThreads, ReportingALossMayDestroyTheClient) {
  std::atomic<bool> has_returned{false}, reported{false};
  std::unique_ptr<Lock> lock;
  auto options = leased_for(expiring_lease);
  options.on_lost = [&](std::error_code) {
    EXPECT_TRUE(eventually([&] { return has_returned.load(); })) << "lock() still uses the object";
    lock.reset();
    reported = true;
  };
  lock = std::make_unique<Lock>(Client{test_uri()}, name, options);
  lock->lock();
  const NoThreads none;
  has_returned = true;
  EXPECT_TRUE(eventually([&] { return reported.load(); }));
  EXPECT_EQ(lock, nullptr);
}

TEST_F(WithoutThreads, ARenewalConnectsByItself) {
  const RedisServer server;
  Redis its_redis{server.endpoint()};
  const Client its_client{server.uri()};
  Lock lock{its_client, name, renewed_for(renewable_lease)};
  lock.lock();
  const NoThreads none;
  its_redis.command("CLIENT", "KILL", "TYPE", "normal");
  EXPECT_TRUE(eventually([&] { return its_client.stats().renewed >= 2; }));
  EXPECT_TRUE(lock.owns_lock());
}

TEST_F(WithoutThreads, ALeaderIsNotMade) {
  const auto make = [&] {
    redis_lock::Leader{client, name, [](std::stop_token, std::uint64_t) {}};
  };
  {
    const NoThreads none;
    EXPECT_EQ(error_of(make), errc::no_thread);
  }
  EXPECT_EQ(error_of(make), std::error_code{}) << "later, there is one";
}

TEST_F(OnRedis, PastLeadersLeaveNoExitHandlers) {
  const auto lead = [&] {
    std::atomic<bool> has_led{false};
    const redis_lock::Leader leader{client, name, [&](auto, auto) { has_led = true; }};
    EXPECT_TRUE(eventually([&] { return has_led.load(); }));
  };
  lead();
  const int before = exit_handlers;
  ASSERT_GT(before, 0) << "the handlers are counted";
  for (int i = 0; i < 3; ++i) lead();
  EXPECT_EQ(exit_handlers, before);
}

TEST_F(WithoutThreads, AQuorumLockCannotConnectButCanRelease) {
  QuorumServers nodes{3};
  expect_no_thread(QuorumLock{nodes.clients(), name});
  QuorumLock lock{nodes.clients(), name, leased};
  expect_no_thread(lock);
  const NoThreads none;
  std::error_code error;
  lock.unlock(error);
  EXPECT_FALSE(error) << error.message();
  EXPECT_TRUE(eventually([&] { return nodes.values(key) == std::vector<std::string>(3); }));
}

TEST_F(OnRedis, WithoutDescriptorsRenewsWhatIsHeld) {
  const Client its_client{test_uri()};
  Lock lock{its_client, name, renewed_for(renewable_lease)};
  lock.lock();
  rlimit before{};
  ::getrlimit(RLIMIT_NOFILE, &before);
  const int lowest_free = ::dup(STDERR_FILENO);
  ::close(lowest_free);
  const rlimit none{static_cast<rlim_t>(lowest_free), before.rlim_max};
  ::setrlimit(RLIMIT_NOFILE, &none);
  EXPECT_TRUE(eventually([&] { return its_client.stats().renewed >= 2; }));
  ::setrlimit(RLIMIT_NOFILE, &before);
  EXPECT_TRUE(lock.owns_lock());
}

using SlowThreadStart = OnRedis;

TEST_F(SlowThreadStart, LeaderIsUsableBeforeItsConstructorReturns) {
  std::atomic<bool> has_led{false};
  creator_waits_for = &has_led;
  const redis_lock::Leader leader{client, name, [&](const std::stop_token&, std::uint64_t) {
                                    if (leader.leads()) has_led = true;
                                  }};
  creator_waits_for = nullptr;
  EXPECT_TRUE(has_led) << "before the constructor has returned";
}

TEST_F(WithoutThreads, ATokenIsStoppedWhileTheOnlyCallbackThreadBlocks) {
  std::atomic<bool> is_blocked{false}, may_return{false};
  const auto block = [&](const Event& event) {
    if (event.kind != Event::Kind::renewed) return;
    is_blocked = true;
    EXPECT_TRUE(eventually([&] { return may_return.load(); }, 2 * patience));
  };
  Lock lock{client, name, with(&Options::on_event, block, renewed_for(renewable_lease))};
  lock.lock();
  const auto token = lock.lost_token();
  EXPECT_TRUE(eventually([&] { return is_blocked.load(); }));
  const NoThreads none;
  redis.command("DEL", key);
  EXPECT_TRUE(eventually([&] { return token.stop_requested(); }));
  may_return = true;
}

}  // namespace
}  // namespace redis_lock_test
