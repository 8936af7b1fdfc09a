// When a waiter keeps waiting beside a free lock, after it has reconnected.

#include <chrono>
#include <string>
#include <utility>

#include <gtest/gtest.h>

#include <redis_lock/detail/protocol/restart_rule.hpp>

#include "replies.hpp"

namespace redis_lock_test {
namespace {

using namespace std::chrono_literals;
using redis_lock::detail::ProbeResult;
using redis_lock::detail::RestartRule;
using redis_lock::detail::Time;
using std::chrono::milliseconds;

/// A waiter that has found the lock held, and whose connection has broken a minute later. It has
/// reconnected two seconds after that, to a server that has just started without any data.
class RestartRules : public ::testing::Test {
 protected:
  [[nodiscard]] RestartRule make_rule(milliseconds lease = 10s) const {
    RestartRule rule{lease};
    rule.on_lock_held(broken_at - 1min);
    rule.on_failure(broken_at);
    return rule;
  }
  [[nodiscard]] milliseconds time_to_wait() const { return make_rule().time_to_wait(replies, now); }

  static Reply info(const std::string& field) { return string("# Section\r\n" + field + "\r\n"); }
  static Reply probe(ProbeResult::State state, bool has_signal = false, Replies ids = {}) {
    return array({integer(static_cast<int>(state)), integer(-2), string(""),
                  integer(has_signal ? 1 : 0), array(std::move(ids))});
  }

  const Time broken_at = Time{} + 1000h;
  const Time now = broken_at + 2s;
  Replies replies{info("uptime_in_seconds:1"), info("aof_enabled:0"),
                  probe(ProbeResult::State::free)};
};

TEST_F(RestartRules, WaitForOneLeaseFromTheFirstFailureButAtMost30Seconds) {
  auto rule = make_rule();
  rule.on_failure(now);
  EXPECT_EQ(rule.time_to_wait(replies, now), 8s);
  EXPECT_EQ(make_rule(1h).time_to_wait(replies, now), 28s);
  EXPECT_EQ(make_rule(redis_lock::no_expiry).time_to_wait(replies, now), 28s);
}

TEST_F(RestartRules, CheckOnlyForAWaiterWhoseConnectionHasRecentlyBroken) {
  EXPECT_TRUE(make_rule().needs_check(now));
  EXPECT_FALSE(make_rule().needs_check(broken_at + 10s));

  RestartRule rule{10s};
  rule.on_failure(broken_at);
  EXPECT_FALSE(rule.needs_check(now)) << "a new caller";
  rule = make_rule();
  rule.on_lock_held(now);
  EXPECT_FALSE(rule.needs_check(now));
}

TEST_F(RestartRules, DoNotWaitForAServerThatHasRunAllTheTime) {
  replies[0] = info("uptime_in_seconds:63");
  EXPECT_EQ(time_to_wait(), 0s);
  replies[0] = info("uptime_in_seconds:62");
  EXPECT_EQ(time_to_wait(), 8s) << "the uptime may be a second too long";
}

TEST_F(RestartRules, DoNotWaitForAServerWithAnAof) {
  replies[1] = info("aof_enabled:1");
  EXPECT_EQ(time_to_wait(), 0s);
}

TEST_F(RestartRules, WaitForAServerThatDoesNotMentionAnAof) {
  for (const auto& persistence : {info("loading:0"), string("")}) {
    replies[1] = persistence;
    EXPECT_EQ(time_to_wait(), 8s) << persistence.text;
  }
}

TEST_F(RestartRules, DoNotWaitIfInfoIsRefused) {
  const auto refusal = error("NOPERM this user has no permissions to run the 'info' command");
  const auto server = std::exchange(replies[0], refusal);
  EXPECT_EQ(time_to_wait(), 0s) << "INFO server";
  replies[1] = refusal;
  EXPECT_EQ(time_to_wait(), 0s) << "both sections";
  replies[0] = server;
  EXPECT_EQ(time_to_wait(), 0s) << "INFO persistence";
}

TEST_F(RestartRules, DoNotWaitIfAnyKeyHasSurvived) {
  using State = ProbeResult::State;
  for (const auto& found : {probe(State::held), probe(State::signalled), probe(State::free, true),
                            probe(State::free, false, {string("holder of a permit")})}) {
    replies[2] = found;
    EXPECT_EQ(time_to_wait(), 0s);
  }
  replies[2] = probe(State::free);
  replies.push_back(integer(1));
  EXPECT_EQ(time_to_wait(), 0s) << "a writer has found a reader";
}

TEST_F(RestartRules, DecideNothingWhileTheServerLoads) {
  replies[2] = error("LOADING Redis is loading the dataset in memory");
  EXPECT_THROW((void)time_to_wait(), redis_lock::detail::Failure);
}

}  // namespace
}  // namespace redis_lock_test
