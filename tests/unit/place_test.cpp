// Waits that keep their place in line, step by step: without a server, a thread or a clock.

#include <redis_lock/detail/lock/lookout.hpp>
#include <redis_lock/detail/protocol/checked.hpp>

#include "one_waiter.hpp"

namespace redis_lock_test {
namespace {

using redis_lock::Options;
using ::testing::_;
using ::testing::ElementsAreArray;
using ::testing::Pair;
using namespace redis_lock::detail;

/// Knows when the lock was certainly not granted yet.
class KnownPlace final : public Place {
 public:
  [[nodiscard]] bool begin(std::string_view id, milliseconds left) noexcept override {
    begun.emplace_back(id, left);
    return is_taken = has_thread;
  }
  Time end() noexcept override {
    is_taken = false;
    return not_before;
  }
  [[nodiscard]] Time good_until(Time) const noexcept override { return never; }

  std::vector<std::pair<std::string, milliseconds>> begun;
  Time not_before{};
  bool has_thread = true, is_taken = false;
};

const Reply first_in_line = array({string("lock-signal:n"), string("1")});
const Reply all_in_line = array({string("lock-signal:n"), string("0")});

class InPlace : public Steps {
 protected:
  InPlace() : Steps(keys_of("n", Options{}, Keys::Kind::lock)) {}

