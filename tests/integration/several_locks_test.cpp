// Several locks at once: std::scoped_lock and MultiLock.

#include <shared_mutex>
#include <stdexcept>

#include <redis_lock/testing.hpp>

#include "support/integration.hpp"
#include "support/quorum.hpp"

namespace redis_lock_test {
namespace {

using redis_lock::FakeLock;
using redis_lock::MultiLock;

/// Options with which a caller that holds the lock waits only 300 ms for the next one, instead of 5
/// to 10 s.
Options impatient() { return with(&Options::max_hold, 3s); }

/// Three names in ascending order.
class SeveralLocks : public OnRedis {
 protected:
  [[nodiscard]] bool is_held(const std::string& one) { return redis.exists("lock:" + one); }
  [[nodiscard]] bool is_any_held() { return is_held(a) || is_held(b) || is_held(c); }

  const std::string a = name + "a", b = name + "b", c = name + "c";
};

/// Expects that std::scoped_lock acquires `first` and then waits for `second` without releasing
/// `first`, although they are given in the other order. std::lock would wait while it holds
/// nothing.
template <class First, class Second>
void expect_locked_in_order(First& first, Second& second, Second& rival_of_second) {
  rival_of_second.lock();
  auto both = in_background([&] {
    const std::scoped_lock guard{second, first};
    return first.owns_lock() && second.owns_lock();
  });
  EXPECT_TRUE(eventually([&] { return first.owns_lock(); }));
  rival_of_second.unlock();
  EXPECT_TRUE(both.get());
  EXPECT_FALSE(first.owns_lock() || second.owns_lock());
}

TEST_F(SeveralLocks, OfEachClassAreAcquiredInTheOrderOfTheirNames) {
  const auto expect_for = [&](const auto& make) {
    auto first = make(a), second = make(b), rival = make(b);
    expect_locked_in_order(first, second, rival);
  };
  const QuorumServers servers{3};
  const auto nodes = servers.clients("command_timeout=5s");
  expect_for([&](const std::string& one) { return Lock{client, one}; });
  expect_for([&](const std::string& one) { return FakeLock{client, one}; });
  expect_for([&](const std::string& one) { return SharedLock{client, one}; });
  expect_for([&](const std::string& one) { return Semaphore{client, one, 1}; });
  expect_for([&](const std::string& one) { return QuorumLock{nodes, one}; });
}

TEST_F(SeveralLocks, OfOneNameAreOrderedByClassAndKeyPrefix) {
  Lock lock{client, a};
  Semaphore permit{client, a, 1}, rival_permit{client, a, 1};
  expect_locked_in_order(lock, permit, rival_permit);
  redis_lock::ReadLock reader{client, a};
  expect_locked_in_order(reader, permit, rival_permit);

  const auto later_prefix = with(&Options::key_prefix, "lock:z");
  FakeLock first{client, a}, second{client, a, later_prefix}, rival{client, a, later_prefix};
  expect_locked_in_order(first, second, rival);
}

TEST_F(SeveralLocks, OfOneNameAreOrderedByNamespace) {
  const Client staging{"redis://127.0.0.1:1?namespace=staging"};  // never connects
  FakeLock first{client, a}, second{staging, a}, rival{staging, a};
  expect_locked_in_order(first, second, rival);
}

TEST_F(SeveralLocks, WaitForAPermitOfTheSameNameInAnotherNamespace) {
  const RedisServer server{any_transport, {"--requirepass", "secret"}, "secret"};  // for all keys
  const Client plain{server.uri("command_timeout=5s")};
  const Client staging{server.uri("command_timeout=5s&namespace=staging")};
  Semaphore first{plain, a, 1}, second{staging, a, 1}, rival{staging, a, 1};
  rival.lock();
  auto both = in_background([&] { const std::scoped_lock guard{first, second}; });
  Redis redis_of_server{server.without_tls()};
  EXPECT_TRUE(eventually([&] { return redis_of_server.info("blocked_clients") == 1; }));
  EXPECT_TRUE(first.owns_lock());
  rival.unlock();
  both.get();
}

TEST_F(SeveralLocks, MayBeAdoptedOrMixedWithOtherMutexes) {
  Lock first{client, a}, second{client, b};
  std::mutex mutex;
  static_assert(!std::is_copy_constructible_v<std::scoped_lock<Lock, Lock>>);
  static_assert(!std::is_move_assignable_v<std::scoped_lock<Lock, std::mutex>>);
  {
    const std::scoped_lock all{first, mutex, second};
    EXPECT_TRUE(is_held(a) && is_held(b));
    EXPECT_FALSE(in_background([&] { return mutex.try_lock(); }).get());
  }
  std::lock(first, mutex);
  {
    const std::scoped_lock adopted{std::adopt_lock, first, mutex};
  }
  std::lock(first, second);
  {
    const std::scoped_lock adopted{std::adopt_lock, second, first};
  }
  EXPECT_FALSE(is_any_held());
  EXPECT_TRUE(std::unique_lock(mutex, std::try_to_lock));
}

TEST_F(SeveralLocks, DoNotDeadlockWithCodeThatKeepsAnotherOrder) {
  // With two such threads, one always holds `b` and needs `a`.
  std::atomic<bool> is_done{false};
  std::atomic<int> turns{0};
  in_threads(3, [&](int i) {
    FakeLock first{client, a, i == 0 ? impatient() : Options{}}, second{client, b};
    if (i == 0) {
      EXPECT_TRUE(eventually([&] { return turns > 4; }));
      const std::scoped_lock both{first, second};
      is_done = true;
    }
    for (; !is_done; ++turns) {
      const std::lock_guard outer{second};
      std::this_thread::sleep_for(2ms);
      const std::lock_guard inner{first};
    }
  });
  EXPECT_TRUE(is_done);
}

TEST_F(SeveralLocks, OnlyTryAnEarlierLockAfterTheirFirstRestart) {
  SyncLog<std::chrono::nanoseconds> missed_first;
  auto options = impatient();
  options.on_wait_ended = [&](const auto& wait) { missed_first.add(wait.duration); };
  Lock first{client, a, options}, second{client, b};
  Lock rival_of_first{test_uri(), a}, rival_of_second{test_uri(), b};
  rival_of_second.lock();
  auto both = in_background([&] { const std::scoped_lock guard{first, second}; });
  EXPECT_TRUE(eventually([&] { return client.stats().released == 1; }));
  rival_of_first.lock();
  rival_of_second.unlock();
  EXPECT_TRUE(eventually([&] { return client.stats().released == 2; }));
  rival_of_first.unlock();
  both.get();
  EXPECT_THAT(missed_first.values(), AllOf(::testing::Not(IsEmpty()), ::testing::Each(Le(4s))));
}

TEST(WaitLimitAgainstOrder, IsZeroAfterOneRestartAndThenGrows) {
  using redis_lock::detail::first_wait_limit;
  using redis_lock::detail::wait_limit_against_order;
  EXPECT_EQ(wait_limit_against_order(first_wait_limit), 0ms);
  EXPECT_EQ(wait_limit_against_order(2 * first_wait_limit), 0ms);
  EXPECT_THAT(wait_limit_against_order(4 * first_wait_limit), AllOf(::testing::Gt(0ms), Le(1s)));
  EXPECT_GT(wait_limit_against_order(1h), 1min);
}

TEST_F(SeveralLocks, MayBeTwoPermitsOfOneSemaphore) {
  in_threads(6, [&](int) {
    Semaphore one{client, a, 2}, other{client, a, 2};
    for (int turn = 0; turn < 5; ++turn) {
      const std::scoped_lock both{one, other};
      EXPECT_EQ(one.available(), 0U);
      std::this_thread::sleep_for(2ms);
    }
  });
}

TEST_F(SeveralLocks, DoNotKeepOnePermitWhileTheyWaitForAnother) {
  Semaphore one{client, a, 2}, other{client, a, 2}, rival{client, a, 2};
  rival.lock();
  const Stopwatch watch;
  auto both = in_background([&] { const std::scoped_lock guard{one, other}; });
  EXPECT_TRUE(eventually([&] { return client.stats().released > 0; }));
  EXPECT_LT(client.stats().longest_hold, 500ms) << "the usual wait limit is longer";
  EXPECT_TRUE(eventually([&] { return client.stats().released >= 9; }));
  EXPECT_GE(watch.elapsed(), 560ms) << "without growing pauses, such callers keep colliding";
  const auto stats = client.stats();
  EXPECT_LT(stats.total_hold, static_cast<int>(stats.released) * 500ms) << "also in later rounds";
  rival.unlock();
  both.get();
}

TEST_F(SeveralLocks, AreAllReleasedAfterAnError) {
  FakeLock first{client, a}, second{client, b}, third{client, c};
  third.fail_next(errc::server_error);
  EXPECT_EQ(error_of([&] { const std::scoped_lock all{third, second, first}; }),
            errc::server_error);
  EXPECT_FALSE(first.locked() || second.locked() || third.locked());
}

TEST_F(SeveralLocks, ReportAThreadThatWouldWaitForItself) {
  FakeLock first{client, a}, second{client, b};
  const auto error_with = [](FakeLock& one, FakeLock& other) {
    return error_of([&] { const std::scoped_lock both{one, other}; });
  };
  EXPECT_EQ(error_with(first, first), std::errc::resource_deadlock_would_occur);
  second.lock();
  EXPECT_EQ(error_with(first, second), std::errc::resource_deadlock_would_occur);
  EXPECT_EQ(client.stats().acquired, 1U) << "it is reported before any wait";
  EXPECT_TRUE(second.owns_lock());

  second.lose();
  EXPECT_EQ(error_with(first, second), std::errc::resource_deadlock_would_occur);
  second.unlock();
  EXPECT_EQ(error_with(first, second), std::error_code{});
}

TEST_F(SeveralLocks, ReportAReaderThatWouldWaitToWrite) {
  SharedLock first{client, a}, second{client, b};
  const std::shared_lock reading{second};
  EXPECT_EQ(error_of([&] { const std::scoped_lock both{first, second}; }),
            std::errc::resource_deadlock_would_occur);
  EXPECT_EQ(client.stats().acquired, 1U) << "it is reported before any wait";
}

TEST_F(SeveralLocks, RetryAnOutageForLongerThanTheyWaitForAHolder) {
  const RedisServer server;
  Proxy proxy{server.endpoint()};
  proxy.refuse_connections();
  Lock first{client, a, impatient()}, second{proxy.uri("retry_for=1m&command_timeout=5s"), b};
  auto both = in_background([&] { const std::scoped_lock guard{first, second}; });
  EXPECT_EQ(both.wait_for(600ms), std::future_status::timeout);
  proxy.refuse_connections(false);
  EXPECT_NO_THROW(both.get());
}

TEST_F(SeveralLocks, OverABorrowedConnectionKeepTheFirstLockAndExtendItsLease) {
  const auto context = connect_hiredis(redis_lock::Endpoint::parse(test_uri()));
  Lock first{context.get(), a, leased_for(15s)}, second{context.get(), b, 30s}, rival{client, b};
  rival.lock();
  auto both = in_background([&] {
    const std::scoped_lock guard{first, second};
    return std::pair{first.id(), first.expires_at()};
  });
  EXPECT_TRUE(eventually([&] { return first.owns_lock(); }));
  const auto first_id = first.id();
  std::this_thread::sleep_for(2s);  // more than a tenth of the lease
  const auto released_at = steady_clock::now();
  rival.unlock();
  const auto [id, expires_at] = both.get();
  EXPECT_EQ(id, first_id) << "the caller has started again";
  EXPECT_GE(expires_at, released_at + 14s);
}

TEST_F(SeveralLocks, DoNotSpendALeaseOnWaiting) {
  FakeLock first{client, a, leased_for(6s)}, second{client, b}, rival{client, b};
  rival.lock();
  auto both = in_background([&] { const std::scoped_lock guard{first, second}; });
  EXPECT_TRUE(eventually([&] { return client.stats().released == 1; }));
  EXPECT_LT(client.stats().longest_hold, 3s) << "the usual wait limit is longer";
  rival.unlock();
  both.get();
}

TEST_F(SeveralLocks, AreAcquiredAgainAfterOneLossButNotAfterTwo) {
  for (const int losses : {1, 2}) {
    FakeLock first{client, a};
    int left = losses;
    const auto lose_first = [&](const Event& event) {
      if (event.kind == Event::Kind::acquired && left-- > 0) first.lose();
    };
    Options options;
    options.on_event = lose_first;
    // Without a thread of its own, the lock reports each event before its call returns.
    options.auto_renewal = false;
    FakeLock second{nullptr, b, options};
    const auto error = error_of([&] {
      const std::scoped_lock both{first, second};
      EXPECT_TRUE(first.owns_lock());
    });
    EXPECT_EQ(error, losses == 1 ? std::error_code{} : errc::lease_lost);
    EXPECT_FALSE(first.locked() || second.locked());
  }
}

TEST_F(SeveralLocks, AreAllHeldAlthoughTheLastIsLostWhileAnotherIsExtended) {
  // Without threads of their own, the locks report each event before their calls return.
  auto stalling = leased_for(30s), losing = leased_for(5s);
  int extensions = 0;
  stalling.on_event = [&](const Event&) {
    if (extensions == 0)
      std::this_thread::sleep_for(600ms);  // more than a tenth of the first lease
  };
  FakeLock last{nullptr, b, stalling};
  losing.on_event = [&](const Event& event) {
    if (event.kind == Event::Kind::renewed && extensions++ == 0) last.lose();
  };
  FakeLock first{nullptr, a, losing};
  const std::scoped_lock both{first, last};
  EXPECT_GT(extensions, 0);
  EXPECT_TRUE(first.owns_lock() && last.owns_lock());
}

using AMultiLock = SeveralLocks;

TEST_F(AMultiLock, ExtendsFixedLeasesOnlyIfItWasDelayed) {
  const RedisServer server;
  Proxy proxy{server.endpoint()};
  proxy.delay_replies(150ms);
  std::vector<std::string> names;
  for (int i = 10; i < 22; ++i) names.push_back(std::to_string(i));
  const Client distant{proxy.uri("command_timeout=5s")};
  MultiLock locks{distant, names, leased_for(10s)};  // the round trips take more than a tenth
  ASSERT_TRUE(locks.try_lock());
  EXPECT_EQ(distant.stats().renewed, 0U);
  locks.unlock();

  Lock rival{server.endpoint(), names.back()};
  rival.lock();
  auto all = in_background([&] { locks.lock(); });
  EXPECT_TRUE(eventually([&] { return proxy.seen("BLPOP") > 0; }));
  rival.unlock();
  all.get();
  EXPECT_EQ(distant.stats().renewed, names.size() - 1);

  Lock nearby{server.endpoint(), "0", leased_for(10s)};
  Lock one{distant, "1"}, two{distant, "2"}, three{distant, "3"};
  EXPECT_FALSE(nearby.locked());  // connects
  proxy.delay_replies(400ms);
  const auto began_at = steady_clock::now();
  const std::scoped_lock guard{nearby, one, two, three};
  EXPECT_GT(nearby.expires_at(), began_at + 11s) << "its own round trip is short";
  proxy.delay_replies(0ms);
}

TEST_F(AMultiLock, SortsItsNamesAndDropsDuplicates) {
  MultiLock locks{client, {c, a, b, a}};
  std::vector<std::string> names;
  for (const auto& each : std::as_const(locks)) names.push_back(each.name());
  EXPECT_THAT(names, ElementsAre(a, b, c));
  EXPECT_EQ(locks.size(), 3U);
  EXPECT_EQ(&locks.at(a), locks.begin());
  EXPECT_EQ(&std::as_const(locks).at(c) + 1, locks.end());
  for (const auto& unknown : {name, a + "x", c + "x"})
    EXPECT_THAT(message_of<std::out_of_range>([&] { (void)locks.at(unknown); }),
                HasSubstr("no such name"));
}

TEST_F(AMultiLock, RefusesWrongArguments) {
  const auto refusal = [&](const std::vector<std::string>& names, const Options& options) {
    return message_of<std::invalid_argument>([&] { MultiLock{client, names, options}; });
  };
  EXPECT_THAT(refusal({}, {}), HasSubstr("names must not be empty"));
  EXPECT_THAT(refusal({a, ""}, {}), HasSubstr("name must not be empty"));
  EXPECT_THAT(refusal({a, b}, with(&Options::min_hold, 1s)), HasSubstr("min_hold"));
  EXPECT_THAT(refusal({"a", "semaphore:b"},
                      with(&Options::key_prefix, "", with(&Options::signal_prefix, "s:"))),
              HasSubstr("key_prefix"))
      << "after the first Lock was made";
}

TEST_F(AMultiLock, HoldsAllItsLocksUntilItIsUnlockedOrDestroyed) {
  {
    MultiLock locks{client, {a, b}, with(&Options::fencing, true)};
    EXPECT_EQ(error_of([&] { locks.throw_if_lost(); }), errc::not_owned);
    redis.command("SET", "lock-fence:" + b, counter_ahead_of_the_clock);
    for (const auto token : {counter_ahead_of_the_clock + 1, counter_ahead_of_the_clock + 2}) {
      const std::lock_guard guard{locks};
      EXPECT_TRUE(locks.owns_lock() && is_held(a) && is_held(b));
      EXPECT_EQ(locks.at(b).fencing_token(), token);
      EXPECT_EQ(locks.at(a).guarded_eval("return 7").integer, 7);
      EXPECT_EQ(error_of([&] { locks.lock(); }), std::errc::resource_deadlock_would_occur);
      EXPECT_FALSE(locks.try_lock());
      EXPECT_NO_THROW(locks.throw_if_lost());
    }
    EXPECT_FALSE(locks.owns_lock() || is_any_held());
    EXPECT_TRUE(locks.try_lock_for(0s));
  }
  EXPECT_FALSE(is_any_held());
}

TEST_F(AMultiLock, HasOneDeadlineAndHoldsNothingAfterIt) {
  MultiLock locks{client, {a, b, c}};
  Lock first{client, a}, last{client, c};
  last.lock();
  EXPECT_FALSE(locks.try_lock());
  EXPECT_FALSE(locks.try_lock_until(std::chrono::system_clock::now() + 20ms));
  EXPECT_FALSE(is_held(a) || is_held(b));

  first.lock();
  const Stopwatch watch;
  auto attempt = in_background([&] { return locks.try_lock_for(1500ms); });
  std::this_thread::sleep_for(1200ms);
  first.unlock();
  EXPECT_FALSE(attempt.get());
  EXPECT_THAT(watch.elapsed(), AllOf(::testing::Ge(1500ms), Le(2600ms)));
  EXPECT_FALSE(is_held(a) || is_held(b));
}

TEST_F(AMultiLock, HoldsAllItsLocksAfterARestartAtAnyOfThem) {
  for (const auto& busy : {b, c}) {
    Lock rival{test_uri(), busy};
    rival.lock();
    const Client own{test_uri()};
    MultiLock locks{own, {a, b, c}, impatient()};
    auto all = in_background([&] { return locks.try_lock_for(soon); });
    EXPECT_TRUE(eventually([&] { return own.stats().released > 0; }));
    rival.unlock();
    EXPECT_TRUE(all.get());
    EXPECT_TRUE(is_held(a) && is_held(b) && is_held(c));
  }
}

TEST_F(AMultiLock, ReportsTheLossOfAnyLock) {
  MultiLock locks{client, {a, b, c}};
  for (auto& lost : locks) {
    ASSERT_TRUE(locks.try_lock());
    redis.command("DEL", "lock:" + lost.name());
    EXPECT_EQ(error_of([&] { lost.extend(); }), errc::lease_lost);
    EXPECT_FALSE(locks.owns_lock());
    EXPECT_EQ(error_of([&] { locks.throw_if_lost(); }), errc::lease_lost);
    locks.unlock();
    EXPECT_FALSE(is_any_held());
  }
}

TEST_F(AMultiLock, KeepsAllItsLocksUsableWhileItsDestructorWaitsForACallback) {
  std::unique_ptr<MultiLock> owner;
  MultiLock* locks = nullptr;
  std::atomic<bool> is_in_callback{false};
  std::string names;
  auto options = renewed_for(renewable_lease);
  options.on_lost = [&](std::error_code) {
    is_in_callback = true;
    Redis own{test_uri()};
    EXPECT_TRUE(eventually([&] { return !own.exists("lock:" + b); })) << "the destructor runs";
    for (const auto& each : *locks) names += each.name();
  };
  owner = std::make_unique<MultiLock>(client, std::vector{a, b, c}, options);
  locks = owner.get();
  locks->lock();
  redis.command("DEL", "lock:" + a);
  EXPECT_TRUE(eventually([&] { return is_in_callback.load(); }));
  owner.reset();
  EXPECT_EQ(names, a + b + c);
}

TEST_F(AMultiLock, CancelsTheWaitOfACallbackWhenItIsDestroyed) {
  std::atomic<bool> is_in_callback{false};
  std::error_code error;
  {
    MultiLock* self = nullptr;
    auto options = renewed_for(renewable_lease);
    options.on_lost = [&](std::error_code) {
      is_in_callback = true;
      error = error_of([&] { self->lock(); });  // waits for `a`, which the test's thread holds
    };
    MultiLock locks{client, {a, b}, options};
    self = &locks;
    locks.lock();
    redis.command("DEL", "lock:" + b);
    EXPECT_TRUE(eventually([&] { return is_in_callback.load(); }));
  }
  EXPECT_EQ(error, std::errc::operation_canceled);
}

TEST_F(AMultiLock, ReportsTheLossOfManyLocksOnFewThreads) {
  constexpr std::size_t count = 60;
  std::vector<std::string> names;
  while (names.size() < count) names.push_back(name + std::to_string(names.size()));
  std::promise<void> all_are_lost;
  SyncLog<std::thread::id> threads;
  auto options = renewed_for(renewable_lease);
  options.on_lost = [&, lost = all_are_lost.get_future().share()](std::error_code) {
    threads.add(std::this_thread::get_id());
    lost.wait();
  };
  MultiLock locks{client, names, options};
  locks.lock();
  for (const auto& each : names) redis.command("DEL", "lock:" + each);
  EXPECT_TRUE(eventually([&] { return client.stats().lost == count; }));
  EXPECT_FALSE(eventually([&] { return threads.size() > 16; }, 100ms));
  all_are_lost.set_value();
  EXPECT_TRUE(eventually([&] { return threads.size() == count; }));
}

TEST_F(AMultiLock, ExcludesListsThatOverlap) {
  const std::vector<std::vector<std::string>> lists{{a, b}, {c, b}, {c, a}};
  MultiLock shared{client, lists[0]};
  std::atomic<int> inside{0};
  in_threads(4, [&](int i) {
    MultiLock own{client, lists[static_cast<std::size_t>(i) % 3]};
    for (int turn = 0; turn < 10; ++turn) {
      const std::lock_guard guard{i % 3 == 0 ? shared : own};
      EXPECT_EQ(++inside, 1);
      std::this_thread::sleep_for(1ms);
      --inside;
    }
  });
}

TEST_F(AMultiLock, HoldsNothingAfterAStopRequest) {
  MultiLock locks{client, {a, b}};
  Lock rival{client, b};
  rival.lock();
  std::stop_source source;
  auto attempt = in_background([&] { return locks.lock(source.get_token()); });
  EXPECT_TRUE(eventually([&] { return is_held(a) && somebody_waits(); }));
  source.request_stop();
  EXPECT_FALSE(attempt.get());
  EXPECT_FALSE(is_held(a));
  rival.unlock();
  EXPECT_FALSE(locks.lock(source.get_token()));
  EXPECT_TRUE(locks.lock(std::stop_token{}));
}

}  // namespace
}  // namespace redis_lock_test
