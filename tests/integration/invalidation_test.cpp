// After a change of the source, a Cache neither keeps nor returns an older value.

#include <stdexcept>

#include <redis_lock/detail/client/shared_value.hpp>

#include "support/await_sleep.hpp"
#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

class CacheInvalidation : public OnRedis {
 protected:
  redis_lock::Cache cache{client};
};

TEST_F(CacheInvalidation, RemovesTheValue) {
  cache.set(name, "old", 60s);
  cache.invalidate(name, [&] {
    EXPECT_EQ(cache.get(name), std::nullopt);
    EXPECT_TRUE(cache.lock(name).locked());
  });
  EXPECT_FALSE(cache.lock(name).locked());
  cache.invalidate(
      name, [&] {  // paused for longer than its lease, and another caller begins before the change
        cache.lock(name).reset();
        cache.set(name, "old", 60s);
      });
  EXPECT_EQ(cache.get(name), std::nullopt);
  cache.set(name, "old", 60s);
  EXPECT_THROW(cache.invalidate(name, [] { throw std::runtime_error("database"); }),
               std::runtime_error);
  EXPECT_EQ(cache.get(name), std::nullopt);
}

TEST_F(CacheInvalidation, WithoutAChangeRemovesTheResultOfARunningCreation) {
  auto options = with(&Options::key_prefix, "lock:other:");
  std::future<void> invalidation;
  const auto create = [&] {
    invalidation = in_background([&] { cache.invalidate(name, options); });
    EXPECT_TRUE(are_waiting(1));
    return "old";
  };
  EXPECT_EQ(cache.get_or_create(name, 60s, create, options), "old");
  invalidation.get();
  EXPECT_EQ(cache.get(name), std::nullopt);
  EXPECT_FALSE(cache.lock(name, options).locked());
}

TEST_F(CacheInvalidation, WithoutAChangeRemovesTheValueBeforeItWaits) {
  cache.set(name, "old", 60s);
  Lock refreshing = cache.lock(name);
  refreshing.lock();
  auto invalidation = in_background([&] { cache.invalidate(name); });
  EXPECT_TRUE(are_waiting(1));
  EXPECT_EQ(cache.get(name), std::nullopt);
  refreshing.unlock();
  invalidation.get();
}

TEST_F(CacheInvalidation, WithoutAChangeRemovesTheValueFromAFullServer) {
  const RedisServer server;
  redis_lock::Cache full{Client{server.uri("retry_for=100")}};
  full.set(name, "old", 60s);
  Redis{server.endpoint()}.command("CONFIG", "SET", "maxmemory", "1");
  EXPECT_THAT(message_of<Error>([&] { full.invalidate(name); }), HasSubstr("OOM"));
  EXPECT_EQ(full.get(name), std::nullopt);
}

TEST_F(CacheInvalidation, WithoutAChangeRemovesAFreeValueOnceAndUnderItsLock) {
  const RedisServer server;
  Proxy proxy{server.endpoint()};
  redis_lock::Cache watched{Client{proxy.uri("command_timeout=1m")}};
  watched.invalidate(name);
  std::vector<std::string> writes;
  for (const auto& command : proxy.commands()) {
    if (command.front() == "SET" || command.front() == "DEL") writes.push_back(command.front());
  }
  EXPECT_THAT(writes, ElementsAre("SET", "DEL"));
}

TEST_F(CacheInvalidation, RemovesTheValueBeforeItWaitsAgainAfterALoss) {
  Lock refreshing = cache.lock(name);
  const auto take_over = [&] {
    refreshing.reset();
    refreshing.lock();
    cache.set(refreshing, "old", 60s);
  };
  auto invalidation = in_background([&] { cache.invalidate(name, take_over); });
  EXPECT_TRUE(are_waiting(1));
  EXPECT_EQ(cache.get(name), std::nullopt);
  refreshing.unlock();
  invalidation.get();
}

TEST_F(CacheInvalidation, IsReplacedBySetUnderALockThatTheCreationNeeds) {
  Lock row{client, name};
  row.lock();
  const auto create = [&] {
    const std::lock_guard guard{row};
    return "old";
  };
  auto reader = in_background([&] { return cache.get_or_create(name, 60s, create); });
  EXPECT_TRUE(eventually([&] { return cache.lock(name).locked(); }));
  cache.set(name, "new", 60s);
  row.unlock();
  reader.get();
  EXPECT_EQ(cache.get(name), "new");
}

TEST_F(CacheInvalidation, OfAMarkerLetsTheJobRunAgain) {
  const auto job = [] {};
  EXPECT_TRUE(redis_lock::call_once(client, name, 60s, job));
  redis_lock::Cache{client, "once:"}.invalidate(name);
  EXPECT_TRUE(redis_lock::call_once(client, name, 60s, job));
}

