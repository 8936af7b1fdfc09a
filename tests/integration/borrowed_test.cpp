#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

class BorrowedContext : public OnRedis {
 protected:
  void SetUp() override {
    context = connect_to_lend(redis_lock::Endpoint::parse(test_uri()));
    redisSetTimeout(context.get(), timeval{7, 250'000});
  }

  /// After each test: the owner uses its context as if nobody had borrowed it.
  void TearDown() override {
    if (broken) return;
    EXPECT_EQ(context->err, 0) << context->errstr;
    const std::unique_ptr<void, decltype(&freeReplyObject)> reply{
        redisCommand(context.get(), "ECHO %s", name.c_str()), freeReplyObject};
    ASSERT_NE(reply, nullptr);
    EXPECT_STREQ(static_cast<redisReply*>(reply.get())->str, name.c_str())
        << "no reply was left unread";
    for (const int option : system::timeout_options) {
      const auto timeout = system::timeout_of(context->fd, option);
      EXPECT_NEAR(static_cast<double>(system::to_milliseconds(timeout).count()), 7250, 10)
          << "the kernel counts in ticks";
    }
  }

  Context context{nullptr, redisFree};
  bool broken = false;
};

TEST_F(BorrowedContext, MustBeABlockingOne) {
  context->flags &= ~REDIS_BLOCK;
  EXPECT_THROW(Lock(context.get(), name, 30s), std::invalid_argument);
  context->flags |= REDIS_BLOCK;
}

TEST_F(BorrowedContext, HasTheLeaseThatItsConstructorNames) {
  static_assert(!std::is_constructible_v<Lock, redisContext*, std::string>);
  EXPECT_THROW(Lock(context.get(), name, 0s), std::invalid_argument);
  Lock timed{context.get(), name, 5min}, endless{context.get(), name, redis_lock::no_expiry};
  {
    const std::lock_guard guard{timed};
    EXPECT_THAT(redis.integer("PTTL", key), AllOf(Gt(240'000), Le(300'000)));
  }
  const std::lock_guard guard{endless};
  EXPECT_EQ(redis.integer("PTTL", key), -1);
}

TEST_F(BorrowedContext, LocksAndUnlocks) {
  {
    Lock lock{context.get(), name, 30s};
    lock.lock();
    EXPECT_TRUE(lock.owns_lock());
    EXPECT_EQ(redis.string("GET", key), lock.id());
    EXPECT_LE(redis.integer("PTTL", key), 30'000);
    EXPECT_EQ(lock.owner(), lock.id());
    lock.guarded_set("data:" + name, "value");
    EXPECT_EQ(redis.string("GET", "data:" + name), "value");
    lock.unlock();
    EXPECT_FALSE(redis.exists(key));
    EXPECT_EQ(redis.integer("LLEN", signal), 1);
    lock.lock();
  }
  EXPECT_FALSE(redis.exists(key)) << "released by the destructor, which leaves the context open";
}

TEST_F(BorrowedContext, WorksForItsOwnerAfterAnArrayThatTookSeveralReads) {
  const auto* const functions = context->reader->fn;
  Lock lock{context.get(), name, 30s};
  const std::lock_guard guard{lock};
  const auto all = lock.guarded_eval("local all = {} for i = 1, 9000 do all[i] = i end return all");
  EXPECT_EQ(all.elements.size(), 9000U);
  ASSERT_EQ(context->reader->fn, functions);
}

TEST_F(BorrowedContext, WorksForItsOwnerAfterAWait) {
  held_by_somebody();
  auto release = in_background([&] { return are_waiting(1) && released_by("somebody") == 0; });
  Lock lock{context.get(), name, 30s};
  lock.lock();
  EXPECT_TRUE(release.get());
}

TEST_F(BorrowedContext, MarksItsIdsWithoutChangingTheirForm) {
  Lock lock{context.get(), name, with(&Options::id, "host", Options::without_renewal())};
  const std::lock_guard guard{lock};
  EXPECT_THAT(redis.string("GET", key).value(), ::testing::EndsWith("b0b0"));
  EXPECT_EQ(lock.owner(), "host") << "only 32 hexadecimal digits are hidden";
}

/// The server ends each BLPOP immediately, and always shows a new holder. A long BLPOP is
/// recognised by the claim that follows it.
TEST(RepeatedBorrowedWait, BeginsWithALongBlpopOnlyAfterAFailedWaitOfItsThread) {
  std::atomic<bool> is_free_after_wait{false};
  std::atomic<bool> has_claimed{false};
  const FakeServer server{[&, holder = 0, has_waited = false](std::string& received) mutable {
    const auto bulk = [](const std::string& text) {
      return "$" + std::to_string(text.size()) + "\r\n" + text + "\r\n";
    };
    std::string replies;
    while (const auto command = take_command(received)) {
      const auto& word = command->front();
      if (word == "SET") has_claimed = command->back() == "4500";
      if (word == "SET" || word == "BLPOP") {
        replies += has_waited && is_free_after_wait ? "+OK\r\n" : "$-1\r\n";
      } else if (word == "ECHO" || word == "GET") {
        replies += bulk(word == "ECHO" ? command->back() : std::to_string(++holder));
      } else {
        replies += word == "PTTL" ? ":30000\r\n" : ":0\r\n";
      }
      has_waited = word == "BLPOP";
    }
    return std::optional{replies};
  }};
  const auto context = connect_hiredis(redis_lock::Endpoint::parse(server.uri()));
  const auto begins_long = [&](const char* name) {
    Lock{context.get(), name, 30s}.lock();
    return has_claimed.load();
  };
  for (const auto* const name : {"a", "b"}) {
    Lock lock{context.get(), name, 30s};
    EXPECT_FALSE(lock.try_lock_for(1s));
    EXPECT_FALSE(lock.try_lock());
  }
  is_free_after_wait = true;
  EXPECT_FALSE(begins_long("other"));
  EXPECT_FALSE(in_background([&] { return begins_long("a"); }).get());
  EXPECT_TRUE(begins_long("a"));
  EXPECT_TRUE(begins_long("b"));
  EXPECT_FALSE(begins_long("a"));
}

TEST_F(BorrowedContext, KeepsItsPositionInAShortTimedWait) {
  held_by_somebody();
  Lock earlier{context.get(), name, leased_for(3s)};  // would otherwise queue again every second
  auto turn = in_background([&] { return earlier.try_lock_for(10s); });
  ASSERT_TRUE(are_waiting(1));
  Lock later{test_uri(), name};
  auto next_turn = in_background([&] { return later.try_lock_for(20s); });
  ASSERT_TRUE(are_waiting(2));
  std::this_thread::sleep_for(1500ms);
  EXPECT_EQ(released_by("somebody"), 0);
  EXPECT_TRUE(turn.get());
  earlier.unlock();
  EXPECT_TRUE(next_turn.get());
}

TEST_F(BorrowedContext, NoticesTheEndOfAMinHoldAlthoughOvertaken) {
  redis.command("SET", key, "first", "PX", "60000");
  Lock lock{context.get(), name, with(&Options::min_hold, 1ms, leased_for(3s))};
  auto turn = in_background([&] { return lock.try_lock_for(20s); });
  ASSERT_TRUE(are_waiting(1));
  redis.command("SET", key, "second", "PX", "60000");
  std::this_thread::sleep_for(1500ms);  // until the second BLPOP
  redis.command("DEL", key);            // without a signal, as at the end of a min_hold
  const Stopwatch watch;
  EXPECT_TRUE(turn.get());
  EXPECT_LT(watch.elapsed(), 10s);
}

TEST_F(BorrowedContext, KeepsTheLockTakenForItsMinHold) {
  Lock lock{context.get(), name, with(&Options::min_hold, 1h, leased_for(60s))};
  lock.lock();
  lock.unlock();
  EXPECT_GT(milliseconds{redis.integer("PTTL", key)}, 50min);
  EXPECT_FALSE(lock.try_lock());
}

#ifdef REDIS_REPLY_PUSH
/// The owner caches values, and hears when a key changes: between the replies to others, and behind the last.
TEST_F(BorrowedContext, HandsPushMessagesToItsOwner) {
  context = connect_to_lend(with_all_rights(redis_lock::Endpoint::parse(test_uri())));
  redisSetTimeout(context.get(), timeval{7, 250'000});
  const auto say = [this](const char* command) {
    freeReplyObject(redisCommand(context.get(), command));
  };
  say("HELLO 3");
  say("CLIENT TRACKING ON BCAST");
  static int messages = 0;  // TearDown() may still receive one
  context->privdata = &messages;
  redisSetPushCallback(context.get(), [](void* count, void* message) {
    ++*static_cast<int*>(count);
    freeReplyObject(message);
  });
  Lock lock{context.get(), name, 30s};
  for (std::size_t i = 0; i < 20; ++i) {
    const int before = messages;
    lock.lock();
    redis.command("SET", "another", std::string(i * 1000, 'x'));
    lock.unlock();
    EXPECT_GT(messages, before);
  }
}
#endif

TEST_F(BorrowedContext, WithCommandsUnderWayIsRefused) {
  redisAppendCommand(context.get(), "PING");
  Lock lock{context.get(), name, 30s};
  EXPECT_EQ(error_of([&] { lock.lock(); }), errc::protocol_error);
  redisReply* reply = nullptr;
  ASSERT_EQ(redisGetReply(context.get(), reinterpret_cast<void**>(&reply)), REDIS_OK);
  EXPECT_STREQ(reply->str, "PONG") << "its owner finds it as it was";
  freeReplyObject(reply);
  lock.lock();
}

/// A context whose owner did something to it that does not show in the context.
class MisusedContext : public BorrowedContext {
 protected:
  MisusedContext() { broken = true; }

  /// A new one, whose user may send any command.
  void connect() {
    context = connect_to_lend(with_all_rights(redis_lock::Endpoint::parse(test_uri())));
  }

  void send(const std::string& command) {
    redisAppendCommand(context.get(), command.c_str());
    int done = 0;
    while (done == 0) ASSERT_EQ(redisBufferWrite(context.get(), &done), REDIS_OK);
  }
};

TEST_F(MisusedContext, WithAPartOfAReplyIsRefused) {
  connect();
  for (const std::string part : {"*2\r\n:1\r\n", "$"}) {
    redisReaderFeed(context->reader, part.data(), part.size());
    void* reply = nullptr;
    ASSERT_EQ(redisReaderGetReply(context->reader, &reply), REDIS_OK);
    ASSERT_EQ(reply, nullptr);
    Lock lock{context.get(), name, Options::without_renewal()};
    EXPECT_EQ(error_of([&] { return lock.try_lock(); }), errc::protocol_error);
    connect();
  }
}

TEST_F(MisusedContext, GetsAnErrorThatNamesTheRemedy) {
  connect();
  Lock lock{context.get(), name, 30s};
  const auto message = [&] { return message_of<Error>([&] { return lock.try_lock(); }); };
  redisAppendCommand(context.get(), "QUIT");
  EXPECT_THAT(message(), ::testing::HasSubstr("read them with redisGetReply()"));
  for (void* reply = nullptr; redisGetReply(context.get(), &reply) == REDIS_OK;)
    freeReplyObject(reply);
  EXPECT_THAT(message(), AllOf(::testing::HasSubstr("context->err"),
                               ::testing::HasSubstr("call redisReconnect()")));
}

TEST_F(MisusedContext, InsideMultiIsRefusedAndNothingRuns) {
  for (const auto lease : {milliseconds{60s}, redis_lock::no_expiry}) {
    connect();
    freeReplyObject(redisCommand(context.get(), "MULTI"));
    Lock lock{context.get(), name, leased_for(lease)};
    EXPECT_EQ(error_of([&] { return lock.try_lock(); }), errc::protocol_error);
    EXPECT_FALSE(lock.owns_lock());
    EXPECT_EQ(redisCommand(context.get(), "EXEC"), nullptr) << "its transaction is gone";
    EXPECT_FALSE(redis.exists(key));
  }
}

TEST_F(MisusedContext, WithRepliesUnderWayTakesNothing) {
  for (const std::string reply :
       {"SET x 1", "PING", "INCR y", "ECHO redis_lock:1", "GET nothing", "NO-SUCH-COMMAND"}) {
    for (int count = 1; count <= 5; ++count) {
      const bool is_held = count % 2 == 0;
      if (is_held) held_by_somebody();
      connect();
      for (int i = 0; i < count; ++i) send(reply);
      Lock lock{context.get(), name, leased_for(redis_lock::no_expiry)};
      EXPECT_THAT(message_of<Error>([&] { return lock.try_lock(); }),
                  ::testing::HasSubstr("had unread replies to your own commands"));
      EXPECT_FALSE(lock.owns_lock());
      EXPECT_EQ(redis.string("GET", key).value_or(""), is_held ? "somebody" : "");
      // The next command of the owner fails, rather than getting a reply to another one.
      EXPECT_EQ(redisCommand(context.get(), "PING"), nullptr);
      EXPECT_NE(context->err, 0);
      redis.integer("DEL", key);
    }
  }
}

TEST_F(MisusedContext, WithAPendingErrorThatLooksLikeARefusalTakesNothing) {
  connect();
  send("EVAL return{err='BUSY'} 0");
  Lock lock{context.get(), name, 30s};
  EXPECT_EQ(error_of([&] { return lock.try_lock(); }), errc::protocol_error);
  EXPECT_FALSE(redis.exists(key));
  EXPECT_NE(context->err, 0);
}

TEST_F(MisusedContext, WithTheRepliesOfAnEarlierAttemptTakesNothing) {
  held_by_somebody();
  const Proxy proxy{with_all_rights(redis_lock::Endpoint::parse(test_uri()))};
  context = connect_hiredis(proxy.endpoint());
  Lock lock{context.get(), name, 30s};
  EXPECT_FALSE(lock.try_lock());
  for (const auto& command : proxy.commands()) {
    if (command.front() == "ECHO") send("ECHO " + command.back());
  }
  send("SET x 1");
  send("INCR y");
  EXPECT_EQ(error_of([&] { return lock.try_lock(); }), errc::protocol_error);
  EXPECT_FALSE(lock.owns_lock());
}

/// The first error may be the late reply to the owner. One more reply would then be on its way.
TEST_F(MisusedContext, IsShutDownIfErrorsHideWhoseRepliesHaveArrived) {
  const FakeServer busy{
      FakeServer::each_command([](const Command&) { return "-BUSY script\r\n"; })};
  context = connect_hiredis(busy.endpoint());
  EXPECT_EQ(error_of([&] { return Lock{context.get(), name, 30s}.try_lock(); }),
            errc::server_error);
  EXPECT_NE(context->err, 0);
}

TEST_F(MisusedContext, IsShutDownIfItsOwnersUnreadErrorNamesEcho) {
  connect();
  send("ECHO");
  EXPECT_EQ(error_of([&] { return Lock{context.get(), name, 30s}.try_lock(); }),
            errc::protocol_error);
  EXPECT_NE(context->err, 0);
}

TEST_F(BorrowedContext, LeavesNoReplyUnreadAfterAnError) {
  held_by_somebody();
  redis.command("SET", signal, "a string");
  Lock lock{context.get(), name, 30s};
  EXPECT_EQ(error_of([&] { return lock.try_lock_for(1s); }), errc::server_error);
}

TEST_F(BorrowedContext, IsNeitherReconnectedNorFreedAfterClosing) {
  broken = true;
  const RedisServer server;
  context = connect_to_lend(server.endpoint());
  Lock lock{context.get(), name, leased_for(60s)};
  lock.lock();
  const auto descriptor = context->fd;
  Redis{server.endpoint()}.command("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes");
  EXPECT_EQ(error_of([&] { lock.extend(); }), errc::connection_failed);
  EXPECT_EQ(error_of([&] { lock.extend(); }), errc::connection_failed);
  EXPECT_NE(context->err, 0) << "the error flag is the owner's to see";
  EXPECT_EQ(context->fd, descriptor);
  std::error_code error;
  lock.unlock(error);
  EXPECT_EQ(error, errc::connection_failed);
}

TEST_F(BorrowedContext, OfAFrozenServerTimesOut) {
  broken = true;
  RedisServer server;
  context = connect_to_lend(server.endpoint());
  redisSetTimeout(context.get(), timeval{0, 200'000});
  Lock lock{context.get(), name, 30s};
  server.pause();
  const Stopwatch watch;
  EXPECT_EQ(error_of([&] { return lock.try_lock(); }), errc::timed_out);
  EXPECT_LT(watch.elapsed(), soon);
  server.resume();
  EXPECT_THAT(error_of([&] { return lock.try_lock(); }),
              ::testing::AnyOf(errc::timed_out, errc::connection_failed))
      << "a context that owes replies is not used again";
}

TEST_F(BorrowedContext, ReportsAnEndedLeaseAlthoughItsKeyHasSurvived) {
  Lock lock{context.get(), name, leased_for(expiring_lease)};
  lock.lock();
  redis.command("PERSIST", key);
  sleep_past(lock.expires_at() + clock_error);
  std::error_code error;
  lock.unlock(error);
  EXPECT_EQ(error, errc::lease_lost);
}

/// A context as redisConnect() returns it, to a server that the test may disturb.
class BorrowedContextWithoutTimeout : public ::testing::Test {
 protected:
  BorrowedContextWithoutTimeout() { redisSetTimeout(context.get(), timeval{}); }

  RedisServer server;
  Redis redis{server.endpoint()};
  const Context context = connect_to_lend(server.endpoint());
  Lock lock{context.get(), "name", 30s};
};

TEST_F(BorrowedContextWithoutTimeout, SurvivesAStall) {
  const auto stall = [&] { redis.command("CLIENT", "PAUSE", "1300"); };
  stall();
  lock.lock();
  stall();
  lock.unlock();
  EXPECT_FALSE(lock.locked());
  stall();
  EXPECT_TRUE(lock.try_lock_for(10s));
}

TEST_F(BorrowedContextWithoutTimeout, KeepsTheDeadlineOfATimedCall) {
  server.pause();
  const Stopwatch watch;
  EXPECT_EQ(error_of([&] { return lock.try_lock_for(100ms); }), errc::timed_out);
  EXPECT_LT(watch.elapsed(), redis_lock::Endpoint{}.retry_for);
  server.resume();
}

TEST_F(BorrowedContextWithoutTimeout, RecoversFromAFailedUnlockAsTheManualSays) {
  lock.lock();
  redis.command("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes");
  std::error_code error;
  lock.unlock(error);
  EXPECT_EQ(error, errc::connection_failed);
  ASSERT_NE(context->err, 0);
  ASSERT_EQ(redisReconnect(context.get()), REDIS_OK);
  EXPECT_TRUE(lock.reset(lock.id()));
  EXPECT_TRUE(lock.try_lock());
}

TEST_F(BorrowedContextWithoutTimeout, ReportsNoauthImmediately) {
  redis.command("CONFIG", "SET", "requirepass", "secret");
  ASSERT_EQ(redisReconnect(context.get()), REDIS_OK);
  const Stopwatch watch;
  EXPECT_EQ(error_of([&] { lock.lock(); }), errc::authentication_failed);
  EXPECT_LT(watch.elapsed(), redis_lock::Endpoint{}.retry_for);
}

TEST_F(BorrowedContextWithoutTimeout, ReportsBusyImmediately) {
  redis.command("CONFIG", "SET", "lua-time-limit", "1");
  const auto other = connect_hiredis(server.endpoint());
  const auto script = in_background(
      [&] { freeReplyObject(redisCommand(other.get(), "EVAL %s 0", "while true do end")); });
  EXPECT_TRUE(eventually([&] { return redis.try_command("PING").is_error(); }));
  const Stopwatch watch;
  EXPECT_THAT(message_of<Error>([&] { return lock.try_lock(); }), ::testing::HasSubstr("BUSY"));
  EXPECT_LT(watch.elapsed(), redis_lock::Endpoint{}.retry_for);
  redis.command("SCRIPT", "KILL");
}

TEST(BorrowedContextWithoutEcho, IsRefusedAndUnchanged) {
  const RedisServer server{any_transport, {"--rename-command", "ECHO", ""}};
  const auto context = connect_to_lend(server.endpoint());
  Lock lock{context.get(), "name", 30s};
  EXPECT_THAT(message_of<Error>([&] { return lock.try_lock(); }), ::testing::HasSubstr("ECHO"));
  const std::unique_ptr<void, decltype(&freeReplyObject)> reply{redisCommand(context.get(), "PING"),
                                                                freeReplyObject};
  ASSERT_NE(reply, nullptr) << context->errstr;
  EXPECT_STREQ(static_cast<redisReply*>(reply.get())->str, "PONG");
}

TEST(BorrowedLock, CannotReleaseTheLockOfItsSuccessor) {
  const RedisServer server;
  const auto context = connect_hiredis(server.endpoint());
  Lock former{context.get(), "name", leased_for(1h)}, next{context.get(), "name", leased_for(1h)};
  former.lock();
  next.reset();
  next.lock();
  std::error_code error;
  former.unlock(error);
  EXPECT_EQ(error, errc::lease_lost);
  EXPECT_EQ(next.owner(), next.id());
}

TEST(RefusedContext, ReportsTheErrorAfterWhichTheServerHasFallenSilent) {
  for (const std::string reply : {"-DENIED protected mode\r\n", "+stale\r\n"}) {
    const FakeServer server{FakeServer::always(reply)};
    const auto context = connect_to_lend(server.endpoint());
    redisSetTimeout(context.get(), timeval{1, 0});
    Lock lock{context.get(), "name", 30s};
    const auto attempt = [&] { return lock.try_lock(); };
    if (reply.front() == '-') {
      EXPECT_THAT(message_of(attempt), HasSubstr("protected mode"));
    } else {
      EXPECT_EQ(error_of(attempt), errc::timed_out);
    }
    EXPECT_NE(context->err, 0) << "its owner must not read the lock's replies";
  }
}

}  // namespace
}  // namespace redis_lock_test
