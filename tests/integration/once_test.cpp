// call_once() and its variants: a function that one process runs in each period.

#include <limits>
#include <stdexcept>

#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

using redis_lock::call_once;
using redis_lock::no_expiry;
using redis_lock::OnceResult;
using redis_lock::try_call_once;
using redis_lock::try_call_once_for;

class CallOnce : public OnRedis {
 protected:
  /// Calls it with an f that counts.
  bool call(const Options& options = {}) { return call_once(client, name, 60s, counting, options); }
  bool try_call() { return try_call_once(client, name, 60s, counting); }

  const std::string marker = "once:" + name, its_lock = "lock:once:" + name;
  std::atomic<int> ran{0};
  const std::function<void()> counting = [this] { ++ran; };
};

TEST_F(CallOnce, RunsOnceInAPeriod) {
  EXPECT_TRUE(call());
  EXPECT_FALSE(call());
  EXPECT_FALSE(try_call());
  EXPECT_EQ(ran, 1);
  EXPECT_FALSE(redis.exists(its_lock)) << "it is free again";
}

TEST_F(CallOnce, TryDoesNotWaitForARunner) {
  Lock runner{client, "once:" + name};
  runner.lock();
  EXPECT_FALSE(try_call());
  EXPECT_EQ(ran, 0);
}

TEST_F(CallOnce, TimedTryDistinguishesBusyFromDone) {
  const auto try_for = [&](milliseconds max_wait) {
    return try_call_once_for(client, name, 60s, counting, max_wait);
  };
  std::future<OnceResult> patient;
  const auto job = [&] {
    for (const auto max_wait : {milliseconds::min(), 0ms, 100ms}) {
      const Stopwatch watch;
      EXPECT_EQ(in_background([&] { return try_for(max_wait); }).get(), OnceResult::busy);
      EXPECT_GE(watch.elapsed(), max_wait);
    }
    patient = in_background([&] { return try_for(no_expiry); });
    EXPECT_TRUE(are_waiting(1));
  };
  EXPECT_EQ(try_call_once_for(client, name, 60s, job, 0ms), OnceResult::ran);
  EXPECT_EQ(patient.get(), OnceResult::done);
  EXPECT_EQ(try_for(0ms), OnceResult::done);
  EXPECT_EQ(ran, 0);
}

TEST_F(CallOnce, TimedTryAcceptsAnyDuration) {
  using Seconds = std::chrono::duration<double>;
  const auto start = [&](auto max_wait) {
    return in_background(
        [this, max_wait] { return try_call_once_for(client, name, 60s, counting, max_wait); });
  };
  std::vector<std::future<OnceResult>> patient;
  const auto job = [&] {
    patient.push_back(start(std::chrono::seconds::max()));
    patient.push_back(start(std::chrono::hours::max()));
    patient.push_back(start(std::chrono::nanoseconds::max()));
    patient.push_back(start(Seconds{std::numeric_limits<double>::infinity()}));
    EXPECT_EQ(start(std::chrono::hours::min() + 1h).get(), OnceResult::busy);
    EXPECT_EQ(start(Seconds{std::numeric_limits<double>::quiet_NaN()}).get(), OnceResult::busy);
    const Stopwatch watch;
    EXPECT_EQ(start(Seconds{0.2}).get(), OnceResult::busy);
    EXPECT_GE(watch.elapsed(), 200ms);
  };
  EXPECT_EQ(try_call_once_for(client, name, 60s, job, {}), OnceResult::ran);
  for (auto& each : patient) EXPECT_EQ(each.get(), OnceResult::done);
}

TEST_F(CallOnce, TimedTryRunsIfTheOtherCallerFails) {
  Lock runner{client, "once:" + name};
  runner.lock();
  auto result =
      in_background([&] { return try_call_once_for(client, name, 60s, counting, 10min); });
  EXPECT_TRUE(are_waiting(1));
  runner.unlock();
  EXPECT_EQ(result.get(), OnceResult::ran);
  EXPECT_FALSE(call());
  EXPECT_EQ(ran, 1);
}

TEST_F(CallOnce, ExceptionPassesTheTurnOn) {
  std::future<bool> next;
  const auto fail = [&] {
    next = in_background([this] { return call(); });
    EXPECT_TRUE(are_waiting(1));
    throw std::out_of_range("no report");
  };
  EXPECT_THROW(call_once(client, name, 60s, fail), std::out_of_range);
  EXPECT_TRUE(next.get());
  EXPECT_EQ(ran, 1);
}

TEST_F(CallOnce, TryDoesNotRepeatARunThatEndsJustBeforeItGetsTheLock) {
  const RedisServer server;
  Proxy proxy{server.endpoint()};
  const Client slow{proxy.uri("command_timeout=1m")};
  EXPECT_FALSE((Lock{slow, name}.locked()));  // connects
  proxy.hold(2);                              // the attempt that follows the read of the marker
  auto late = in_background([&] { return try_call_once(slow, name, 60s, counting); });
  EXPECT_TRUE(eventually([&] { return proxy.holds(); }));
  EXPECT_TRUE(call_once(Client{server.endpoint()}, name, 60s, counting));
  proxy.deliver_held();
  EXPECT_FALSE(late.get());
  EXPECT_EQ(ran, 1);
}

