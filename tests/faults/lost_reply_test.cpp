// The table "When a reply is lost" in docs/errors.md, with one test for each row. A test checks
// whether a Client sends the command again, what a failed call has done, and what a repeat does.

#include "lost_reply.hpp"
#include "../../tools/redis-lock/marker.hpp"

namespace redis_lock_test {
namespace {

class LostReply : public BehindLossyProxy {
 protected:
  /// Expects that `write(lock, value)` stores `value` under `data`, and is not sent again.
  template <class Write>
  void expect_single_copy(const std::string& lock_name, const std::string& data,
                          const Write& write) {
    Lock lock{patient_client, lock_name, leased_for(60s)};
    const std::lock_guard guard{lock};
    const auto failing_write = [&] {
      EXPECT_THAT(message_of<Error>([&] { write(lock, "1"); }), HasSubstr("may have run"));
    };
    EXPECT_EQ(copies_sent("EVAL", failing_write), 1);
    EXPECT_EQ(redis.string("GET", data), "1");
    write(lock, "2");
  }

  /// Which reset frees the holder that follows the one with the id "old".
  enum class FreesNextHolder { never, second_call };

  /// Checks `reset(client)` for a holder with the id "old" and a waiter, both in the role `kind`.
  template <class Reset>
  void expect_reset(Role kind, FreesNextHolder frees, const Reset& reset) {
    LockActor old{kind, direct_client, name, with(&Options::id, "old", leased_for(60s))};
    LockActor next{kind, direct_client, name, leased_for(60s)};
    old.acquire();
    auto wait = next.start_try_for(patience);
    ASSERT_TRUE(servers.are_waiting(1));
    const auto patient_reset = [&] { return reset(patient_client); };
    (void)result_of_retry("EVALSHA", patient_reset, [&] { EXPECT_TRUE(wait.get()); });
    EXPECT_FALSE(next.release());
    EXPECT_EQ(old.release(), errc::lease_lost);

    old.acquire();
    connect(hasty_client);
    expect_failure("EVALSHA", [&] { return reset(hasty_client); });
    ASSERT_TRUE(next.try_once());
    (void)patient_reset();
    EXPECT_EQ(next.release() == errc::lease_lost, frees != FreesNextHolder::never);
  }

