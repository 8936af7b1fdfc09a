#include <array>
#include <stdexcept>

#include <list>

#include <redis_lock/detail/client/shared_value.hpp>
#include <redis_lock/detail/impl/value_lock.hpp>

#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

using redis_lock::Cache;
using redis_lock::CacheEntry;

class CacheOnRedis : public OnRedis {
 protected:
  Cache cache{client};
};
using CacheValues = CacheOnRedis;
using CacheCreation = CacheOnRedis;

TEST_F(CacheValues, CanBeReadUntilTheyExpire) {
  EXPECT_EQ(cache.get(name), std::nullopt);
  cache.set(name, "value", 60s);
  EXPECT_EQ(cache.get(name), "value");
  EXPECT_EQ(redis.string("GET", "cache:" + name), "value");
  EXPECT_LE(redis.integer("PTTL", "cache:" + name), 60'000);
  EXPECT_GT(redis.integer("PTTL", "cache:" + name), 30'000);
  cache.set(name, "short", 30ms);
  EXPECT_TRUE(eventually([this] { return !cache.get(name); }));
  cache.set(name, "", 60s);
  EXPECT_EQ(cache.get(name), "");
  EXPECT_THROW(cache.set(name, "value", 0ms), std::invalid_argument);
  EXPECT_THROW(cache.set(name, "value", -1ms), std::invalid_argument);
  cache.invalidate(name);
  Cache other{client, "other:"};
  other.set(name, "value", 60s);
  EXPECT_EQ(redis.string("GET", "other:" + name), "value");
  EXPECT_EQ(cache.get(name), std::nullopt);
  other.invalidate(name);
  EXPECT_EQ(other.get(name), std::nullopt);
  redis.command("RPUSH", "cache:" + name, "precious");
  EXPECT_EQ(error_of([&] { return cache.get(name); }), errc::server_error);
}

TEST_F(CacheValues, OfALostLockAreRefused) {
  Lock lock = cache.lock(name);
  lock.lock();
  cache.set(lock, "value", 60s);
  EXPECT_EQ(cache.get(name), "value");
  EXPECT_LE(redis.integer("PTTL", "cache:" + name), 60'000);
  lock.reset();
  cache.set(name, "newer", 60s);
  EXPECT_EQ(error_of([&] { cache.set(lock, "late", 60s); }), errc::lease_lost);
  EXPECT_EQ(cache.get(name), "newer");
  EXPECT_THROW(cache.set(lock, "value", 0ms), std::invalid_argument);
  Lock other{client, name};
  other.lock();
  EXPECT_THROW(cache.set(other, "value", 60s), std::invalid_argument);
}

TEST_F(CacheValues, AreErasedOnlyUnderTheirLock) {
  cache.set(name, "value", 60s);
  Lock lock = cache.lock(name);
  EXPECT_EQ(error_of([&] { return cache.erase(lock); }), errc::not_owned);
  lock.lock();
  EXPECT_TRUE(cache.erase(lock));
  EXPECT_FALSE(cache.erase(lock));
  lock.reset();
  cache.set(name, "newer", 60s);
  EXPECT_EQ(error_of([&] { return cache.erase(lock); }), errc::lease_lost);
  EXPECT_EQ(cache.get(name), "newer");
  Lock other{client, name};
  other.lock();
  EXPECT_THROW(cache.erase(other), std::invalid_argument);
}

TEST_F(CacheCreation, DoesNotOverwriteAfterATakeover) {
  Options options;
  std::vector<std::error_code> reported;
  options.on_error = [&](const Error& error) { reported.push_back(error.code()); };
  Lock other = cache.lock(name);
  const auto create = [&] {
    other.reset();  // the holder does not know of it before its next renewal
    other.lock();
    in_background([&] { cache.set(name, "newer", 60s); }).get();
    return std::string("late");
  };
  EXPECT_EQ(cache.get_or_create(name, 60s, create, options), "late");
  EXPECT_EQ(cache.get(name), "newer");
  EXPECT_TRUE(other.owns_lock());
  EXPECT_EQ(reported, std::vector<std::error_code>{errc::lease_lost}) << "told once, by unlock()";
}

TEST_F(CacheCreation, StoresNothingAfterAnUnnoticedLoss) {
  const auto create = [&] { return cache.lock(name).reset(), "late"; };
  const auto options = with(&Options::on_error, [](const Error&) {});
  EXPECT_EQ(cache.get_or_create(name, 60s, create, options), "late");
  EXPECT_EQ(cache.get(name), std::nullopt);
}

TEST_F(CacheCreation, KeepsAValueThatAnotherCallerHasSet) {
  for (const bool sets_provisional_value : {false, true}) {
    cache.invalidate(name);
    const auto create = [&] {
      if (sets_provisional_value) cache.set(name, "pending", 60s);
      in_background([&] { cache.set(name, "newer", 60s); }).get();
      return "old";
    };
    EXPECT_EQ(cache.get_or_create(name, 60s, create), "old");
    EXPECT_EQ(cache.get(name), "newer");
  }
}

TEST_F(CacheCreation, ReplacesAValueThatItHasSetItself) {
  const std::function<void(Lock&)> ways[] = {
      [&](Lock&) { Cache{client}.set(name, "pending", redis_lock::no_expiry); },
      [&](Lock& lock) { in_background([&] { cache.set(lock, "pending", 1h); }).get(); }};
  for (const auto& set_provisional_value : ways) {
    cache.invalidate(name);
    const auto create = [&](Lock& lock) {
      set_provisional_value(lock);
      cache.set(name + "-other", "unrelated", 60s);
      return "final";
    };
    EXPECT_EQ(cache.get_or_create(name, 60s, create), "final");
    EXPECT_EQ(cache.get(name), "final");
  }
}

TEST(CacheArguments, OfACreationAreRefusedBeforeAnyIo) {
  const auto complaint = [](const std::string& prefix, const std::string& key,
                            const Options& options = {}, milliseconds ttl = 60s) {
    Cache cache{Client{"unix:///nowhere?retry_for=0"}, prefix};
    return message_of([&] { return cache.get_or_create(key, ttl, [] { return ""; }, options); });
  };
  const auto is_accepted = HasSubstr("/nowhere");
  EXPECT_THAT(complaint("cache:", "a"), is_accepted);
  EXPECT_THAT(complaint("cache:", "a", {}, 0ms), HasSubstr("ttl must be positive"));
  EXPECT_THAT(complaint("cache:", "a", with(&Options::min_hold, 1ms)),
              HasSubstr("min_hold must be 0"));
  for (const auto prefix :
       {&Options::key_prefix, &Options::signal_prefix, &Options::fence_prefix}) {
    const std::string usual = "own:";
    const auto options = with(prefix, usual, with(&Options::fencing, true));
    for (const auto* value : {"", "{"})
      EXPECT_THAT(complaint("", usual + value + "a", options), HasSubstr("_prefix: ")) << usual;
    EXPECT_THAT(complaint("", "a", options), is_accepted) << "it has the key of no lock";
    EXPECT_THAT(complaint(usual, "a", options), is_accepted) << "the lock is own:own:a";
    EXPECT_THAT(complaint(usual, usual + "a", options), HasSubstr("_prefix: ")) << usual;
    EXPECT_THAT(complaint(usual, '{' + usual + "a}", options), HasSubstr("_prefix: ")) << usual;
  }
  EXPECT_THAT(complaint("cache:", "a", with(&Options::key_prefix, "")), HasSubstr("key_prefix: "));
  const auto same = with(&Options::signal_prefix, "cache:");
  EXPECT_THAT(complaint("cache:", "a", same), is_accepted);
  EXPECT_THAT(complaint("cache:", "cache:a", same), HasSubstr("signal_prefix: "))
      << "the signal of a";
}

TEST(CacheArguments, NeverReachTheKeysOfAnotherClass) {
  const Client nowhere{"unix:///nowhere?retry_for=0"};
  const auto expect_refused = [&](const std::string& prefix, const std::string& key) {
    Cache cache{nowhere, prefix};
    Lock lock{nowhere, prefix + key};
    const std::function<void()> operations[] = {
        [&] { (void)cache.get(key); },
        [&] { cache.set(key, "value", 60s); },
        [&] { cache.set(lock, "value", 60s); },
        [&] { cache.erase(lock); },
        [&] { cache.invalidate(key); },
        [&] { cache.invalidate(key, [] {}); },
        [&] { (void)cache.lock(key); },
        [&] { cache.get_or_create(key, [] { return CacheEntry{"value", 60s}; }); }};
    for (const auto& operation : operations) {
      EXPECT_THAT(message_of<std::invalid_argument>(operation), HasSubstr("a prefix of its own"))
          << prefix << " + " << key;
    }
  };
  for (const std::string other : {"lock:", "lock-fence:", "shared-lock-readers:", "semaphore:"}) {
    expect_refused("", other + "a");
    expect_refused(other, "a");
  }
  expect_refused("lock", "-signal:a");
  expect_refused("once", ":a");
  expect_refused("", "cache:a");
  for (const auto* const key : {"lock", "locker:a", "a:lock:b", ":", "{once:a}"})
    EXPECT_EQ((Cache{nowhere, ""}.lock(key).name()), key);
  EXPECT_EQ(Cache{nowhere}.lock("lock:a").name(), "cache:lock:a");
  EXPECT_THROW((void)Cache(nowhere, "").lock("own:a", with(&Options::key_prefix, "own:")),
               std::invalid_argument);
}

TEST(CacheArguments, NeverReachAMarkerThroughTheBracesOfANamespace) {
  Cache cache{Client{"redis+cluster://127.0.0.1:1?namespace=app"}, ""};
  EXPECT_THROW((void)cache.lock("{once:a}"), std::invalid_argument);
  EXPECT_EQ(cache.lock("{once:a}b").name(), "{once:a}b");
}

TEST(CacheArguments, OfARefreshAreChecked) {
  Cache cache{Client{"unix:///nowhere?retry_for=0"}};
  const auto complaint = [&](milliseconds ttl, milliseconds refresh_after) {
    redis_lock::CacheTerms terms;
    terms.refresh_after = refresh_after;
    return message_of([&] { return cache.get_or_create("a", ttl, [] { return ""; }, {}, terms); });
  };
  EXPECT_THAT(complaint(60s, 0ms), HasSubstr("refresh_after must be positive"));
  EXPECT_THAT(complaint(redis_lock::no_expiry, 1s), HasSubstr("refresh_after needs a ttl"));
  EXPECT_THAT(complaint(60s, 1s), HasSubstr("/nowhere"));
}

TEST(CacheArguments, OfARefreshBeforeExpiryAreChecked) {
  Cache cache{Client{"unix:///nowhere?retry_for=0"}};
  redis_lock::CacheTerms terms;
  const auto complaint = [&](milliseconds ttl, milliseconds refresh_before) {
    terms.refresh_before = refresh_before;
    const auto create = [] { return ""; };
    return message_of([&] { return cache.get_or_create("a", ttl, create, {}, terms); });
  };
  EXPECT_THAT(complaint(60s, -1ms), HasSubstr("refresh_before must not be negative"));
  EXPECT_THAT(complaint(60s, 60s), HasSubstr("refresh_before must be less than the ttl"));
  EXPECT_THAT(complaint(redis_lock::no_expiry, 1s), HasSubstr("refresh_before needs a ttl"));
  EXPECT_THAT(complaint(60s, 59s), HasSubstr("/nowhere"));
  terms.refresh_after = 1s;
  const auto create = [] { return CacheEntry{"", 60s}; };
  EXPECT_THAT(message_of([&] { return cache.get_or_create("a", create, {}, terms); }),
              HasSubstr("use refresh_before"));
}

TEST_F(CacheCreation, MayChooseTheLifetime) {
  const auto get = [&](milliseconds ttl) {
    return cache.get_or_create(name, [&](Lock& lock) { return CacheEntry{lock.name(), ttl}; });
  };
  EXPECT_THAT(message_of<std::invalid_argument>([&] { return get(0s); }), HasSubstr("CacheEntry"));
  EXPECT_EQ(cache.get(name), std::nullopt);
  EXPECT_EQ(get(1h), "cache:" + name);
  EXPECT_EQ(get(1s), "cache:" + name);
  EXPECT_THAT(redis.integer("PTTL", "cache:" + name), AllOf(Gt(3'000'000), Le(3'600'000)));
  cache.invalidate(name);
  get(redis_lock::no_expiry);
  EXPECT_EQ(redis.integer("PTTL", "cache:" + name), -1);
  EXPECT_EQ(cache.get(name), "cache:" + name);
}

TEST_F(CacheCreation, ReportsAValueThatIsTooLargeToStore) {
  constexpr std::size_t size = (std::size_t{512} << 20) + 1;
  std::vector<Error> reported;
  Options options;
  options.on_error = [&](const Error& error) { reported.push_back(error); };
  const auto create = [] { return std::string(size, 'x'); };
  EXPECT_EQ(cache.get_or_create(name, 60s, create, options).size(), size);
  ASSERT_EQ(reported.size(), 1U);
  EXPECT_EQ(reported[0].code(), errc::server_error);
  EXPECT_FALSE(reported[0].is_retryable());
  EXPECT_THAT(reported[0].what(), ::testing::EndsWith("is longer than the limit of 512 MiB"));
  EXPECT_EQ(cache.get(name), std::nullopt);
}

TEST_F(CacheCreation, ReceivesTheHeldLock) {
  const auto create = [&](Lock& lock) {
    EXPECT_TRUE(lock.owns_lock());
    return lock.id();
  };
  EXPECT_THAT(cache.get_or_create(name, 60s, create), Not(IsEmpty()));
}

TEST_F(CacheCreation, ThatNeedsItsOwnValueIsADeadlock) {
  const auto needs = [&](const std::string& other, auto&& create) {
    return [this, other, create] { return cache.get_or_create(other, 60s, create); };
  };
  const auto itself = needs(name, [] { return ""; });
  EXPECT_EQ(error_of(needs(name, itself)), std::errc::resource_deadlock_would_occur);
  const auto by_way_of_another = needs(name, needs("other-" + name, itself));
  EXPECT_EQ(error_of(by_way_of_another), std::errc::resource_deadlock_would_occur);
  Cache elsewhere{client, "cache:elsewhere:"};
  const auto from_elsewhere = [&] {
    return elsewhere.get_or_create(name, 60s, [] { return "value"; });
  };
  EXPECT_EQ(cache.get_or_create(name, 60s, from_elsewhere), "value");
}

/// A value that is old enough to be made again.
class CacheRefresh : public CacheOnRedis {
 protected:
  CacheRefresh() {
    terms.refresh_after = 10s;
    options.on_error = [this](const Error& error) { reported.add(error); };
    redis.command("SET", "cache:" + name, "old", "PX", 45'000);
  }
  template <class Create>
  std::string get_or_create(const Create& create) {
    return cache.get_or_create(name, 60s, create, options, terms);
  }

  redis_lock::CacheTerms terms;
  Options options;
  SyncLog<Error> reported;
};

TEST_F(CacheRefresh, IsMadeByOneCallerWhileOthersGetTheOldValue) {
  const auto create = [&] {
    EXPECT_EQ(get_or_create([] { return "a second one"; }), "old") << "in the same thread";
    auto other = in_background([&] { return get_or_create([] { return "a second one"; }); });
    EXPECT_EQ(other.get(), "old");
    return "new";
  };
  EXPECT_EQ(get_or_create(create), "new");
  EXPECT_EQ(get_or_create([] { return "too early"; }), "new");
  EXPECT_GT(redis.integer("PTTL", "cache:" + name), 50'000);
}

TEST_F(CacheRefresh, ThatThrowsAnythingElseKeepsTheOldValue) {
  EXPECT_EQ(get_or_create([]() -> std::string { throw 42; }), "old");
  ASSERT_EQ(reported.size(), 1U);
  EXPECT_EQ(reported.values()[0].code(), errc::refresh_failed);
}

TEST_F(CacheRefresh, DoesNotOverwriteAfterATakeover) {
  const auto create = [&] {
    cache.lock(name).reset();
    in_background([&] { cache.set(name, "newer", 60s); }).get();
    return "late";
  };
  EXPECT_EQ(get_or_create(create), "late");
  EXPECT_EQ(cache.get(name), "newer");
}

TEST_F(CacheRefresh, StoresNothingAfterAnUnnoticedLoss) {
  EXPECT_EQ(get_or_create([&] { return cache.lock(name).reset(), "late"; }), "late");
  EXPECT_EQ(cache.get(name), "old");
}

TEST_F(CacheRefresh, KeepsAValueThatAnotherCallerHasSet) {
  const std::vector<CacheEntry> entries{
      {"newer", 60s}, {"shorter", 30s}, {"old", 45s}, {"old", redis_lock::no_expiry}};
  for (const auto& entry : entries) {
    cache.set(name, "old", 45s);
    const auto create = [&] {
      std::this_thread::sleep_for(200ms);  // the same lifetime now gives a later expiry
      in_background([&] { cache.set(name, entry.value, entry.ttl); }).get();
      return "late";
    };
    EXPECT_EQ(get_or_create(create), "late");
    EXPECT_EQ(cache.get(name), entry.value);
  }
}

TEST_F(CacheRefresh, ReplacesAValueThatItHasSetItself) {
  const auto create = [&] {
    cache.set(name, "pending", 60s);
    return "final";
  };
  EXPECT_EQ(get_or_create(create), "final");
  EXPECT_EQ(cache.get(name), "final");
}

TEST_F(CacheRefresh, IsNotRepeatedByACallerThatGetsTheLockJustAfterIt) {
  const RedisServer server;
  Proxy proxy{server.endpoint()};
  Cache direct{Client{server.endpoint()}}, slow{Client{proxy.uri("command_timeout=1m")}};
  direct.set(name, "old", 45s);
  proxy.hold("SET");
  const auto create = [] { return "a second one"; };
  auto late = in_background([&] { return slow.get_or_create(name, 60s, create, options, terms); });
  EXPECT_TRUE(eventually([&] { return proxy.holds(); }));
  direct.set(name, "new", 1h);
  proxy.deliver_held();
  EXPECT_NE(late.get(), "a second one");
}

TEST_F(CacheRefresh, ThatFailsKeepsTheOldValue) {
  const auto fail = []() -> std::string { throw std::runtime_error("no report today"); };
  EXPECT_EQ(get_or_create(fail), "old");
  ASSERT_EQ(reported.size(), 1U);
  EXPECT_EQ(reported.values()[0].code(), errc::refresh_failed);
  EXPECT_THAT(reported.values()[0].what(), HasSubstr("no report today"));
  EXPECT_TRUE(eventually([&] { return get_or_create([] { return "new"; }) == "new"; }));
  EXPECT_FALSE(cache.lock(name).locked()) << "no pause follows a success";
}

TEST_F(CacheRefresh, GoesByTheRemainingLifetimeIfLifetimesVary) {
  terms = {};
  const auto get = [&](milliseconds refresh_before, const char* value) {
    terms.refresh_before = refresh_before;
    const auto create = [&] { return CacheEntry{value, 1h}; };
    return cache.get_or_create(name, create, options, terms);
  };
  EXPECT_EQ(get(5s, "too early"), "old");
  EXPECT_EQ(get(50s, "new"), "new");
  EXPECT_EQ(get(50s, "too early"), "new");
  redis.command("PERSIST", "cache:" + name);
  EXPECT_EQ(get(2h, "it never expires"), "new");
}

TEST_F(CacheRefresh, FollowsTheEarlierOfTwoRules) {
  terms.refresh_before = 1s;
  EXPECT_EQ(get_or_create([] { return "by its age"; }), "by its age");
  redis.command("PEXPIRE", "cache:" + name, 45'000);
  terms.refresh_after = 59s;
  terms.refresh_before = 50s;
  EXPECT_EQ(get_or_create([] { return "by what is left"; }), "by what is left");
}

TEST_F(CacheRefresh, PausesInAllProcessesWhileTheValueStaysDue) {
  terms = {};
  terms.refresh_before = 50s;
  const std::function<CacheEntry()> fails = []() -> CacheEntry { throw std::runtime_error(""); };
  const std::function<CacheEntry()> is_due_itself = [] { return CacheEntry{"brief", 45s}; };
  for (const auto& create : {fails, is_due_itself}) {
    cache.lock(name).reset();
    std::vector<steady_clock::time_point> calls;
    const auto recorded = [&] {
      calls.push_back(steady_clock::now());
      return create();
    };
    ASSERT_TRUE(eventually([&] {
      Cache{Client{test_uri()}}.get_or_create(name, recorded, options, terms);
      return calls.size() == 2;
    }));
    EXPECT_GE(calls[1] - calls[0], 1s - clock_error);
  }
}

TEST_F(CacheRefresh, PausesNoLongerThanTheValueLives) {
  const auto fail = []() -> std::string { throw std::runtime_error("no report today"); };
  redis.command("PEXPIRE", "cache:" + name, 400);
  (void)message_of([&] { return get_or_create(fail); });  // throws if the value has expired already
  EXPECT_LT(redis.integer("PTTL", "lock:cache:" + name), 900);
}

/// Callers that wait for one value.
class CacheWaiters : public CacheOnRedis {
 protected:
  using Value = std::future<std::string>;

  /// Calls get_or_create() in another thread.
  [[nodiscard]] Value ask(const Client& by) {
    return in_background([this, by] {
      return Cache{by}.get_or_create(name, 60s, [] { return std::string("own"); });
    });
  }
  /// Calls get_or_create() as another process would, and waits until that blocks at the server,
  /// after `earlier` other waiters. An endpoint with a different address does not share the queue
  /// of this process.
  [[nodiscard]] Value wait_as_another_process(long long earlier) {
    auto endpoint = proxies.emplace_back(redis_lock::Endpoint::parse(test_uri())).endpoint();
    endpoint.command_timeout = 5s;
    auto value = ask(other_clients.emplace_back(endpoint));
    EXPECT_TRUE(are_waiting(earlier + 1));
    return value;
  }
  [[nodiscard]] static bool is_there(const Value& value) {
    return value.wait_for(patience) == std::future_status::ready;
  }

  std::list<Proxy> proxies;
  std::list<Client> other_clients;
};

TEST_F(CacheWaiters, OfOneProcessShareOneWaitAndItsValue) {
  constexpr int count = 20;
  Proxy proxy{redis_lock::Endpoint::parse(test_uri())};
  const Client through_proxy{proxy.endpoint()};
  const std::string made(100'000, 'x');
  Lock maker = cache.lock(name);
  maker.lock();
  std::vector<Value> values;
  for (int i = 0; i < count; ++i) values.push_back(ask(through_proxy));
  ASSERT_TRUE(eventually([&] { return proxy.seen("GET") == count; }));
  ASSERT_TRUE(are_waiting(1));
  // The shared value is freed when the last caller leaves the queue, and a slow caller may join
  // only after that. So the test keeps the shared value alive.
  const redis_lock::detail::SharedValue shared{
      redis_lock::detail::ValueLock{through_proxy, "cache:" + name}.value_identity()};
  EXPECT_FALSE(shared.queue().gate.try_enter()) << "it is the queue of the callers";
  // After this further round trip, the server has run each GET that the proxy has seen.
  const auto sent_before = redis.info("total_net_output_bytes");
  cache.set(name, made, 60s);
  redis.command("LPUSH", "lock-signal:cache:" + name, 1);
  for (auto& value : values) EXPECT_TRUE(value.get() == made);
  EXPECT_LT(redis.info("total_net_output_bytes") - sent_before, 300'000) << "two copies at most";
}

TEST_F(CacheWaiters, DoNotShareAValueThatWasRequestedBeforeTheirCall) {
  using redis_lock::detail::Time;
  redis_lock::detail::SharedValue::Result read;
  const auto requested_at = Time::clock::now();
  read.store_if_newer("old", requested_at);
  EXPECT_NE(read.value_for(requested_at - 1ms), nullptr);
  EXPECT_EQ(read.value_for(requested_at + 1ms), nullptr) << "it may be invalidated already";
}

TEST_F(CacheWaiters, KeepTheirOwnMaxWaitInTheQueueOfTheProcess) {
  Lock maker = cache.lock(name);
  maker.lock();
  auto patient = ask(client);
  ASSERT_TRUE(are_waiting(1));
  redis_lock::CacheTerms terms;
  terms.max_wait = 50ms;
  const Stopwatch watch;
  EXPECT_EQ(cache.get_or_create(name, 60s, [] { return "hurried"; }, {}, terms), "hurried");
  EXPECT_GE(watch.elapsed(), terms.max_wait);
  maker.unlock();
  EXPECT_EQ(patient.get(), "own");
}

TEST_F(CacheWaiters, AllGetTheValueWhileTheLockIsHeld) {
  std::vector<Value> values;
  Lock maker = cache.lock(name);
  maker.lock();
  for (int i = 0; i < 12; ++i) values.push_back(wait_as_another_process(i));
  cache.set(name, "made", 60s);
  redis.command("LPUSH", "lock-signal:cache:" + name, 1);
  for (auto& value : values) {
    ASSERT_TRUE(is_there(value)) << "they queue for the lock";
    EXPECT_EQ(value.get(), "made");
  }
  EXPECT_TRUE(maker.owns_lock());
  for (const auto& other : other_clients) {
    EXPECT_EQ(other.stats().acquired, 0U);
    EXPECT_EQ(other.stats().timed_out, 0U);
  }
}

TEST_F(CacheWaiters, GetTheValueAlthoughQueuedAfterLockWaiters) {
  std::promise<void> stores;
  auto maker = in_background([&] {
    return cache.get_or_create(name, 60s, [&] {
      stores.get_future().wait();
      return "made";
    });
  });
  ASSERT_TRUE(eventually([this] { return redis.exists("lock:cache:" + name); }));
  Lock plain = cache.lock(name);  // for a refresh
  auto locked = in_background([&] { plain.lock(); });
  ASSERT_TRUE(are_waiting(1));
  auto behind = wait_as_another_process(1);
  stores.set_value();
  const Stopwatch watch;
  EXPECT_EQ(behind.get() + maker.get(), "mademade");
  EXPECT_LT(watch.elapsed(), 2s) << "it waits until it asks again";
  locked.get();
  EXPECT_TRUE(plain.owns_lock());
}

TEST_F(CacheWaiters, WakeAPlainWaiterAmongThem) {
  // A client that follows only the wire protocol waits for the lock, then looks for the value.
  Lock maker = cache.lock(name), plain = cache.lock(name);
  maker.lock();
  auto before = wait_as_another_process(0);
  auto locked = in_background([&] { plain.lock(); });
  ASSERT_TRUE(are_waiting(2));
  auto behind = wait_as_another_process(2);
  maker.guarded_set("cache:" + name, "made");
  maker.unlock();
  ASSERT_EQ(locked.wait_for(patience), std::future_status::ready);
  plain.unlock();
  ASSERT_TRUE(is_there(before) && is_there(behind));
  EXPECT_EQ(before.get() + behind.get(), "mademade");
}

/// Returns a Client of `endpoint` that gets its user and password from a function.
Client with_credentials_function(redis_lock::Endpoint endpoint) {
  endpoint.credentials = [same = redis_lock::Credentials{endpoint.username, endpoint.password}] {
    return same;
  };
  return endpoint;
}

TEST_F(CacheWaiters, WithOtherCredentialsReadTheValueThemselves) {
  Lock maker = cache.lock(name);
  maker.lock();
  const auto endpoint = redis_lock::Endpoint::parse(test_uri());
  auto first = ask(with_credentials_function(endpoint));
  auto second = ask(with_credentials_function(endpoint));
  EXPECT_TRUE(are_waiting(2));
  maker.unlock();
}

TEST(CacheTenants, ShareNoComputation) {
  const redis_lock::CacheTerms computing{redis_lock::no_expiry,
                                         redis_lock::CacheTerms::WhenAway::compute};
  const auto get = [&](const std::string& uri, const auto& create) {
    auto endpoint = redis_lock::Endpoint::parse(uri);
    endpoint.retry_for = 0ms;
    return Cache{endpoint}.get_or_create("settings", 60s, create, {}, computing);
  };
  RedisServer server{Transport::own_address}, other{Transport::own_address};
  server.kill();
  other.kill();
  const auto at = address_of(server.endpoint());
  const std::vector<std::pair<std::string, std::string>> pairs{
      {"redis://:red@" + at, "redis://:blue@" + at},
      {"redis://red:x@" + at, "redis://blue:x@" + at},
      {"redis://a:bc@" + at, "redis://ab:c@" + at},
      {"redis://" + at + "?namespace=red", "redis://" + at + "?namespace=blue"},
      {"redis://" + at + "/1", "redis://" + at + "/2"},
      {"redis://" + at, other.uri()},
      {"redis://" + at, "redis+cluster://" + at},
      {"redis+sentinel://" + at + "/red", "redis+sentinel://" + at + "/blue"},
      {"redis://" + at, "rediss://" + at},
      {"rediss://" + at + "?server_name=red", "rediss://" + at + "?server_name=blue"},
      {"rediss://" + at + "?cert_file=a&key_file=k", "rediss://" + at + "?cert_file=b&key_file=k"},
      {"redis+sentinel://" + at + "/m", "redis+sentinel://" + at + "/m?sentinel_password=blue"}};
  for (const auto& uris : pairs) {
    const auto get_blue = [&] { return get(uris.second, [] { return "blue"; }); };
    std::future<std::string> blue;
    const auto create_red = [&] {
      EXPECT_EQ(get_blue(), "blue") << "it is no recursion";
      blue = in_background(get_blue);
      EXPECT_EQ(blue.wait_for(patience), std::future_status::ready) << uris.second;
      return "red";
    };
    EXPECT_EQ(get(uris.first, create_red), "red");
    EXPECT_EQ(blue.get(), "blue");
  }
}

TEST(CacheTenants, NestedCallIsADeadlockOnlyInTheSameKeyspace) {
  const RedisServer red, blue;
  Proxy proxy{red.endpoint()};
  const auto get = [&](const auto& create) {
    Cache cache{with_credentials_function(proxy.endpoint())};
    return cache.get_or_create("settings", 60s, create, {}, {patience});
  };
  const auto inner = [&] { return get([] { return "blue"; }); };
  EXPECT_EQ(error_of([&] { return get(inner); }), std::errc::resource_deadlock_would_occur);
  const auto after_locking_again = [&](Lock& lock) {
    lock.unlock();
    lock.lock();
    return inner();
  };
  EXPECT_EQ(error_of([&] { return get(after_locking_again); }),
            std::errc::resource_deadlock_would_occur);
  const auto in_another_keyspace = [&] {
    proxy.lead_to(blue.endpoint());
    return inner();
  };
  EXPECT_EQ(get(in_another_keyspace), "blue");
}

/// A server of the test's own, that runs out of memory, or ends.
class CacheInTrouble : public ::testing::Test {
 protected:
  CacheInTrouble() {
    options.on_error = [this](const Error& error) {
      const std::lock_guard guard{mutex};
      ++reported;
      complaints += error.what();
    };
  }
  /// Gets the value, or has it made. `before` comes first.
  std::string get_or_create(
      const std::function<void()>& before = [] {}, const redis_lock::CacheTerms& terms = {}) {
    const auto create = [&] {
      before();
      ++created;
      return std::string("fresh");
    };
    return cache.get_or_create("key", 60s, create, options, terms);
  }

  const std::string key = "lock:cache:key";
  RedisServer server;
  Redis redis{server.endpoint()};
  Cache cache{Client{server.uri("retry_for=100")}};
  Options options = leased_for(5s);
  const redis_lock::CacheTerms computing{redis_lock::no_expiry,
                                         redis_lock::CacheTerms::WhenAway::compute};
  int reported = 0, created = 0;
  std::mutex mutex;  // guards told and complaints while there are threads
  std::string complaints;
};

TEST_F(CacheInTrouble, WithoutMemoryStillReturnsTheValue) {
  EXPECT_EQ(get_or_create([this] { redis.command("CONFIG", "SET", "maxmemory", "1"); }), "fresh");
  EXPECT_EQ(reported, 1);
  EXPECT_THAT(complaints, HasSubstr("set of \"cache:key\": "));
  EXPECT_THAT(complaints, HasSubstr("OOM command not allowed"));
  EXPECT_EQ(cache.get("key"), std::nullopt);
  EXPECT_FALSE(redis.exists(key)) << "the lock is freed";
}

TEST_F(CacheInTrouble, PausesAfterARefreshThatIsNotStored) {
  redis.command("SET", "cache:key", "old", "PX", 45'000);
  redis_lock::CacheTerms terms;
  terms.refresh_before = 50s;
  const Stopwatch watch;
  EXPECT_EQ(get_or_create([this] { redis.command("CONFIG", "SET", "maxmemory", "1"); }, terms),
            "fresh");
  redis.command("CONFIG", "SET", "maxmemory", "0");
  EXPECT_TRUE(eventually([&] { return get_or_create([] {}, terms) == "fresh"; }));
  EXPECT_GE(watch.elapsed(), 1s - clock_error);
}

TEST_F(CacheInTrouble, ReturnsTheOldValueWithoutRetriesWhileWritesAreRefused) {
  redis.command("SET", "cache:key", "old", "PX", 600'000);
  redis.say("CONFIG SET min-replicas-to-write 1");
  redis_lock::CacheTerms terms;
  terms.refresh_before = 1h;
  Cache patient{Client{server.uri("retry_for=20s")}};
  const Stopwatch watch;
  EXPECT_EQ(patient.get_or_create("key", 2h, [] { return "fresh"; }, options, terms), "old");
  EXPECT_LT(watch.elapsed(), 10s);
  EXPECT_EQ(reported, 1);
  EXPECT_THAT(complaints, HasSubstr("NOREPLICAS"));
}

TEST_F(CacheInTrouble, RefreshesThroughANearbyProxyOfADistantServer) {
  redis.command("SET", "cache:key", "old", "PX", 600'000);
  Proxy proxy{server.endpoint()};
  Cache distant{Client{proxy.endpoint()}};
  ASSERT_EQ(distant.get("key"), "old");  // connects while the replies are still quick
  proxy.delay_replies(600ms);            // more than the shortest timeout of a timed call
  redis_lock::CacheTerms terms;
  terms.refresh_before = 1h;
  const auto create = [&] {
    proxy.delay_replies(0ms);
    return "fresh";
  };
  EXPECT_EQ(distant.get_or_create("key", 2h, create, options, terms), "fresh");
  EXPECT_EQ(complaints, "");
}

TEST_F(CacheInTrouble, CountsAFailedOperation) {
  const Client client{server.uri("retry_for=0")};
  options.on_wait_ended = [this](const redis_lock::EndedWait& wait) {
    EXPECT_EQ(wait.error, errc::connection_failed);
    ++reported;
  };
  server.kill();
  const auto value = [] { return ""; };
  const auto job = [] {};
  EXPECT_THROW(Cache{client}.get_or_create("key", 60s, value, options), Error);
  EXPECT_THROW(redis_lock::call_once(client, "key", 60s, job, options), Error);
  EXPECT_EQ(client.stats().failed, 2U);
  EXPECT_EQ(reported, 2);
}

TEST_F(CacheInTrouble, PassesOnWhatCreateThrows) {
  for (const auto& terms : {redis_lock::CacheTerms{}, computing}) {
    EXPECT_THROW(get_or_create([] { throw std::runtime_error("no value"); }, terms),
                 std::runtime_error);
    EXPECT_THROW(get_or_create([] { throw Error(errc::server_error, "of its own"); }, terms),
                 Error);
    EXPECT_FALSE(redis.exists(key));
  }
  EXPECT_EQ(reported, 0);
}

TEST_F(CacheInTrouble, WithoutRedisFailsUnlessConfiguredToCompute) {
  server.kill();
  EXPECT_EQ(error_of([&] { get_or_create(); }), errc::connection_failed);
  EXPECT_EQ(created + reported, 0);
  EXPECT_EQ(get_or_create([] {}, computing), "fresh");
  EXPECT_EQ(reported, 1);
  EXPECT_THAT(complaints, HasSubstr("get of \"cache:key\""));
}

TEST_F(CacheInTrouble, AfterMaxWaitComputesWithoutStoring) {
  redis.command("SET", key, "somebody that makes the value", "PX", "60000");
  redis_lock::CacheTerms impatient;
  impatient.max_wait = 150ms;
  const Stopwatch watch;
  EXPECT_EQ(get_or_create([] {}, impatient), "fresh");
  EXPECT_GE(watch.elapsed(), 150ms);
  EXPECT_EQ(cache.get("key"), std::nullopt);
  EXPECT_TRUE(redis.exists(key));
  EXPECT_EQ(reported, 0);
}

TEST_F(CacheInTrouble, KeepsToMaxWaitBesideAThreadThatHasNoLimit) {
  std::promise<void> has_begun, may_end;
  auto unlimited = in_background([&] {
    return cache.get_or_create("key", 60s, [&] {
      has_begun.set_value();
      may_end.get_future().wait_for(patience);
      return "slow";
    });
  });
  has_begun.get_future().wait();
  for (const auto max_wait : {100ms, 0ms}) {
    const Stopwatch watch;
    EXPECT_EQ(get_or_create([] {}, {max_wait}), "fresh");
    EXPECT_GE(watch.elapsed(), max_wait);
  }
  may_end.set_value();
  EXPECT_EQ(unlimited.get(), "slow");
}

TEST(CacheComputation, IsNotPostponedByLaterCallersWithAShorterMaxWait) {
  using redis_lock::detail::FunctionRef;
  using redis_lock::detail::SharedValue;
  const auto run = [](SharedValue& caller, milliseconds max_wait, const auto& compute) {
    const auto holds_lock = [] { return false; };
    return caller.compute_or_await(redis_lock::detail::Time::clock::now(),
                                   FunctionRef<bool()>{holds_lock}, max_wait,
                                   FunctionRef<std::string()>{compute});
  };
  for (const auto& waits :
       {std::pair<milliseconds, milliseconds>{1h, 1ms}, {1h, 0ms}, {redis_lock::no_expiry, 1ms}}) {
    SharedValue earlier{"overtaken"};
    std::future<std::string> own;
    SharedValue later{"overtaken"};
    (void)run(later, waits.second, [&] {
      own = in_background(
          [&] { return run(earlier, waits.first, [] { return std::string{"own"}; }); });
      EXPECT_EQ(own.wait_for(soon), std::future_status::ready);
      return std::string{"late"};
    });
  }
}

TEST_F(CacheInTrouble, LetsOneCallerOfAProcessCompute) {
  redis_lock::CacheTerms terms{1500ms, redis_lock::CacheTerms::WhenAway::compute};
  for (const bool is_away : {false, true}) {
    if (is_away) server.kill();
    std::atomic<int> made{0};
    in_threads(20, [&](int) {
      const auto create = [&] {
        std::this_thread::sleep_for(is_away ? 500ms : 2000ms);
        return std::to_string(++made);
      };
      Cache own{Client{server.uri("retry_for=100")}};
      EXPECT_NE(own.get_or_create("slow", 60s, create, options, terms), "");
    });
    EXPECT_LE(made, is_away ? 3 : 2) << (is_away ? "without Redis" : "after max_wait");
  }
}

TEST_F(CacheInTrouble, LetsOneCallerAtATimeComputeWithoutAPause) {
  redis_lock::CacheTerms at_once = computing;
  at_once.max_wait = 0ms;
  for (const bool is_away : {false, true}) {
    if (is_away) server.kill();
    std::atomic<int> made{0};
    in_threads(20, [&](int) {
      const auto create = [&] {
        std::this_thread::sleep_for(2000ms);
        return std::to_string(++made);
      };
      const auto& terms = is_away ? computing : at_once;
      EXPECT_NE(cache.get_or_create("slow", 60s, create, options, terms), "");
    });
    EXPECT_LE(made, 2) << (is_away ? "without Redis" : "without max_wait");
  }
}

/// The source changes between two requests of one process, while another process keeps the lock.
TEST_F(CacheInTrouble, DoesNotShareAComputationThatBeganEarlier) {
  redis.command("SET", key, "somebody that makes the value", "PX", "60000");
  redis_lock::CacheTerms terms;
  terms.max_wait = 200ms;
  std::atomic<int> source{1}, calls{0};
  std::promise<void> first_may_end, others_may_end;
  const std::array ends{first_may_end.get_future().share(), others_may_end.get_future().share()};
  const auto create = [&] {
    const int read = source;
    ends[++calls == 1 ? 0 : 1].wait();
    return std::to_string(read);
  };
  const auto request = [&] {
    return in_background([&] { return cache.get_or_create("key", 60s, create, options, terms); });
  };
  auto before = request();
  ASSERT_TRUE(eventually([&] { return calls == 1; }));
  source = 2;
  auto after = request(), beside = request();
  ASSERT_TRUE(eventually([&] { return calls >= 2; }));
  first_may_end.set_value();
  EXPECT_EQ(before.get(), "1");
  others_may_end.set_value();
  EXPECT_EQ(after.get() + beside.get(), "22");
}

TEST_F(CacheInTrouble, ReportsADeadlockIfCreateAsksForItsOwnKeyWhileRedisIsDown) {
  server.kill();
  const auto itself = [&] { get_or_create([] {}, computing); };
  EXPECT_EQ(error_of([&] { get_or_create(itself, computing); }),
            std::errc::resource_deadlock_would_occur);
}

TEST_F(CacheInTrouble, WithoutRedisRetriesForMaxWaitAtMost) {
  server.kill();
  cache = Cache{Client{server.uri("retry_for=600000")}};
  for (const auto limit : {0ms, 150ms}) {
    const Stopwatch watch;
    EXPECT_EQ(get_or_create([] {}, {limit, redis_lock::CacheTerms::WhenAway::compute}), "fresh");
    EXPECT_LT(watch.elapsed(), patience);
  }
}

}  // namespace
}  // namespace redis_lock_test
