// Locks, Cache and call_once() in the fibers of asio::spawn().

#include <atomic>
#include <functional>
#include <memory>
#include <string>
#include <thread>
#include <utility>

#include <boost/asio/io_context.hpp>
#include <boost/asio/post.hpp>
#include <boost/asio/spawn.hpp>
#include <boost/version.hpp>

#include <redis_lock/boost_asio.hpp>

#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

namespace asio = boost::asio;
using redis_lock::Cache;
using redis_lock::CacheTerms;

void start_fiber(asio::io_context& context, std::function<void(asio::yield_context)> body) {
#if BOOST_VERSION >= 108000
  asio::spawn(context, std::move(body), [](const std::exception_ptr& thrown) {
    if (thrown) std::rethrow_exception(thrown);
  });
#else
  asio::spawn(context, std::move(body));
#endif
}

/// A fiber whose test decides when it continues, and on which thread.
class Fiber {
 public:
  using Suspend = std::function<void()>;

  /// Runs `body` on the calling thread, until it ends or calls its argument.
  explicit Fiber(const std::function<void(const Suspend&)>& body) {
    start_fiber(context_, [this, body](asio::yield_context yield) {
      const auto keep = [this](auto handler) {
        continuation_ = [kept = std::make_shared<decltype(handler)>(std::move(handler))] {
          (*kept)();
        };
      };
      body([&] { asio::async_initiate<asio::yield_context&, void()>(keep, yield); });
    });
    context_.poll();
  }

  /// Runs the suspended fiber on the calling thread, until it ends or suspends again.
  void resume() { std::exchange(continuation_, nullptr)(); }
  void resume_on_other_thread() {
    std::thread{[this] { resume(); }}.join();
  }

 private:
  asio::io_context context_;
  std::function<void()> continuation_;
};

/// The three calls that run a function of the application under a lock.
enum class Call { get_or_create, invalidate, call_once };

class FunctionInAFiber : public OnRedis, public ::testing::WithParamInterface<Call> {
 protected:
  /// Makes the call for the key `suffix`, with `function` as the application's function.
  void call(const std::string& suffix, const std::function<void()>& function) {
    const auto create = [&] { return function(), suffix; };
    switch (GetParam()) {
      case Call::get_or_create:
        EXPECT_EQ(cache.get_or_create(name + suffix, 1min, create), suffix);
        break;
      case Call::invalidate: cache.invalidate(name + suffix, function); break;
      case Call::call_once: redis_lock::call_once(client, name + suffix, 1min, function); break;
    }
  }
  /// Returns whether a request for the key `suffix` is refused as a deadlock. Does not wait.
  [[nodiscard]] bool is_refused(const std::string& suffix) {
    CacheTerms terms;
    terms.max_wait = 1ms;
    Cache same_keys = GetParam() == Call::call_once ? Cache{client, "once:"} : cache;
    const auto create = [] { return std::string{}; };
    return error_of([&] {
             return same_keys.get_or_create(name + suffix, 1min, create, {}, terms);
           }) == std::errc::resource_deadlock_would_occur;
  }

  Cache cache{client};
};
INSTANTIATE_TEST_SUITE_P(, FunctionInAFiber,
                         ::testing::Values(Call::get_or_create, Call::invalidate, Call::call_once));

TEST_P(FunctionInAFiber, MayEndBeforeOneThatBeganLater) {
  {
    Fiber first{[&](const auto& suspend) { call("a", suspend); }};
    Fiber second{[&](const auto& suspend) { call("b", suspend); }};
    EXPECT_TRUE(is_refused("a"));
    first.resume();
    EXPECT_FALSE(is_refused("a"));
    EXPECT_TRUE(is_refused("b"));
    second.resume();
  }
  EXPECT_FALSE(is_refused("b"));
  call("c", [&] { EXPECT_TRUE(is_refused("c")); });
  EXPECT_EQ(client.stats().released, client.stats().acquired);
}

TEST_P(FunctionInAFiber, MayEndOnAnotherThread) {
  Fiber fiber{[&](const auto& suspend) { call("a", suspend); }};
  EXPECT_TRUE(is_refused("a"));
  fiber.resume_on_other_thread();
  EXPECT_EQ(client.stats().released, 1U);
  EXPECT_FALSE(is_refused("a"));
}

TEST_P(FunctionInAFiber, RunsBesideManyOthersOnSeveralThreads) {
  constexpr int requests = 100;
  asio::io_context context;
  std::atomic<int> finished{0};
  for (int i = 0; i < requests; ++i) {
    start_fiber(context, [&, i](asio::yield_context yield) {
      call(std::to_string(i), [&] {
        for (int step = 0; step <= i % 7; ++step) asio::post(context, yield);
        ++finished;
      });
    });
  }
  in_threads(4, [&](int) { context.run(); });
  EXPECT_EQ(finished, requests);
  EXPECT_EQ(client.stats().released, client.stats().acquired);
}

using LockInAFiber = OnRedis;

TEST_F(LockInAFiber, ExcludesOtherFibersAcrossSuspensions) {
  for (const int threads : {1, 4}) {
    Lock shared{client, name};
    asio::io_context context;
    int count = 0;
    for (int i = 0; i < 20; ++i) {
      start_fiber(context, [&, i](asio::yield_context yield) {
        Lock own{client, name};
        const auto guard = redis_lock::async_lock(i % 2 == 0 ? own : shared, yield);
        const int read = count;
        asio::post(context, yield);
        count = read + 1;
      });
    }
    in_threads(threads, [&](int) { context.run(); });
    EXPECT_EQ(count, 20) << threads << " threads";
  }
}

TEST_F(LockInAFiber, IsReleasedByAGuardThatHasChangedThreads) {
  Lock lock{client, name};
  Fiber fiber{[&](const auto& suspend) {
    const std::lock_guard guard{lock};
    suspend();
  }};
  EXPECT_TRUE(redis.exists(key));
  fiber.resume_on_other_thread();
  EXPECT_FALSE(redis.exists(key));
  EXPECT_EQ(client.stats().released, 1U);
  EXPECT_TRUE(lock.try_lock()) << "this thread no longer counts as the holder";
}

}  // namespace
}  // namespace redis_lock_test
