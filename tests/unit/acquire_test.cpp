// The waiting algorithm over a Redis in memory, in virtual time.

#include "one_waiter.hpp"

namespace redis_lock_test {
namespace {

using Waiting = OneWaiter;
using LateGrant = OneWaiter;
using TooShortALease = OneWaiter;
using Confirmation = OneWaiter;
using Deadline = OneWaiter;
using Cancelling = OneWaiter;
using Refusal = OneWaiter;

TEST_F(Waiting, TakesOneExchangeForEachAttempt) {
  redis.hold("somebody");
  redis.in(100ms, [&] { redis.free(); });
  ASSERT_TRUE(acquire(30s));
  EXPECT_EQ(now(), 100) << "the moment of the release";
  ASSERT_EQ(redis.exchanges.size(), 3U);
  EXPECT_THAT(redis.exchanges[0].commands,
              ElementsAre(Command{"SET", "lock:n", "mine", "NX", "PX", "30000"},
                          Command{"PTTL", "lock:n"}));
  EXPECT_EQ(redis.exchanges[0].wait, 0ms);
  // Between the two, GET has told that a lock without expiry is a lock at all.
  EXPECT_THAT(redis.exchanges[2].commands,
              ElementsAre(Command{"BLPOP", "lock-signal:n", "3.000"},
                          Command{"SET", "lock:n", "mine", "NX", "PX", "30000"},
                          Command{"PTTL", "lock:n"}));
  EXPECT_EQ(redis.exchanges[2].wait, 3000ms);
}

TEST_F(Waiting, WithoutExpirySendsNoPx) {
  redis.hold_for(100ms);
  EXPECT_EQ(acquire(no_expiry), never);
  EXPECT_THAT(redis.exchanges.at(0).commands.at(0), ElementsAre("SET", "lock:n", "mine", "NX"));
  EXPECT_THAT(redis.exchanges.at(1).commands.at(1), ElementsAre("SET", "lock:n", "mine", "NX"));
}

TEST_F(Waiting, CountsTheLeaseFromBeforeTheWrite) {
  redis.request_delay = 100ms;
  redis.reply_delay = 200ms;
  redis.hold_for(4000ms);
  EXPECT_EQ(ms(acquire(30s)), 300 + 3300 + 30'000);  // after the first attempt and one BLPOP
  EXPECT_EQ(now(), 4200);
}

TEST_F(Waiting, NoticesALostSignalAfterOneBlockTime) {
  redis.hold("somebody");
  redis.in(1s, [&] { redis.hold("somebody", 0ms); });
  ASSERT_TRUE(acquire(30s));
  EXPECT_EQ(now(), 3000);
}

TEST_F(Waiting, ContinuesWhenSomebodyElseWasFaster) {
  redis.hold("somebody", 30s);
  redis.in(500ms, [&] {
    redis.free();
    redis.hold("faster", 2s);
  });
  ASSERT_TRUE(acquire(30s));
  EXPECT_EQ(now(), 2505) << "behind its lease";
}

TEST_F(Waiting, ContinuesWhenTheServerUnblocksIt) {
  redis.hold("somebody", 30s);
  redis.reply_override = [&](const Exchange& exchange) -> std::optional<Replies> {
    if (!exchange.waits()) return {};
    redis.reply_override = nullptr;
    return Replies{error("UNBLOCKED client unblocked via CLIENT UNBLOCK"), nil(), integer(30'000)};
  };
  redis.in(50ms, [&] { redis.free(); });
  ASSERT_TRUE(acquire(30s));
  EXPECT_EQ(now(), 50);
}

TEST_F(Waiting, PausesWhileTheClusterMovesTheKeys) {
  redis.hold("somebody", 30s);
  redis.reply_override = [](const Exchange& exchange) -> std::optional<Replies> {
    if (!exchange.waits()) return {};
    return Replies{error("ASK 1 host:1"), nil(), integer(9000)};
  };
  EXPECT_FALSE(acquire(30s, start + 120ms));
  EXPECT_THAT(redis.pauses, ElementsAre(50ms, 50ms, 50ms));
  EXPECT_THAT(redis.blpop_timeouts(), ElementsAre("0.120", "0.070", "0.020"));
  redis.cancelled_at = FakeClock::time + 70ms;
  EXPECT_FALSE(acquire(30s));
  EXPECT_EQ(redis.blpop_timeouts().size(), 5U) << "none behind the pause in which it was cancelled";
}

TEST_F(LateGrant, IsFreedByTheReleaseScript) {
  redis.request_delay = 2s;  // so the server's lease begins when that of the waiter is long over
  redis.in(1s, [&] { redis.request_delay = 0ms; });
  ASSERT_TRUE(acquire(900ms));
  EXPECT_THAT(redis.exchanges.at(1).commands,
              ElementsAre(Command{"EVALSHA", std::string(release_script.digest), "2", "lock:n",
                                  "lock-signal:n", "mine", "1000"}));
  EXPECT_TRUE(redis.exchanges.at(2).waits());
  EXPECT_EQ(now(), 2000) << "the signal of its own release should wake it";
}

TEST_F(LateGrant, DoesNotCountOnceAnotherHoldsTheLock) {
  redis.hold("somebody", 30s);
  redis.in(100ms, [&] {
    redis.free();
    redis.delay_next_reply = 2s;
  });
  redis.in(1500ms, [&] { redis.hold("another", 1s); });  // the grant was over at 1 s
  const auto lease_end = acquire(900ms);
  EXPECT_EQ(now(), 2505);
  EXPECT_GT(ms(lease_end), now());
  EXPECT_EQ(redis.holder(), "mine");
}

TEST_F(LateGrant, ExactlyAtItsLeaseEndIsReleased) {
  redis.delay_next_reply = 900ms;
  EXPECT_FALSE(acquire(900ms, start + 900ms));
  EXPECT_EQ(redis.count(extend_script), 0U) << "there is nothing left to extend";
  EXPECT_EQ(redis.count(release_script), 1U);
}

TEST_F(LateGrant, IsReleasedIfItsConfirmationArrivesAfterTheLease) {
  redis.hold_for(700ms);
  redis.before_commands = [&](const Exchange& exchange) {
    if (exchange.calls(extend_script)) {
      redis.delay_next_reply = 900ms;
      redis.before_commands = nullptr;
    }
  };
  const auto lease_end = acquire(900ms);
  EXPECT_EQ(redis.count(release_script), 1U);
  EXPECT_GT(ms(lease_end), now());
  EXPECT_GE(now(), 1600);
}

/// The parameter is the way in which the caller has given its limit.
class LateGrantOfTimedWait : public OneWaiter, public ::testing::WithParamInterface<std::string> {
 protected:
  std::optional<Time> acquire_within(milliseconds limit) {
    if (GetParam() == "Duration") return acquire(30s, start + limit);
    const std::function<Time()> on_callers_clock = [&] {  // as to_library_time() converts it
      return FakeClock::time < start + limit ? start + limit : Time::min();
    };
    const bool may_move = GetParam() == "SystemClock";
    return Acquisition{redis.keys, "mine", 30s, "1000", {on_callers_clock, may_move}}.run(redis);
  }
};
INSTANTIATE_TEST_SUITE_P(, LateGrantOfTimedWait,
                         ::testing::Values("Duration", "SteadyClock", "SystemClock"),
                         [](const auto& test) { return test.param; });

TEST_P(LateGrantOfTimedWait, AfterTheDeadlineOfTheCallerIsReleased) {
  redis.hold("somebody", 50ms);
  redis.in(10ms, [&] { redis.delay_next_reply = 500ms; });
  EXPECT_FALSE(acquire_within(200ms));
  EXPECT_EQ(redis.holder(), "");
  EXPECT_TRUE(redis.has_signal());
}

TEST_P(LateGrantOfTimedWait, OfTheLastAttemptCountsHoweverDistantTheServerIs) {
  redis.request_delay = redis.reply_delay = 300ms;
  redis.blocks_longer = 100ms;
  redis.hold("somebody", 1min);
  redis.in(1s, [&] { (void)redis.run({"DEL", "lock:n"}); });
  EXPECT_TRUE(acquire_within(2s));
  EXPECT_EQ(now(), GetParam() == "SystemClock" ? 2300 : 2700) << "that clock is read each second";
}

TEST_P(LateGrantOfTimedWait, OfTheFirstAttemptCountsDespiteTheDeadline) {
  redis.delay_next_reply = 500ms;
  EXPECT_EQ(ms(acquire_within(200ms)), 30'000);
}

TEST_F(TooShortALease, IsAnErrorAndLeavesNothingHeld) {
  redis.request_delay = redis.reply_delay = 30ms;
  for (const auto deadline : {never, Time::min(), start + 10s}) {
    const auto failure = failure_to_acquire(45ms, deadline);
    EXPECT_EQ(failure.code(), errc::timed_out);
    EXPECT_FALSE(failure.is_transient());
    EXPECT_THAT(failure.what(),
                StartsWith("the lease of 45 ms is over before the answer comes, after 6"));
    EXPECT_EQ(redis.holder(), "");
  }
  EXPECT_EQ(redis.exchanges.size(), 3U * 4);
  redis.hold("somebody", 200ms);
  EXPECT_EQ(failure_to_acquire(45ms).code(), errc::timed_out) << "after a wait, too";
  EXPECT_EQ(redis.holder(), "");
}

TEST_F(TooShortALease, IsTriedAgainAfterAPause) {
  redis.delay_next_reply = 100ms;
  EXPECT_EQ(ms(acquire(45ms, Time::min())), 100 + 45);
}

TEST_F(Confirmation, IsNotNeededWithTwoThirdsLeft) {
  for (const auto expire : {900ms, no_expiry}) {
    redis.hold_for(300ms);
    EXPECT_TRUE(acquire(expire));
  }
  EXPECT_EQ(redis.count(extend_script), 0U);
}

TEST_F(Confirmation, TakesOneExtensionWithLessThanTwoThirdsLeft) {
  redis.request_delay = 10ms;
  redis.reply_delay = 20ms;
  redis.hold_for(311ms);
  EXPECT_EQ(ms(acquire(900ms)), 331 + 900) << "counted from before the extend";
  ASSERT_EQ(redis.exchanges.size(), 3U);
  EXPECT_THAT(redis.exchanges[2].commands,
              ElementsAre(Command{"EVALSHA", std::string(extend_script.digest), "1", "lock:n",
                                  "mine", "900", ""}));
}

TEST_F(Confirmation, ThatIsRefusedContinuesTheWait) {
  redis.hold("somebody", 30s);
  redis.in(400ms, [&] {
    redis.free();
    redis.delay_next_reply = 300ms;
  });
  redis.in(500ms, [&] { redis.hold("thief", 1s); });
  const auto lease_end = acquire(900ms);
  EXPECT_TRUE(redis.exchanges.at(2).calls(extend_script));
  EXPECT_GE(now(), 1500);
  EXPECT_GT(ms(lease_end), now());
  EXPECT_EQ(redis.holder(), "mine");
}

TEST_F(Confirmation, ThatFindsNoExpiryReleasesTheLock) {
  redis.hold("somebody", 30s);
  redis.in(400ms, [&] {
    redis.free();
    redis.delay_next_reply = 300ms;
  });
  redis.in(500ms, [&] { redis.hold("mine"); });  // PERSIST, by whomever
  ASSERT_TRUE(acquire(900ms));
  EXPECT_EQ(redis.count(release_script), 1U);
  EXPECT_EQ(now(), 700);
}

TEST_F(Deadline, InThePastTriesOnce) {
  redis.hold("somebody", 30s);
  for (const auto deadline : {start, Time::min()}) EXPECT_FALSE(acquire(30s, deadline));
  EXPECT_EQ(redis.exchanges.size(), 2U);
  redis.free();
  EXPECT_TRUE(acquire(30s, Time::min()));
}

TEST_F(Deadline, IsKeptAndNeverEarly) {
  using std::chrono::nanoseconds;
  redis.hold("somebody", 1h);
  for (const nanoseconds patience : {nanoseconds{1}, nanoseconds{1ms}, nanoseconds{250ms},
                                     nanoseconds{250'000'001}, nanoseconds{10s}}) {
    const auto deadline = FakeClock::time + patience;
    EXPECT_FALSE(acquire(30s, deadline));
    EXPECT_GE(ms(FakeClock::time), ms(deadline));
    EXPECT_LT(ms(FakeClock::time), ms(deadline) + 1);
  }
}

TEST_F(Deadline, IsNotMovedBySignals) {
  redis.hold("somebody", 1h);
  for (auto time = 10ms; time < 600ms; time += 10ms) redis.in(time, [&] { redis.signal(); });
  EXPECT_FALSE(acquire(30s, start + 505ms));
  EXPECT_EQ(now(), 505);
  EXPECT_EQ(redis.blpop_timeouts().size(), 51U)
      << "a look removes only what is there before it waits";
}

TEST_F(Deadline, StillAllowsALockFreedExactlyThen) {
  redis.hold_for(500ms);
  EXPECT_TRUE(acquire(30s, start + 500ms));
}

TEST_F(Cancelling, EndsTheWaitAfterTheCurrentBlpop) {
  redis.hold("somebody", 30s);
  redis.cancelled_at = start + 3100ms;
  EXPECT_FALSE(acquire(30s));
  EXPECT_EQ(redis.blpop_timeouts().size(), 2U);
  EXPECT_FALSE(acquire(30s));
  EXPECT_EQ(redis.blpop_timeouts().size(), 2U) << "it was cancelled before";
  redis.free();
  EXPECT_TRUE(acquire(30s)) << "a grant is not thrown away";
}

TEST_F(Cancelling, OfALateGrantReleasesIt) {
  redis.request_delay = 2s;
  redis.cancelled_at = start + 1s;
  redis.in(1s, [&] { redis.request_delay = 0ms; });
  EXPECT_FALSE(acquire(900ms));
  EXPECT_EQ(redis.holder(), "");
}

TEST_F(Refusal, ForAWrongKeyTypeQuotesTheServer) {
  redis.put("lock:n", array({string("1")}));
  for (const auto deadline : {never, start}) {
    const auto failure = failure_to_acquire(30s, deadline);
    EXPECT_EQ(failure.code(), errc::server_error);
    EXPECT_FALSE(failure.is_transient());
    EXPECT_STREQ(failure.what(),
                 "WRONGTYPE Operation against a key holding the wrong kind of value");
  }
  EXPECT_THAT(redis.blpop_timeouts(), IsEmpty());
}

TEST_F(Refusal, OfReleasesIsAnErrorOfTheFirstAttempt) {
  for (const std::string words :
       {"ERR This instance has Lua scripting support disabled", "ERR unknown command 'evalsha'",
        "ERR Could not find scripting engine 'lua'", "CROSSSLOT Keys in request"}) {
    for (const bool is_held : {false, true}) {
      if (is_held) redis.hold("somebody");
      redis.capabilities().runs_scripts = false;
      redis.reply_override = [&](const Exchange& exchange) {
        Replies replies;
        for (const auto& command : exchange.commands)
          replies.push_back(command.front() == "evalsha" ? error(words) : redis.run(command));
        return replies;
      };
      const auto failure = failure_to_acquire(no_expiry);
      EXPECT_EQ(failure.code(), errc::server_error);
      EXPECT_THAT(failure.what(), StartsWith(words));
      EXPECT_EQ(redis.holder(), is_held ? "somebody" : "");
      redis.free();
    }
  }
}

TEST_F(Refusal, OfReleasesDeletesTheKeyOnlyWhileMostOfTheLeaseIsLeft) {
  milliseconds pause{};
  redis.reply_override = [&](const Exchange& exchange) -> std::optional<Replies> {
    if (!exchange.asks("SET")) return std::nullopt;
    Replies replies;
    for (const auto& command : exchange.commands) {
      replies.push_back(command.front() == "evalsha" ? error("ERR unknown command 'evalsha'")
                                                     : redis.run(command));
    }
    FakeClock::time += pause;
    if (pause > 30s) redis.hold("next");
    return replies;
  };
  const auto holder_after = [&](milliseconds time) {
    pause = time;
    redis.free();
    redis.capabilities().runs_scripts = false;
    EXPECT_EQ(failure_to_acquire(30s).code(), errc::server_error);
    return redis.holder();
  };
  EXPECT_EQ(holder_after(9s), "");
  EXPECT_EQ(holder_after(11s), "mine");
  EXPECT_EQ(holder_after(31s), "next");
}

TEST_F(Refusal, OfScriptsIsCheckedOncePerConnection) {
  redis.capabilities().runs_scripts = false;
  for (int i = 0; i < 2; ++i) {
    redis.free();
    EXPECT_TRUE(acquire(30s)) << "the server may not know the script";
  }
  EXPECT_TRUE(redis.exchanges.front().asks("evalsha"));
  EXPECT_FALSE(redis.exchanges.back().asks("evalsha"));
}

TEST_F(Refusal, IsCheckedOnceForALockWithoutExpiry) {
  redis.hold("somebody");
  EXPECT_FALSE(acquire(30s, start + 10s));
  const auto asks = std::count_if(redis.exchanges.begin(), redis.exchanges.end(),
                                  [](const Exchange& exchange) { return exchange.asks("GET"); });
  EXPECT_EQ(asks, 1);
}

TEST_F(Refusal, OfTheBlpopReleasesTheGrantThatFollowsIt) {
  redis.hold("somebody", 30s);
  redis.put("lock-signal:n", string("no list"));
  redis.request_delay = 1s;
  redis.in(1500ms, [&] { redis.hold("somebody", 0ms); });
  auto one = acquisition(30s);
  const auto failure = failure_of(one);
  EXPECT_EQ(failure.code(), errc::server_error);
  EXPECT_FALSE(failure.is_transient());
  EXPECT_THAT(failure.what(), StartsWith("WRONGTYPE"));
  EXPECT_EQ(redis.count(release_script), 1U);
  EXPECT_EQ(redis.holder(), "");
}

TEST_F(Refusal, QuotesTheServerAndKeepsWhetherItIsTransient) {
  for (const std::string words : {"LOADING Redis is loading the dataset in memory", "ERR syntax"}) {
    for (const bool is_of_set : {true, false}) {
      redis.reply_override = [&](const Exchange& exchange) {
        if (is_of_set) return Replies{error(words), integer(-2)};
        return exchange.waits() ? Replies{error(words), nil(), integer(9)}
                                : Replies{nil(), integer(9)};
      };
      const auto failure = failure_to_acquire(30s);
      EXPECT_EQ(failure.code(), errc::server_error);
      EXPECT_EQ(failure.is_transient(), words[0] == 'L') << words;
      EXPECT_EQ(failure.what(), words);
    }
  }
}

TEST_F(Refusal, ByAnUnexpectedReplyIsAProtocolError) {
  struct Row {
    Replies first, waiting;
    std::string culprit;
    bool leaves_doubt = false;  // a SET that was not answered by OK has not been granted
  };
  const Replies busy{nil(), integer(9)};
  for (const auto& row : {
           Row{{status("QUEUED"), status("QUEUED")}, {}, "SET"},
           Row{{string("OK"), integer(-2)}, {}, "SET"},
           Row{{nil(), status("QUEUED")}, {}, "PTTL"},
           Row{{nil(), nil()}, {}, "PTTL"},
           Row{{status("OK"), status("QUEUED")}, {}, "PTTL", true},
           Row{busy, {status("QUEUED"), nil(), integer(9)}, "BLPOP"},
           Row{busy, {integer(1), nil(), integer(9)}, "BLPOP"},
           Row{busy, {nil(), status("QUEUED"), integer(9)}, "SET"},
       }) {
    redis.reply_override = [&row](const Exchange& exchange) {
      return exchange.waits() ? row.waiting : row.first;
    };
    auto one = acquisition(30s);
    const auto failure = failure_of(one);
    EXPECT_EQ(failure.code(), errc::protocol_error);
    EXPECT_FALSE(failure.is_transient());
    EXPECT_EQ(failure.what(), "unexpected reply to " + row.culprit);
    EXPECT_EQ(one.id_may_hold_lock(), row.leaves_doubt) << row.culprit;
  }
}

class SplitKeys : public Steps {
 protected:
  SplitKeys() : Steps({"lock:n", "lock-signal:n", "lock-fence:n"}) { begin(); }
  const Replies refusal{error("TRYAGAIN Multiple keys request during rehashing of slot"),
                        integer(-2)};
};

TEST_F(SplitKeys, AreRetriedAfterAPause) {
  EXPECT_EQ(answer(refusal).action, Action::pause);
  EXPECT_EQ(acquisition().on_pause_end(start, false).action, Action::exchange);
  EXPECT_EQ(answer({string("1"), integer(30'000)}).action, Action::acquired);
}

TEST_F(SplitKeys, AreNotRetriedAfterACancellation) {
  EXPECT_EQ(answer(refusal, 0ms, /*is_cancelled=*/true).action, Action::done);
}

class UnusedGrant : public Steps {
 protected:
  UnusedGrant() : Steps({"lock:n", "lock-signal:n"}) {}
};

TEST_F(UnusedGrant, StaysInDoubtIfItsReleaseIsRefused) {
  make(30s, start + 1s);
  begin();
  answer({nil(), integer(500)});
  answer({nil(), status("OK"), integer(30'000)}, 10s);
  ASSERT_TRUE(acquisition().is_releasing_after_giving_up());
  EXPECT_THROW(answer({error("LOADING Redis is loading")}, 10s), Failure);
  EXPECT_TRUE(acquisition().id_may_hold_lock());
}

}  // namespace
}  // namespace redis_lock_test