TEST_F(CallOnce, MarkerLivesForThePeriod) {
  EXPECT_TRUE(call(with(&Options::id_prefix, "host:1:")));
  EXPECT_THAT(redis.string("GET", marker).value_or(""), ::testing::StartsWith("host:1:"));
  EXPECT_THAT(redis.integer("PTTL", marker), AllOf(Gt(30'000), Le(60'000)));
  redis.command("DEL", marker);
  EXPECT_TRUE(call_once(client, name, no_expiry, counting)) << "another period";
  EXPECT_EQ(redis.integer("PTTL", marker), -1);
}

TEST_F(CallOnce, MarkerExpiresATenthEarlyButAtMostTwoMinutes) {
  const auto lifetime = [&](milliseconds period) {
    redis.command("DEL", marker);
    EXPECT_TRUE(call_once(client, name, period, counting));
    return milliseconds{redis.integer("PTTL", marker)};
  };
  EXPECT_THAT(lifetime(10min), AllOf(Gt(9min - 20s), Le(9min)));
  EXPECT_THAT(lifetime(24h), AllOf(Gt(24h - 2min - 20s), Le(24h - 2min)));
  EXPECT_GT(lifetime(no_expiry - 1ms), 99 * 365 * 24h);
}

TEST_F(CallOnce, PeriodIncludesTheWaitAndTheRun) {
  const auto take_a_while = [] { std::this_thread::sleep_for(300ms); };
  Lock runner{client, marker};
  runner.lock();
  auto has_run = in_background([&] { return call_once(client, name, 1h, take_a_while); });
  EXPECT_TRUE(are_waiting(1));
  take_a_while();
  runner.unlock();
  EXPECT_TRUE(has_run.get());
  EXPECT_THAT(milliseconds{redis.integer("PTTL", marker)}, AllOf(Gt(57min), Le(58min - 600ms)));
}

TEST_F(CallOnce, LongRunStillCountsForHalfAPeriod) {
  std::optional<Stopwatch> since_end;
  const auto outlast_the_period = [&] {
    std::this_thread::sleep_for(1100ms);
    since_end.emplace();
  };
  EXPECT_TRUE(call_once(client, name, 1s, outlast_the_period));
  EXPECT_LE(redis.integer("PTTL", marker), 500);
  EXPECT_TRUE(eventually([&] { return !redis.exists(marker); }));
  EXPECT_GE(since_end.value().elapsed(), 500ms - clock_error);
}