  static constexpr auto increment = "return redis.call('INCR', KEYS[1])";
  redis_lock::Cache patient_cache{patient_client}, hasty_cache{hasty_client};
  Lock patient_lock{patient_client, name, leased_for(60s)};
  Lock hasty_lock{hasty_client, name, leased_for(60s)};
};

TEST_F(LostReply, ToAnAcquisition) {
  EXPECT_EQ(copies_sent("SET", [this] { patient_lock.lock(); }), 2);
  expect_owned(patient_lock);
  release(patient_lock);

  expect_failure("SET", [this] { hasty_lock.lock(); });
  EXPECT_FALSE(hasty_lock.owns_lock());
  EXPECT_TRUE(servers.comes_free());
  EXPECT_TRUE(hasty_lock.try_lock_for(soon));
}

TEST_F(LostReply, ToARelease) {
  patient_lock.lock();
  proxy.inject("EVALSHA", Fault::lose_reply);
  const auto scripts = [this] { return proxy.seen("EVALSHA") + proxy.seen("EVAL"); };
  const int before = scripts();
  release(patient_lock);
  EXPECT_GE(scripts() - before, 2);

  const auto unlock = [this] {
    std::error_code error;
    hasty_lock.unlock(error);
    if (error) throw std::system_error{error};
  };
  hasty_lock.lock();
  expect_failure("EVALSHA", unlock);
  EXPECT_FALSE(redis.exists(key));
  EXPECT_EQ(error_of(unlock), errc::not_owned);
}

TEST_F(LostReply, ToAnExtension) {
  patient_lock.lock();
  EXPECT_EQ(copies_sent("EVALSHA", [this] { patient_lock.extend(10min); }), 2);
  patient_lock.extend(1h);
  EXPECT_LT(patient_lock.expires_at(), steady_clock::now() + 10min);
  release(patient_lock);

  hasty_lock.lock();
  expect_failure("EVALSHA", [this] { hasty_lock.extend(10min); });
  EXPECT_GT(redis.integer("PTTL", key), 60'000);
  EXPECT_LT(hasty_lock.expires_at(), steady_clock::now() + 60s);
  hasty_lock.extend(10min);
  EXPECT_GT(hasty_lock.expires_at(), steady_clock::now() + 60s);
}

TEST_F(LostReply, ToGuardedEval) {
  expect_single_copy(name, "count",
                     [](Lock& lock, const char*) { lock.guarded_eval(increment, {"count"}); });
  EXPECT_EQ(redis.string("GET", "count"), "2");
}

TEST_F(LostReply, ToGuardedSet) {
  expect_single_copy(name, "data",
                     [](Lock& lock, const char* value) { lock.guarded_set("data", value); });
  EXPECT_EQ(redis.string("GET", "data"), "2");
  expect_single_copy("cache:price", "cache:price",
                     [&](Lock& lock, const char* value) { patient_cache.set(lock, value, 1h); });
  EXPECT_EQ(patient_cache.get("price"), "2");
}

TEST_F(LostReply, ToGuardedOnce) {
  const auto count = [](Lock& lock, const std::string& result_key) {
    return lock.guarded_once(result_key, 1h, increment, {"count"}).integer;
  };
  patient_lock.lock();
  EXPECT_EQ(copies_sent("EVAL", [&] { EXPECT_EQ(count(patient_lock, "first"), 1); }), 2);
  release(patient_lock);

  hasty_lock.lock();
  expect_failure("EVAL", [&] { return count(hasty_lock, "second"); });
  EXPECT_EQ(redis.string("GET", "count"), "2");
  release(hasty_lock);
  patient_lock.lock();
  EXPECT_EQ(count(patient_lock, "second"), 2);
  EXPECT_EQ(redis.string("GET", "count"), "2");
}

TEST_F(LostReply, ToAnUnlockedSetOfTheCache) {
  const auto store_newer_value = [this] {
    EXPECT_TRUE(eventually([this] { return redis.exists("cache:price"); }));
    redis.command("SET", "cache:price", "newer");
  };
  result_of_retry("SET", [this] { patient_cache.set("price", "1", 1h); }, store_newer_value);
  EXPECT_EQ(patient_cache.get("price"), "1");

  expect_failure("SET", [this] { hasty_cache.set("price", "2", 1h); });
  EXPECT_EQ(patient_cache.get("price"), "2");
}

TEST_F(LostReply, ToAnErasure) {
  redis.command("SET", "cache:price", "1");
  Lock lock = patient_cache.lock("price", leased_for(60s));
  const std::lock_guard guard{lock};
  const auto failing_erasure = [&] {
    EXPECT_THAT(message_of<Error>([&] { patient_cache.erase(lock); }), HasSubstr("may have run"));
  };
  EXPECT_EQ(copies_sent("EVAL", failing_erasure), 1);
  EXPECT_FALSE(redis.exists("cache:price"));
  EXPECT_FALSE(patient_cache.erase(lock));
}

TEST_F(LostReply, ToAnInvalidation) {
  int changes = 0;
  const auto change = [&] { ++changes; };
  EXPECT_EQ(copies_sent("DEL", [&] { patient_cache.invalidate("price", change); }), 2);
  EXPECT_EQ(changes, 1);

  const auto change_and_lose_check = [&] {
    change();
    proxy.inject("EVAL", Fault::lose_reply);
    proxy.refuse_connections();
  };
  EXPECT_EQ(error_of([&] { hasty_cache.invalidate("price", change_and_lose_check); }),
            errc::connection_failed);
  EXPECT_EQ(changes, 2);
  proxy.refuse_connections(false);
  patient_cache.invalidate("price", change);
  EXPECT_EQ(changes, 3);
}

TEST_F(LostReply, ToTheStoringOfAComputedValue) {
  int computations = 0;
  RecordedErrors errors;
  const auto get = [&](redis_lock::Cache& cache, const std::string& item, bool can_reconnect) {
    const auto create = [&] {
      proxy.inject("EVAL", Fault::lose_reply);
      proxy.refuse_connections(!can_reconnect);
      return std::to_string(++computations);
    };
    return cache.get_or_create(item, 1h, create, with(&Options::on_error, errors.on_error()));
  };
  EXPECT_EQ(get(patient_cache, "price", true), "1");
  EXPECT_EQ(errors.count(), 0U);

  EXPECT_EQ(get(hasty_cache, "stock", false), "2");
  EXPECT_THAT(errors.text(), HasSubstr("guarded_set"));
  proxy.refuse_connections(false);
  EXPECT_EQ(get(hasty_cache, "stock", true), "2");
}

TEST_F(LostReply, ToTheMarkerOfCallOnce) {
  const auto lose_marker = [this] { proxy.inject("EVAL", Fault::lose_reply); };
  EXPECT_TRUE(redis_lock::call_once(hasty_client, "first", 1h, lose_marker));
  EXPECT_EQ(proxy.faults_left(), 0U);

  auto error = in_background([&] {
    return error_of([&] {
      return redis_lock::call_once(patient_client, "second", 1h, [&] {
        lose_marker();
        proxy.refuse_connections();
      });
    });
  });
  EXPECT_TRUE(eventually([this] { return redis.exists("once:second"); }));
  redis.command("DEL", "lock:once:second");
  proxy.refuse_connections(false);
  EXPECT_EQ(error.get(), errc::lease_lost);
  EXPECT_FALSE(redis_lock::call_once(patient_client, "second", 1h, [] {}));
}

TEST_F(LostReply, ToTheResetOfALock) {
  expect_reset(Role::lock, FreesNextHolder::second_call,
               [this](const Client& client) { return Lock{client, name}.reset(); });
}

TEST_F(LostReply, ToTheResetOfAHolder) {
  expect_reset(Role::lock, FreesNextHolder::never,
               [this](const Client& client) { return Lock{client, name}.reset("old"); });
  expect_reset(Role::writer, FreesNextHolder::never,
               [this](const Client& client) { return SharedLock{client, name}.reset("old"); });
  expect_reset(Role::permit, FreesNextHolder::never,
               [this](const Client& client) { return Semaphore{client, name, 1}.reset("old"); });
}

TEST_F(LostReply, ToTheResetOfAnotherClass) {
  expect_reset(Role::writer, FreesNextHolder::second_call,
               [this](const Client& client) { return SharedLock{client, name}.reset(); });
  expect_reset(Role::permit, FreesNextHolder::second_call,
               [this](const Client& client) { return Semaphore{client, name, 1}.reset(); });
  expect_reset(Role::lock, FreesNextHolder::second_call,
               [](const Client& client) { return redis_lock::reset_all(client); });
}

TEST_F(LostReply, ToTheResetOfAQuorumLock) {
  QuorumServers nodes{3};
  Proxies proxies{nodes};
  QuorumLock lock{proxies.clients("retry_for=20s&command_timeout=20s"), name};
  ASSERT_FALSE(lock.locked());
  nodes.command("SET", key, "old");
  proxies.each([](Proxy& each) {
    each.inject("EVAL", Fault::lose_reply);
    each.hold(3);  // after the GET and the first EVAL
  });
  auto result = in_background([&] { return lock.reset(); });
  // The reset need not wait for the last node.
  EXPECT_TRUE(eventually([&] {
    const auto values = nodes.values(key);
    return std::count(values.begin(), values.end(), "old") <= 1;
  }));
  nodes.command("SET", key, "next");
  proxies.each([](Proxy& each) {
    each.hold(0);
    each.deliver_held();
  });
  (void)result.get();
  EXPECT_EQ(lock.owner(), "next");
}

TEST_F(LostReply, ToTheResetOfAMarker) {
  using redis_lock_command::InspectableOnce;
  InspectableOnce patient{patient_client, name, 1h, {}}, hasty{hasty_client, name, 1h, {}};
  redis.command("SET", "once:name", "first", "PX", 60'000);
  const auto marker = patient.read_marker(soon).value();
  const auto run_again = [this] {
    EXPECT_TRUE(eventually([this] { return !redis.exists("once:name"); }));
    redis.command("SET", "once:name", "second", "PX", 60'000);
  };
  (void)result_of_retry("EVAL", [&] { return patient.remove_marker(marker); }, run_again);
  ASSERT_EQ(redis.string("GET", "once:name"), "second");

  const auto next_marker = hasty.read_marker(soon).value();
  expect_failure("EVAL", [&] { return hasty.remove_marker(next_marker); });
  EXPECT_FALSE(redis.exists("once:name"));
}

}  // namespace
}  // namespace redis_lock_test