  /// Begins to wait for a lock that another one holds for 20 s.
  Step wait(milliseconds expire, Time deadline = never, bool is_renewed = true) {
    make(expire, deadline).keep(place, is_renewed);
    begin();
    return answer({nil(), integer(20'000)});
  }
  [[nodiscard]] static Command set(const char* expire) {
    return {"SET", "lock:n", "mine", "NX", "PX", expire};
  }

  KnownPlace place;
};

TEST_F(InPlace, WaitsAsLongAsItsCallerMay) {
  EXPECT_EQ(wait(30s).time, 24h);
  EXPECT_THAT(place.begun, ElementsAre(Pair("mine", 20s)));
  EXPECT_THAT(sent(), ElementsAre(Command{"BLPOP", "lock-signal:n", "86400.000"}, set("4500"),
                                  Command{"PTTL", "lock:n"}));
  EXPECT_EQ(wait(30s, start + 7s).time, 7s);
  place.has_thread = false;
  EXPECT_EQ(wait(30s).time, 3s) << "nothing looks after it";
}

TEST_F(InPlace, IsLeftBeforeItsIdIsReplaced) {
  wait(30s);
  EXPECT_TRUE(place.is_taken);
  acquisition().failed();
  EXPECT_FALSE(place.is_taken) << "another thread would read the id";
}

TEST_F(InPlace, CountsItsFirstLeaseFromWhenTheLockWasAnothers) {
  wait(30s);
  place.not_before = start + 58s;
  const auto step = answer({first_in_line, status("OK"), integer(4500)}, 60s);
  EXPECT_EQ(step.action, Action::acquired) << "with no round trip more";
  EXPECT_EQ(step.lease_end, start + 58s + 4500ms);
  EXPECT_EQ(acquisition().granted_lease(), 4500ms) << "somebody extends it soon";
}

TEST_F(InPlace, ExtendsALeaseThatIsNearlyOver) {
  wait(30s);
  place.not_before = start + 56s;
  answer({first_in_line, status("OK"), integer(4500)}, 60s);
  EXPECT_THAT(sent(), ElementsAre(call_of(extend_script, {"lock:n", "mine", "30000"})));
  EXPECT_EQ(answer({integer(0)}, 60s).lease_end, start + 90s);
  EXPECT_EQ(acquisition().granted_lease(), 30s);
}

TEST_F(InPlace, ExtendsTheFirstLeaseIfNobodyElseDoes) {
  wait(30s, never, false);
  place.not_before = start + 60s;
  answer({first_in_line, status("OK"), integer(4500)}, 60s);
  EXPECT_THAT(sent(), ElementsAre(call_of(extend_script, {"lock:n", "mine", "30000"})));
  wait(no_expiry, never, false);
  EXPECT_EQ(sent()[1], set("4500")) << "a waiter that is stopped must not get it for good";
  answer({first_in_line, status("OK"), integer(4500)}, 60s);
  EXPECT_THAT(sent(), ElementsAre(call_of(extend_script, {"lock:n", "mine", ""})));
  EXPECT_EQ(answer({integer(0)}, 60s).lease_end, never);
}

TEST_F(InPlace, CallsTheOthersBehindItIfItWasWokenInVain) {
  wait(30s);
  answer({first_in_line, nil(), integer(900)}, 10s);
  const Command rally{"EVAL", std::string{look_script.text}, "2", "lock:n", "lock-signal:n", "1000",
                      "rally"};
  EXPECT_THAT(sent(),
              ElementsAre(rally, call_of(look_script, {"lock:n", "lock-signal:n", "1000", "look"}),
                          ElementsAre("BLPOP", _, _), set("4500"), Command{"PTTL", "lock:n"}));
  answer({integer(0), integer(1), all_in_line, nil(), integer(900)}, 20s);
  EXPECT_THAT(sent().front(), ElementsAre("BLPOP", _, _)) << "it was called itself";
  answer({first_in_line, nil(), integer(900)}, 20s);
  EXPECT_EQ(sent().front(), rally) << "it has still waited for long";
}

TEST_F(InPlace, LetsThoseBeforeItQueueFirstIfAllAreCalled) {
  const auto seventh = array({string("lock-signal:n"), string("-6")});
  wait(30s);
  const auto step = answer({seventh, nil(), integer(900)}, 10s);
  EXPECT_EQ(step.action, Action::pause);
  EXPECT_EQ(step.time, 12ms);
  EXPECT_EQ(acquisition().rested(start + 10s + step.time, false).time, 24h);
  wait(30s, start + 10s + 5ms);
  EXPECT_EQ(answer({seventh, nil(), integer(900)}, 10s).time, 5ms) << "not past its deadline";
}

TEST_F(InPlace, RemovesAStaleSignal) {
  wait(30s);
  answer({first_in_line, nil(), integer(900)}, 1ms);
  EXPECT_THAT(sent().front(),
              ElementsAreArray(call_of(look_script, {"lock:n", "lock-signal:n", "1000", "look"})));
}

TEST_F(InPlace, QueuesBehindItsOwnRelease) {
  const auto release = release_call(keys, "earlier", "1000");
  for (const bool has_run : {false, true}) {
    std::atomic<bool> has_ended{false};
    make(30s, Time::min()).follow(release, has_ended);
    begin();
    EXPECT_THAT(sent(), ElementsAre(Command{"BLPOP", "lock-signal:n", "0.0011"}, set("30000"),
                                    Command{"PTTL", "lock:n"}));
    EXPECT_EQ(answer({nil(), nil(), integer(9000)}).action, Action::exchange);
    EXPECT_THAT(sent().front(), ElementsAre("EVAL", std::string{release_script.text}, "2", "lock:n",
                                            "lock-signal:n", "earlier", "1000"))
        << "the first one may have been lost";
    EXPECT_THAT(sent()[1], ElementsAre("BLPOP", _, "0.0011"));
    EXPECT_EQ(answer({integer(has_run ? 3 : 0), nil(), nil(), integer(9000)}).action,
              Action::stopped)
        << "try_lock()";
    EXPECT_EQ(has_ended, !has_run);
  }
}

class Looks : public ::testing::Test {
 protected:
  /// Looks when that is due, and finds this. Returns what the look has done.
  std::string_view look(milliseconds left, const Replies& ids = {}) {
    now = schedule.due();
    schedule.ask(now, false);
    schedule.hear(left, ids, now);
    return schedule.asked;
  }

  static constexpr milliseconds is_free{-2}, has_called{-3}, has_woken{-4};
  LookSchedule schedule;
  Time now{};
};

TEST_F(Looks, CallAllWaitersBehindADeadHolder) {
  EXPECT_EQ(look(900ms, {string("dead")}), "look");
  EXPECT_EQ(schedule.due(), now + 901ms);
  EXPECT_EQ(look(is_free), "look");
  EXPECT_EQ(schedule.due(), now + 1ms) << "a waiter may have been woken just now";
  EXPECT_EQ(look(has_called), "roll");
  EXPECT_EQ(schedule.due(), now + 4ms) << "those that live queue again";
  EXPECT_EQ(look(has_woken), "wake");
  EXPECT_EQ(look(900ms, {string("next")}), "look");
}

TEST_F(Looks, TakeNoEndOfMinHoldForADeadHolder) {
  schedule.has_min_hold = true;
  look(is_free);
  EXPECT_EQ(schedule.due(), now + 10ms) << "the Client that has kept the key wakes the first";
  EXPECT_EQ(look(900ms, {string("next")}), "roll") << "which calls no waiter if the lock is held";
  EXPECT_FALSE(schedule.has_called);
}

TEST_F(Looks, EndWhenTheValueIsThere) {
  EXPECT_EQ(look(has_called), "look");
  EXPECT_TRUE(schedule.wake_ups.empty()) << "each wake-up would call all again, and plan the next";
  look(is_free);
  EXPECT_EQ(look(has_called), "roll");
  EXPECT_EQ(look(has_called), "wake") << "which frees the key";
  EXPECT_TRUE(schedule.wake_ups.empty());
}

TEST_F(Looks, LeaveAKeptKeyToItsClient) {
  const Replies kept{string("id\x1fkept")};
  look(900ms, kept);
  EXPECT_EQ(schedule.due(), now + 911ms);
  schedule.wake_ups.insert(now + 800ms);
  EXPECT_EQ(look(100ms, kept), "wake");
  EXPECT_EQ(schedule.wake_at(), now + 101ms) << "it came too early";
}

}  // namespace
}  // namespace redis_lock_test