TEST_F(CallOnce, FunctionMayAskWhetherItStillHasTheLock) {
  const auto lose = [&](Lock& lock) {
    lock.throw_if_lost();
    redis.command("SET", its_lock, "somebody", "PX", 60'000);
    EXPECT_THROW(lock.extend(), Error);
    lock.throw_if_lost();
    ADD_FAILURE() << "it goes on";
  };
  EXPECT_EQ(error_of([&] { return call_once(client, name, 60s, lose); }), errc::lease_lost);
  redis.command("DEL", its_lock);
  EXPECT_EQ(error_of([&] { return try_call_once(client, name, 60s, lose); }), errc::lease_lost);
  EXPECT_FALSE(redis.exists(marker));
}

TEST_F(CallOnce, EachRunGetsAHigherFencingToken) {
  std::uint64_t previous = 0;
  const auto job = [&](Lock& lock) {
    EXPECT_GT(lock.fencing_token(), previous);
    previous = lock.fencing_token();
  };
  for (int run = 0; run < 3; ++run) {
    EXPECT_TRUE(call_once(client, name, 1h, job, with(&Options::fencing, true)));
    redis.command("DEL", marker);  // ends the period
  }
}

TEST_F(CallOnce, WithFencingDoesNotRunBesideAnotherRunner) {
  const auto options = with(&Options::fencing, true);
  Lock runner{client, marker, options};
  runner.lock();
  EXPECT_FALSE(try_call_once(client, name, 60s, counting, options));
  EXPECT_EQ(ran, 0);
}

TEST_F(CallOnce, InsideItselfIsADeadlock) {
  const auto again = [&] { call(); };
  EXPECT_EQ(error_of([&] { return call_once(client, name, 60s, again); }),
            std::errc::resource_deadlock_would_occur);
  EXPECT_EQ(ran, 0);
}

TEST_F(CallOnce, LaterCallsCostOneCommand) {
  const RedisServer server;
  Redis own{server.endpoint()};
  const Client idle{server.uri()};
  EXPECT_TRUE(call_once(idle, name, 60s, [] {}));
  const auto before = own.info("total_commands_processed");
  EXPECT_FALSE(call_once(idle, name, 60s, [] {}));
  EXPECT_EQ(own.info("total_commands_processed") - before, 2) << "GET, and the INFO that asks";
}

TEST_F(CallOnce, LostLockStoresNoMarkerAndKeepsAnothers) {
  for (const bool another_ran : {false, true}) {
    const auto lose = [&] {
      redis.command("SET", its_lock, "somebody", "PX", 60'000);
      if (another_ran) redis.command("SET", marker, "theirs");
    };
    EXPECT_EQ(error_of([&] { return call_once(client, name, 60s, lose); }), errc::lease_lost);
    EXPECT_EQ(redis.string("GET", marker).value_or(""), another_ran ? "theirs" : "");
    EXPECT_EQ(redis.string("GET", its_lock), "somebody");
    redis.command("DEL", its_lock);
  }
}

TEST_F(CallOnce, StoresItsMarkerDespiteALostReply) {
  Proxy proxy{redis_lock::Endpoint::parse(test_uri())};
  for (const auto fault : {Fault::lose_request, Fault::lose_reply}) {
    redis.command("DEL", marker);
    EXPECT_TRUE(call_once(proxy.uri(), name, 60s, [&] { proxy.inject("", fault); }));
    EXPECT_EQ(proxy.faults_left(), 0U);
    EXPECT_TRUE(redis.exists(marker));
  }
}

TEST_F(CallOnce, RetriesItsMarkerWhileAnotherScriptIsSlow) {
  const RedisServer server{any_transport, {"--lua-time-limit", "10"}};
  Redis slow{server.endpoint()}, observer{server.endpoint()};
  for (const auto lease : {milliseconds{60s}, no_expiry}) {
    observer.command("DEL", marker);
    std::future<void> script, killer;
    const auto job = [&] {
      script = in_background([&] { (void)slow.try_command("EVAL", "while 1 do end", 0); });
      EXPECT_TRUE(eventually([&] { return observer.try_command("GET", marker).is_error(); }));
      killer = in_background([&] {
        std::this_thread::sleep_for(300ms);
        observer.command("SCRIPT", "KILL");
      });
    };
    EXPECT_TRUE(call_once(server.uri("retry_for=0"), name, 60s, job, leased_for(lease)));
    killer.get();
    script.get();
    EXPECT_TRUE(observer.exists(marker));
  }
}

TEST_F(CallOnce, RetriesItsMarkerWhileRedisIsOutOfMemory) {
  const RedisServer server;
  Proxy proxy{server.endpoint()};
  Redis admin{server.endpoint()};
  std::future<void> repair;
  const auto job = [&] {
    admin.command("CONFIG", "SET", "maxmemory", 1);
    repair = in_background([&, before = proxy.seen("EVAL")] {
      EXPECT_TRUE(eventually([&] { return proxy.seen("EVAL") >= before + 3; }));
      admin.command("CONFIG", "SET", "maxmemory", 0);
    });
  };
  EXPECT_TRUE(call_once(proxy.uri("retry_for=0"), name, 60s, job));
  repair.get();
  EXPECT_TRUE(admin.exists(marker));
}

TEST_F(CallOnce, GivesUpItsMarkerWhenTheLeaseEnds) {
  RedisServer server;
  const auto kill_redis = [&] { server.kill(); };
  const Stopwatch watch;
  EXPECT_EQ(error_of([&] {
              return call_once(server.uri("retry_for=0"), name, 60s, kill_redis, renewed_for(2s));
            }),
            errc::connection_failed);
  EXPECT_GE(watch.elapsed(), 1500ms);
}

TEST_F(CallOnce, BadArgumentsAreRefusedBeforeAnyIo) {
  const Client nowhere{"unix:///nowhere?retry_for=0"};
  const auto complaint = [&](const std::string& called, milliseconds period,
                             const Options& options = {}) {
    return message_of<std::invalid_argument>(
        [&] { return call_once(nowhere, called, period, counting, options); });
  };
  EXPECT_THAT(complaint("x", 0ms), HasSubstr("period must be positive"));
  EXPECT_THAT(complaint("", 1ms), HasSubstr("name must not be empty"));
  EXPECT_THAT(complaint("x", 1ms, with(&Options::min_hold, 1ms)), HasSubstr("min_hold must be 0"));
  EXPECT_THAT(complaint("x", 1ms, with(&Options::key_prefix, "")), HasSubstr("key_prefix"));
  EXPECT_THROW(try_call_once(nowhere, "x", 0ms, counting), std::invalid_argument);
}

TEST_F(CallOnce, MarkerNeedsItsLocksSlotOnACluster) {
  const Client cluster{"redis+cluster://127.0.0.1:1?retry_for=0"};
  const auto call_named = [&](const std::string& called, const Options& options = {}) {
    return error_of([&] { return call_once(cluster, called, 60s, counting, options); });
  };
  for (const auto* good : {"job", "{user}job", "job{user}", "{job", "a}b{user}"})
    EXPECT_EQ(call_named(good), errc::connection_failed) << good;
  EXPECT_THROW(call_named("a}b"), std::invalid_argument);
  const auto tagged =
      with(&Options::signal_prefix, "{app}signal:", with(&Options::key_prefix, "{app}lock:"));
  EXPECT_THROW(call_named("job", tagged), std::invalid_argument);
}

}  // namespace
}  // namespace redis_lock_test
