// When the acquisitions of a Client pause at a new server process.

#include <algorithm>
#include <chrono>
#include <string>
#include <utility>

#include <gtest/gtest.h>

#include <redis_lock/detail/protocol/acquisition.hpp>
#include <redis_lock/detail/protocol/restart_pause.hpp>

#include "replies.hpp"

namespace redis_lock_test {
namespace {

using namespace std::chrono_literals;
using redis_lock::Address;
using redis_lock::detail::Failure;
using redis_lock::detail::RestartPause;
using redis_lock::detail::RunId;
using redis_lock::detail::Time;
using std::chrono::milliseconds;

class RestartPauses : public ::testing::Test {
 protected:
  /// Lets the process `run_id` accept a write at `address`, and returns the pause that is due.
  milliseconds meet(const Address& address, const std::string& run_id, int uptime = 0) {
    now += 1ms;
    const auto info = string("# Server\r\nrun_id:" + run_id +
                             "\r\nuptime_in_seconds:" + std::to_string(uptime) + "\r\n");
    latest = pause.on_server_info(address, info, now, now);
    return std::chrono::ceil<milliseconds>(pause.pause_end(latest, now).value_or(now) - now);
  }

  /// Lets an attempt to connect fail `now`.
  void fail(Failure::Kind kind = Failure::Kind::transient) {
    pause.on_failure({redis_lock::errc::connection_failed, "failed", kind}, false, now);
  }