TEST_F(CacheInvalidation, RemovesTheValueAfterALateChangeThatThrows) {
  const auto change = [&] {
    cache.lock(name).reset();
    cache.set(name, "old", 60s);
    throw std::runtime_error("the reply to COMMIT is lost");
  };
  EXPECT_THAT(message_of<std::runtime_error>([&] { cache.invalidate(name, change); }),
              HasSubstr("COMMIT"));
  EXPECT_EQ(cache.get(name), std::nullopt);
  EXPECT_FALSE(cache.lock(name).locked());
}

TEST_F(CacheInvalidation, NeverWaitsForItsOwnThread) {
  const auto nothing = [] { return std::string{}; };
  const auto get = [&](const auto& create) { return cache.get_or_create(name, 60s, create); };
  const auto is_deadlock = HasSubstr("this thread is already computing this value");
  const auto invalidate = [&] {
    cache.invalidate(name, nothing);
    return nothing();
  };
  EXPECT_THAT(message_of<std::system_error>([&] { return get(invalidate); }), is_deadlock);
  EXPECT_THAT(message_of<std::system_error>([&] { cache.invalidate(name, [&] { get(nothing); }); }),
              is_deadlock);
  EXPECT_FALSE(cache.lock(name).locked());
  EXPECT_THROW(cache.invalidate(name, nothing, with(&Options::min_hold, 1s)), std::invalid_argument)
      << "it would keep all callers waiting";
}

TEST_F(CacheInvalidation, ChangesNothingWhileAnotherCallerComputesTheValue) {
  Lock computing = cache.lock(name);
  computing.lock();
  auto invalidation =
      in_background([&] { cache.invalidate(name, [&] { EXPECT_FALSE(computing.owns_lock()); }); });
  EXPECT_TRUE(are_waiting(1));
  cache.set(computing, "old", 60s);
  computing.unlock();
  invalidation.get();
  EXPECT_EQ(cache.get(name), std::nullopt);
}

TEST_F(CacheInvalidation, WaitsForACallerThatHasTakenOverDuringTheChange) {
  Lock computing = cache.lock(name);
  const auto take_over = [&] {
    computing.reset();
    computing.lock();
  };
  auto invalidation = in_background([&] { cache.invalidate(name, take_over); });
  ASSERT_TRUE(eventually([&] {
    return computing.owns_lock() &&
           (somebody_waits() || invalidation.wait_for(0s) == std::future_status::ready);
  }));
  cache.set(computing, "old", 60s);
  computing.unlock();
  invalidation.get();
  EXPECT_EQ(cache.get(name), std::nullopt);
}

TEST_F(CacheInvalidation, IsNotUndoneByASlowReplyToAnotherThread) {
  const RedisServer server;
  Proxy proxy{server.endpoint()};
  redis_lock::Cache direct{Client{server.endpoint()}},
      slow{Client{proxy.uri("command_timeout=1m")}};
  const auto create = [] { return "new"; };
  EXPECT_EQ(slow.get_or_create("other", 60s, create), "new");  // loads the scripts
  proxy.hold(2);  // the attempt that follows the first read
  auto earlier = in_background([&] { return slow.get_or_create(name, 60s, create); });
  EXPECT_TRUE(eventually([&] { return proxy.holds(); }));
  direct.set(name, "old", 60s);
  proxy.delay_replies(500ms);
  proxy.deliver_held();
  await_sleep();
  direct.invalidate(name, [] {});
  proxy.delay_replies(0ms);
  EXPECT_EQ(slow.get_or_create(name, 60s, create), "new");
  earlier.get();
}

TEST_F(CacheInvalidation, IsNotUndoneByAThreadThatHasLostTheLock) {
  redis_lock::CacheTerms terms;
  terms.max_wait = 0ms;
  Lock invalidating = cache.lock(name);
  std::future<std::string> later;
  const auto create_new = [] { return "new"; };
  const auto create_old = [&](Lock& lock) {
    invalidating.reset();
    invalidating.lock();
    EXPECT_EQ(error_of([&] { lock.extend(); }), errc::lease_lost);
    later = in_background([&] { return cache.get_or_create(name, 60s, create_new, {}, terms); });
    await_sleep();
    return "old";
  };
  EXPECT_EQ(cache.get_or_create(name, 60s, create_old, {}, terms), "old");
  EXPECT_EQ(later.get(), "new");
}

TEST_F(CacheInvalidation, IsNotUndoneByAValueThatWasComputedWithoutTheLock) {
  namespace detail = redis_lock::detail;
  const detail::SharedValue other_caller{name};  // keeps the computed values in the process
  const auto called = detail::Clock::now() - 1s;
  const auto result_of = [&](bool is_holder, const std::string& value) {
    const auto holds_lock = [&] { return is_holder; };
    const auto compute = [&] { return value; };
    return detail::SharedValue{name}.compute_or_await(called,
                                                      detail::FunctionRef<bool()>{holds_lock}, 1s,
                                                      detail::FunctionRef<std::string()>{compute});
  };
  EXPECT_EQ(result_of(false, "old"), "old");
  EXPECT_EQ(result_of(true, "new"), "new") << "the holder stores its result in Redis";
}

}  // namespace
}  // namespace redis_lock_test
