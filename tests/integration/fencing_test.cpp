// What keeps late writers out: fencing tokens and guarded writes.

#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

Options fenced(milliseconds expire = 30s) {
  return with(&Options::fencing, true, leased_for(expire));
}

class Fencing : public OnRedis {
 protected:
  const std::string fence = "lock-fence:" + name;
};

TEST_F(Fencing, TokensIncreaseBeyondExactDoubles) {
  const std::string latest = "9007199254740992";  // 2^53
  for (const bool deferred : {false, true}) {     // it is another script behind a deferred release
    redis.command("SET", fence, latest);
    redis.command("SET", "shared-lock-fence:" + name, latest);
    const auto options = with(&Options::deferred_unlock, deferred, fenced());
    Lock lock{client, name, options};
    SharedLock shared{client, name, options};
    for (std::uint64_t token = 9007199254740993; token < 9007199254740996; ++token) {
      lock.lock();
      shared.lock();
      EXPECT_EQ(lock.fencing_token(), token);
      EXPECT_EQ(shared.fencing_token(), token);
      shared.unlock();
      lock.unlock();
      EXPECT_EQ(lock.fencing_token(), token) << "that of the latest acquisition";
    }
  }
}

TEST_F(Fencing, TokenNeedsAnAcquisitionWithTheOption) {
  Lock plain{client, name};
  plain.lock();
  EXPECT_EQ(error_of([&] { return plain.fencing_token(); }), errc::not_owned);
  EXPECT_THAT(message_of([&] { return plain.fencing_token(); }),
              AllOf(HasSubstr("set Options::fencing"), Not(HasSubstr("not held"))));
  EXPECT_FALSE(redis.exists(fence));
  Lock lock{client, name, fenced()};
  EXPECT_EQ(error_of([&] { return lock.fencing_token(); }), errc::not_owned);
  EXPECT_NE(message_of([&] { return lock.fencing_token(); }).find("with fencing"),
            std::string::npos)
      << "what to do about it";
}

TEST_F(Fencing, HoldersWithAndWithoutExcludeEachOther) {
  Lock with{client, name, fenced()}, without{client, name, leased_for(30s)};
  redis.command("SET", fence, counter_ahead_of_the_clock);
  with.lock();
  EXPECT_FALSE(without.try_lock());
  with.unlock();
  without.lock();
  EXPECT_FALSE(with.try_lock());
  EXPECT_FALSE(with.try_lock_for(50ms));
  without.unlock();
  EXPECT_TRUE(with.try_lock());
  EXPECT_EQ(with.fencing_token(), counter_ahead_of_the_clock + 2) << "only acquisitions count";
}