  const Address here{"here", 1}, there{"there", 1};
  Time now = Time{} + 1000h;
  Time broken_at = Time::min();
  RunId latest = 0;
  RestartPause pause{[this] { return broken_at; }};
};

TEST_F(RestartPauses, LastOneSecondAtANewProcessOfAKnownAddress) {
  EXPECT_EQ(meet(here, "a"), 0ms);
  EXPECT_EQ(meet(here, "b", 5000), 1s);
  now += 399ms;
  EXPECT_EQ(meet(here, "b"), 600ms);
  EXPECT_FALSE(pause.pause_end(latest, now + 600ms));
}

TEST_F(RestartPauses, SpareAProcessThatWasSeenBefore) {
  meet(here, "a");
  meet(here, "b");
  EXPECT_EQ(meet(here, "a"), 0ms);
  now += 1ms;
  fail();
  EXPECT_EQ(meet(here, "a"), 0ms);
  EXPECT_EQ(meet(there, "a"), 0ms);
}

TEST_F(RestartPauses, RecurIfAKnownProcessReplacesAnotherAfterABrokenConnection) {
  meet(here, "a");
  for (const auto* const process : {"b", "a", "b"}) {
    broken_at = now += 1min;
    EXPECT_EQ(meet(here, process, 5000), 1s);
  }
}

TEST_F(RestartPauses, NeedARecentOutageAtANewAddress) {
  meet(here, "a");
  broken_at = now;
  EXPECT_EQ(meet(there, "b"), 0ms);
  fail();
  EXPECT_EQ(meet({"third", 1}, "c", 5000), 1s);
  now += 30s;
  EXPECT_EQ(meet({"fourth", 1}, "d"), 0ms);
}

TEST_F(RestartPauses, OfANewClientFollowAnOutageOfAYoungServer) {
  fail();
  EXPECT_EQ(meet(here, "a", 9), 1s);
}

TEST_F(RestartPauses, OfANewClientFollowAHungUpHandshakeOfAYoungServer) {
  fail(Failure::Kind::hang_up);
  EXPECT_EQ(meet(here, "a", 9), 1s);
}

TEST_F(RestartPauses, OfANewClientSpareAnOldServer) {
  fail();
  fail(Failure::Kind::hang_up);
  EXPECT_EQ(meet(here, "a", 10), 0ms);
}

TEST_F(RestartPauses, OfANewClientFollowARefusalWhateverTheUptime) {
  fail(Failure::Kind::unavailable);
  EXPECT_EQ(meet(here, "a", 5000), 1s);
}

TEST_F(RestartPauses, OfANewClientDoNotFollowAnOldRefusal) {
  fail(Failure::Kind::unavailable);
  now += 30s;
  EXPECT_EQ(meet(here, "a"), 0ms);
}

TEST_F(RestartPauses, DoNotFollowAFailureThatShowsNoOutage) {
  using Kind = Failure::Kind;
  for (const auto kind : {Kind::final, Kind::connection_limit, Kind::local_delay}) fail(kind);
  pause.on_failure({redis_lock::errc::connection_failed, "closed", Kind::transient}, true, now);
  EXPECT_EQ(meet(here, "a"), 0ms);
}

TEST_F(RestartPauses, AreOffWithoutARunId) {
  meet(here, "a");
  fail();
  EXPECT_EQ(meet(here, ""), 0ms);
  EXPECT_EQ(latest, redis_lock::detail::no_run_id);
  broken_at = now + 1ms;
  EXPECT_FALSE(pause.needs_run_id_first(here, broken_at));
}

TEST_F(RestartPauses, NeedARoundTripOnlyAfterAFailureOrDuringAPause) {
  EXPECT_FALSE(pause.needs_run_id_first(here, now));
  meet(here, "a");
  EXPECT_FALSE(pause.needs_run_id_first(here, now));
  broken_at = now += 1ms;
  EXPECT_TRUE(pause.needs_run_id_first(here, now));
  meet(here, "a");
  EXPECT_FALSE(pause.needs_run_id_first(here, now));
  now += 1ms;
  fail();
  EXPECT_TRUE(pause.needs_run_id_first(here, now));
  meet(here, "b");
  EXPECT_TRUE(pause.needs_run_id_first(here, now + 999ms));
  EXPECT_FALSE(pause.needs_run_id_first(here, now + 1s));
}

TEST_F(RestartPauses, LeaveACallWhatItHadLeftButNoMoreThanTheirOwnLength) {
  for (const auto& [limit, expected] : {std::pair{0ms, 0ms},
                                        {300ms, 1300ms},
                                        {1000ms, 2000ms},
                                        {1500ms, 2000ms},
                                        {4000ms, 4000ms}}) {
    const redis_lock::detail::Deadline of_call{now + limit};
    const auto of_retries = of_call.linked_copy();
    const auto of_one_lock = of_call.linked_copy(now + 100ms);
    of_one_lock.allow_for_pause(now, now + 1s);
    EXPECT_EQ(of_call.at(), now + expected);
    EXPECT_EQ(of_retries.at(), now + expected);
    EXPECT_EQ(of_one_lock.at(), now + std::min(limit, 100ms));
  }
}

// A MultiLock on a cluster can meet the end of one master's pause right after that of another.
TEST_F(RestartPauses, NeverTakeBackTheTimeThatAnEarlierOneHasGiven) {
  const redis_lock::detail::Deadline deadline{now + 900ms};
  deadline.allow_for_pause(now, now + 1s);
  deadline.allow_for_pause(now + 1s, now + 1050ms);
  EXPECT_EQ(deadline.at(), now + 1900ms);
}

TEST_F(RestartPauses, PostponeADeadlineOnceEach) {
  const redis_lock::detail::Keys keys{"lock:job", "lock-signal:job"};
  redis_lock::detail::Commands commands;
  meet(here, "a");
  meet(here, "b");
  const auto limit = now + 100ms;
  const redis_lock::detail::Deadline deadline{limit};
  redis_lock::detail::Acquisition call{commands, keys, "id", 30s, "1000", deadline.linked_copy(),
                                       now};
  call.set_restart_pause(pause);
  const auto connect = [&] { (void)call.begin(now, {.run_id = latest}, false, &here); };
  connect();
  now += 10ms;
  connect();
  EXPECT_EQ(deadline.at(), limit + 1s);
  now += 1s;
  meet(here, "c");
  connect();
  EXPECT_EQ(deadline.at(), limit + 2s);
}

// A waiter that slept instead could miss the signal of an erased holder.
TEST_F(RestartPauses, FollowAWaitersCheckEvenOnAConnectionThatKnowsItsProcess) {
  const redis_lock::detail::Keys keys{"lock:job", "lock-signal:job"};
  redis_lock::detail::Commands commands;
  redis_lock::detail::Acquisition waiter{commands, keys, "id", 30s, "1000", Time::max(), now};
  waiter.set_restart_pause(pause);
  meet(here, "a");
  redis_lock::detail::ServerCapabilities server{true, true, true};
  server.run_id = latest;
  (void)waiter.begin(now, server, false, &here);
  (void)waiter.on_replies({{nil(), integer(5000)}, now});
  waiter.on_failure(now);

  ASSERT_EQ(meet(here, "b"), 1s);
  server.run_id = latest;
  (void)waiter.begin(now, server, false, &here);
  const auto free_lock = array({integer(1), integer(-2), string(""), integer(0), array({})});
  const auto step = waiter.on_replies(
      {{string("\nuptime_in_seconds:0"), string("\naof_enabled:0"), free_lock}, now});
  EXPECT_EQ(step.pause_or_block_time, 1s);
  EXPECT_TRUE(commands.size() == 1 && commands.is_blpop(0));
}

}  // namespace
}  // namespace redis_lock_test