TEST_F(Fencing, AcquiresWithTheConfiguredLease) {
  Lock leased{client, name, fenced(12'345ms)},
      for_good{client, name, fenced(redis_lock::no_expiry)};
  leased.lock();
  EXPECT_THAT(redis.integer("PTTL", key), AllOf(Gt(2'345), Le(12'345)));
  leased.unlock();
  for_good.lock();
  EXPECT_EQ(redis.integer("PTTL", key), -1);
}

TEST_F(Fencing, FenceHasNoExpiryAndOutlivesReset) {
  const auto context = connect_to_lend(redis_lock::Endpoint::parse(test_uri()));
  auto options = fenced();
  options.fence_prefix = std::string{"any\0bytes:", 10};
  const auto own_fence = options.fence_prefix + name;
  Lock lock{context.get(), name, options};
  lock.lock();
  const auto token = lock.fencing_token();
  EXPECT_EQ(redis.integer("PTTL", own_fence), -1);
  EXPECT_TRUE(lock.reset());
  EXPECT_EQ(redis.string("GET", own_fence), std::to_string(token));
  EXPECT_EQ(lock.fencing_token(), token);
}

TEST_F(Fencing, CounterThatCannotBeIncrementedFailsTheAcquisition) {
  Lock lock{client, name, fenced()};
  for (const auto* useless : {"text", "9223372036854775807"}) {
    redis.command("SET", fence, useless);
    EXPECT_EQ(error_of([&] { lock.lock(); }), errc::server_error);
    EXPECT_FALSE(redis.exists(key));
  }
}

// Guarded writes.

class Guarded : public OnRedis {
 protected:
  const std::string data = "data:" + name;
  Lock lock{client, name, leased_for(60s)};
};

TEST_F(Guarded, ScriptSeesItsKeysAndArgumentsOnly) {
  lock.lock();
  const auto reply =
      lock.guarded_eval("return {#KEYS, #ARGV, KEYS[1], KEYS[2], ARGV[1]}", {"k1", "k2"}, {"a1"});
  ASSERT_EQ(reply.elements.size(), 5U);
  EXPECT_EQ(reply.elements[0].integer, 2);
  EXPECT_EQ(reply.elements[1].integer, 1);
  EXPECT_EQ(reply.elements[2].text + reply.elements[3].text + reply.elements[4].text, "k1k2a1");
  EXPECT_EQ(lock.guarded_eval("return #KEYS + #ARGV").integer, 0);
}

template <class L>
void expect_all_forms_of_a_vector(L&& lock) {
  const std::lock_guard guard{lock};
  constexpr auto join = "return table.concat(ARGV, ',')";
  std::vector<std::string> both{"a", "b"};
  const std::initializer_list<std::string> list{"a", "b"};
  for (const auto& reply :
       {lock.guarded_eval(join, {}, both), lock.guarded_eval(join, {}, {both}),
        lock.guarded_eval(join, {}, std::vector<std::string>{"a", "b"}),
        lock.guarded_eval(join, {}, list), lock.guarded_eval(join, {}, std::ref(both)),
        lock.guarded_eval(join, {}, {"a", "b"}), lock.guarded_eval(join, {}, {{"ax", 1}, both[1]}),
        lock.guarded_eval(join, {}, {both.begin(), both.end()}),
        std::invoke(&std::decay_t<L>::guarded_eval, lock, join, std::vector<std::string>{}, both)})
    EXPECT_EQ(reply.text, "a,b");
}

TEST_F(Guarded, TakesItsArgumentsInAllFormsOfAVector) {
  expect_all_forms_of_a_vector(lock);
  expect_all_forms_of_a_vector(redis_lock::MultiLock{client, {name}});
}

TEST(GuardedArguments, InAVectorAreNotCopied) {
  using redis_lock::detail::StringList;
  static_assert(!std::is_copy_constructible_v<StringList>, "a stored copy would dangle");
  const std::vector<std::string> arguments{"large"};
  const StringList parameter{arguments};
  EXPECT_EQ(&parameter.strings(), &arguments);
  auto modifiable = arguments;
  EXPECT_EQ(&StringList{modifiable}.strings(), &modifiable);
  EXPECT_EQ(modifiable, arguments);
}

// A program may refill a vector that it has moved, and would otherwise send its items again.
TEST_F(Guarded, EmptiesTheVectorsThatAreMovedIntoAScript) {
  const auto expect_to_empty = [this](const auto& run) {
    std::vector<std::string> keys{data}, arguments{"argument"};
    EXPECT_EQ(run("return KEYS[1] .. ARGV[1]", std::move(keys), std::move(arguments)).text,
              data + "argument");
    EXPECT_THAT(keys, IsEmpty());
    EXPECT_THAT(arguments, IsEmpty());
  };
  const auto expect_both_calls_to_empty = [&](auto&& holder, const std::string& result_key) {
    using Strings = std::vector<std::string>;
    const std::lock_guard guard{holder};
    expect_to_empty([&](const char* script, Strings&& keys, Strings&& arguments) {
      return holder.guarded_eval(script, std::move(keys), std::move(arguments));
    });
    expect_to_empty([&](const char* script, Strings&& keys, Strings&& arguments) {
      return holder.guarded_once(result_key, 1min, script, std::move(keys), std::move(arguments));
    });
  };
  expect_both_calls_to_empty(lock, data + ":one");
  expect_both_calls_to_empty(redis_lock::MultiLock{client, {name}}, data + ":several");
}

TEST_F(Guarded, SetStoresWithOrWithoutExpiry) {
  lock.lock();
  EXPECT_THROW(lock.guarded_set(data, "value", 0ms), std::invalid_argument);
  EXPECT_THROW(lock.guarded_set(data, "value", -1ms), std::invalid_argument);
  EXPECT_FALSE(redis.exists(data));
  lock.guarded_set(data, "value", 50s);
  EXPECT_THAT(redis.integer("PTTL", data), AllOf(Gt(0), Le(50'000)));
  lock.guarded_set(data, "value");
  EXPECT_EQ(redis.integer("PTTL", data), -1);
  lock.guarded_set(data, "value", redis_lock::no_expiry - 1ms);
  EXPECT_GT(redis.integer("PTTL", data), 0) << "a century at most, as elsewhere";
  lock.guarded_set(data, "value", redis_lock::no_expiry);
  EXPECT_EQ(redis.integer("PTTL", data), -1);
}

TEST_F(Guarded, RefusalEndsAHoldWithoutExpiry) {
  Lock endless{client, name, leased_for(redis_lock::no_expiry)};
  endless.lock();
  redis.command("SET", key, "somebody");
  EXPECT_EQ(error_of([&] { endless.guarded_set(data, "value"); }), errc::lease_lost);
  EXPECT_FALSE(endless.owns_lock());
  EXPECT_LT(endless.expires_at(), steady_clock::now() + clock_error);
  EXPECT_EQ(error_of([&] { endless.throw_if_lost(); }), errc::lease_lost);
}

TEST_F(Guarded, OnceRunsOnceAndReturnsTheSameReply) {
  const auto done = data + ":done";
  int line = 0;
  for (const auto* result :
       {"7", "'text\\0'", "nil", "false", "true", "{1, {'a', 2}}", "{}", "{ok = 'PONG'}", "3.9"}) {
    SCOPED_TRACE(result);
    const auto kept = done + std::to_string(++line);
    const auto script = "redis.call('INCR', KEYS[1])\nreturn " + std::string(result) + " -- remark";
    lock.lock();
    const auto first = lock.guarded_once(kept, 50s, script, {data});
    lock.unlock();
    EXPECT_THAT(redis.integer("PTTL", kept), AllOf(Gt(0), Le(50'000)));
    lock.lock();
    const auto plain = lock.guarded_eval("return " + std::string(result));
    const auto again = lock.guarded_once(kept, 50s, script, {data});
    lock.unlock();
    for (const auto* reply : {&first, &again}) {
      EXPECT_EQ(reply->kind, plain.kind);
      EXPECT_EQ(reply->integer, plain.integer);
      EXPECT_EQ(reply->text, plain.text);
      EXPECT_EQ(reply->elements.size(), plain.elements.size());
    }
    EXPECT_EQ(redis.string("GET", data), std::to_string(line));
  }
}

/// Returns a text that is equal for equal replies.
std::string shape_of(const redis_lock::Reply& reply) {
  auto text = std::to_string(static_cast<int>(reply.kind)) + ':' + reply.text + ':' +
              std::to_string(reply.integer) + '[';
  for (const auto& element : reply.elements) text += shape_of(element);
  return text + ']';
}

TEST_F(Guarded, OnceReturnsTheWholeFirstReplyIfItHasJsonNulls) {
  const std::string script = "redis.call('INCR', KEYS[1]) return cjson.decode(ARGV[1])";
  lock.lock();
  int runs = 0;
  for (const std::string json : {"[7, null, 1250]", "[null, [1, null], null]", "null",
                                 "[[[[[[null, 1]]]]]]", R"({"err": null})", R"({"err": 0})"}) {
    const auto kept = data + ":done" + std::to_string(++runs);
    const auto plain = shape_of(lock.guarded_eval("return cjson.decode(ARGV[1])", {}, {json}));
    for (int call = 0; call < 2; ++call)
      EXPECT_EQ(shape_of(lock.guarded_once(kept, 50s, script, {data}, {json})), plain) << json;
    EXPECT_EQ(redis.string("GET", data), std::to_string(runs)) << json;
  }
}

TEST_F(Guarded, OnceDoesNotChangeTheReplyThatItStores) {
  // With RESP3, Redis sends false as a number, and no longer as a null.
  const std::string script = "if redis.setresp then redis.setresp(3) end return {cjson.null}";
  lock.lock();
  EXPECT_TRUE(lock.guarded_once(data, 50s, script).elements.at(0).is_nil());
}

TEST_F(Guarded, OnceSeesItsKeysAndArgumentsOnly) {
  lock.lock();
  const auto reply = lock.guarded_once(data + ":done", 50s,
                                       "return {#KEYS, KEYS[1], #ARGV, ARGV[1]}", {"k1"}, {"a1"});
  ASSERT_EQ(reply.elements.size(), 4U);
  EXPECT_EQ(reply.elements[1].text + reply.elements[3].text, "k1a1");
  EXPECT_THROW(lock.guarded_once(data + ":done", 0ms, "return 1"), std::invalid_argument);
}

TEST_F(Guarded, OnceAcceptsAScriptWithAShebang) {
  const std::string script = "#!lua\nreturn {#KEYS, #ARGV}";
  if (redis.try_command("EVAL", script, 0).is_error()) GTEST_SKIP() << "Redis 6 has no shebangs";
  lock.lock();
  const auto reply = lock.guarded_once(data + ":done", 50s, script, {"k1"}, {"a1", "a2"});
  EXPECT_EQ(reply.elements.at(0).integer, 1);
  EXPECT_EQ(reply.elements.at(1).integer, 2);
}

TEST_F(Guarded, OnceThatFailsMayRunAgain) {
  const auto done = data + ":done";
  const auto run = [&](const std::string& script) {
    return message_of([&] { lock.guarded_once(done, 50s, script, {data}); });
  };
  EXPECT_THAT(run("return 1"), HasSubstr("not held"));
  lock.lock();
  EXPECT_THAT(run("\nerror('sold out')"), AllOf(HasSubstr("sold out"), HasSubstr(":2:")));
  EXPECT_THAT(run("return redis.error_reply('EMPTY')"), HasSubstr("EMPTY"));
  EXPECT_FALSE(redis.exists(done));
  redis.command("SET", done, "of another program");
  EXPECT_THAT(run("return redis.call('SET', KEYS[1], 1)"), HasSubstr(done + "\" holds other data"));
  EXPECT_FALSE(redis.exists(data));
}

TEST_F(Guarded, OnceKeepsDataThatItsScriptWritesUnderTheResultKey) {
  lock.lock();
  for (const auto* script : {"redis.call('INCR', KEYS[1])", "redis.call('LPUSH', KEYS[1], 1)"}) {
    redis.command("DEL", data);
    const auto write = [&] { lock.guarded_once(data, 1h, script, {data}); };
    EXPECT_THAT(message_of<Error>(write), HasSubstr("was written by the script"));
    EXPECT_EQ(redis.integer("PTTL", data), -1);
    const auto written = redis.string("DUMP", data);
    EXPECT_THAT(message_of<Error>(write), HasSubstr("holds other data"));
    EXPECT_EQ(redis.string("DUMP", data), written);
  }
  redis.command("DEL", data);
  EXPECT_EQ(lock.guarded_once(data, 1h, "return 7", {data}).integer, 7) << "only a write conflicts";
}

TEST_F(Guarded, WriteIsRefusedOnceTheLeaseHasExpiredLocally) {
  Lock brief{client, name, leased_for(200ms)};
  brief.lock();
  redis.command("PERSIST", key);  // so that only the holder's own clock can tell
  EXPECT_TRUE(eventually([&] { return !brief.owns_lock(); }));
  EXPECT_EQ(error_of([&] { brief.guarded_set(data, "value"); }), errc::lease_lost);
  EXPECT_FALSE(redis.exists(data));
}

TEST_F(Guarded, ReportsTheLossItFindsOnce) {
  std::atomic<int> reported{0};
  Options options;
  options.on_lost = [&](std::error_code code) { reported += code == errc::lease_lost ? 1 : 100; };
  Lock watched{client, name, options};
  watched.lock();
  redis.command("DEL", key);
  EXPECT_EQ(error_of([&] { watched.guarded_set(data, "value"); }), errc::lease_lost);
  EXPECT_TRUE(eventually([&] { return reported == 1; }, 5s)) << "long before the next renewal";
  EXPECT_EQ(error_of([&] { watched.guarded_set(data, "value"); }), errc::lease_lost);
  watched.unlock();
  EXPECT_EQ(reported, 1);
}

TEST_F(Guarded, ScriptIsNotRetriedBecauseOfATextThatItsErrorQuotes) {
  lock.lock();
  for (const std::string failure :
       {"return redis.error_reply('ERR no such item: ' .. ARGV[1])", "error(ARGV[1])"}) {
    for (const std::string text : {"BUSY", "x while the cluster is down", "x@user_script BUSY x"}) {
      redis.command("DEL", data);
      const auto script = "redis.call('INCR', KEYS[1]) " + failure;
      EXPECT_THAT(message_of<Error>([&] { lock.guarded_eval(script, {data}, {text}); }),
                  HasSubstr(text));
      ASSERT_EQ(redis.string("GET", data), "1") << text << " in " << failure;
    }
  }
}

TEST_F(Guarded, OnceDoesNotTakeSimilarDataForAStoredReply) {
  lock.lock();
  for (const auto* const text : {"", "reply", "reply-1", "Reply:1", "a reply:1"}) {
    redis.command("SET", data, text);
    EXPECT_THAT(message_of([&] { lock.guarded_once(data, 1h, "return 1"); }),
                HasSubstr("holds other data"));
  }
}

class GuardedBySeveral : public Guarded {
 protected:
  static constexpr auto increment = "return redis.call('INCR', KEYS[1])";
  const std::string result = data + ":result";
  redis_lock::MultiLock all{client, {name + 'a', name + 'b', name + 'c'}, leased_for(60s)};
};

TEST_F(GuardedBySeveral, ScriptSeesItsKeysAndArgumentsOnly) {
  constexpr auto join = "return table.concat(KEYS) .. table.concat(ARGV)";
  EXPECT_EQ(error_of([&] { all.guarded_eval(join); }), errc::not_owned);
  all.lock();
  EXPECT_EQ(all.guarded_eval(join, {"k1", "k2"}, {"a1"}).text, "k1k2a1");
  EXPECT_EQ(all.guarded_once(result, 1h, join, {"k1"}, {"a1", "a2"}).text, "k1a1a2");
  EXPECT_THROW(all.guarded_once(result, 0ms, join), std::invalid_argument);
  EXPECT_EQ(error_of([&] { all.guarded_eval("return {err = 'LEASELOST 9'}"); }), errc::lease_lost);
}

TEST_F(GuardedBySeveral, SharesItsResultsWithALock) {
  all.lock();
  lock.lock();
  EXPECT_EQ(all.guarded_once(result, 1h, increment, {data}).integer, 1);
  EXPECT_EQ(redis.string("GET", result), "reply:\x01");
  EXPECT_EQ(all.guarded_once(result, 1h, increment, {data}).integer, 1);
  EXPECT_EQ(lock.guarded_once(result, 1h, increment, {data}).integer, 1);
}

TEST_F(GuardedBySeveral, IsRefusedWhicheverLockIsLost) {
  for (const auto& lost : all) {
    const auto lost_key = "lock:" + lost.name();
    all.lock();
    redis.command("SET", lost_key, "another");
    EXPECT_THAT(message_of([&] { all.guarded_eval(increment, {data}); }),
                AllOf(HasSubstr(lost.name()), HasSubstr("another holder")));
    for (const auto& each : all) EXPECT_EQ(each.owns_lock(), &each != &lost);
    all.unlock();
    redis.command("DEL", lost_key);
    all.lock();
    redis.command("DEL", lost_key);
    EXPECT_EQ(error_of([&] { all.guarded_once(result, 1h, increment, {data}); }), errc::lease_lost);
    all.unlock();
  }
  EXPECT_FALSE(redis.exists(data));
  EXPECT_FALSE(redis.exists(result));
}

TEST_F(GuardedBySeveral, IsRefusedBetweenTheEndsOfTwoLeases) {
  all.lock();
  all.at(name + 'b').extend(expiring_lease);
  redis.command("PERSIST", key + 'b');  // so that only the holder's own clock can tell
  EXPECT_TRUE(eventually([&] { return !all.owns_lock(); }));
  EXPECT_THAT(message_of([&] { all.guarded_eval(increment, {data}); }), HasSubstr(name + 'b'));
  EXPECT_FALSE(redis.exists(data));
}

TEST_F(GuardedBySeveral, ChecksAThousandLocksInANamespace) {
  auto endpoint = redis_lock::Endpoint::parse(test_uri());
  endpoint.key_namespace = "app";
  std::vector<std::string> names;
  for (int i = 0; i < 1000; ++i) names.push_back(name + ':' + std::to_string(i));
  redis_lock::MultiLock many{endpoint, names, leased_for(10min)};
  many.lock();
  EXPECT_EQ(many.guarded_once(result, 1h, increment, {data}).integer, 1);
  ASSERT_EQ(redis.integer("DEL", "app:lock:" + names[567]), 1);
  EXPECT_THAT(message_of([&] { many.guarded_eval(increment, {data}); }),
              AllOf(HasSubstr(names[567]), HasSubstr("is gone")));
  EXPECT_EQ(redis.string("GET", data), "1");
}

}  // namespace
}  // namespace redis_lock_test
