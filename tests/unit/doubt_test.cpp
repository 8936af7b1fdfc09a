#include "one_waiter.hpp"

namespace redis_lock_test {
namespace {

/// An acquisition whose connection was lost: has its SET run, or not? It goes on under another id.
using Doubt = OneWaiter;

TEST_F(Doubt, ArisesOnlyIfTheConnectionIsLost) {
  redis.hold("somebody", 30s);
  auto one = acquisition(30s, start + 100ms);
  EXPECT_FALSE(one.id_may_hold_lock());
  EXPECT_FALSE(one.run(redis));
  EXPECT_FALSE(one.id_may_hold_lock());
  redis.lose_next_command = true;
  EXPECT_TRUE(failure_of(one).is_transient());
  EXPECT_TRUE(one.id_may_hold_lock());
}

TEST_F(Doubt, EndsWithAFreshIdWhetherTheAttemptHasRunOrNot) {
  for (const bool has_run : {true, false}) {
    (void)redis.run({"DEL", redis.keys.lock});
    redis.exchanges.clear();
    redis.lose_next_reply = has_run;
    redis.lose_next_command = !has_run;
    auto one = acquisition(30s);
    failure_of(one);
    EXPECT_EQ(redis.holder(), has_run ? "mine" : "");
    EXPECT_TRUE(one.run(redis));
    EXPECT_EQ(redis.holder(), "fresh-1");
    EXPECT_FALSE(redis.has_signal()) << "it would wake a waiter in vain";
    ASSERT_EQ(redis.exchanges.size(), 2U);
    EXPECT_EQ(redis.exchanges[1].commands.front().at(1),
              redis_lock::detail::release_quietly_script.text)
        << "of the old id, in the same write";
  }
}

TEST_F(Doubt, RetryNeitherAdoptsNorFreesTheLateGrantOfALostAttempt) {
  redis.hold("somebody", 30s);
  redis.lose_next_command = true;
  auto one = acquisition(30s, start + 4s);
  failure_of(one);
  redis.in(1s, [&] { redis.hold("mine", 30s); });  // the lost SET: its release is left to others
  EXPECT_FALSE(one.run(redis));
  EXPECT_EQ(redis.holder(), "mine");
}

TEST_F(Doubt, RemainsIfTheReplyToTheConfirmingExtensionIsLost) {
  redis.hold_for(700ms);
  redis.before_commands = [&](const Exchange& exchange) {
    redis.lose_next_reply = exchange.calls(extend_script);
  };
  auto one = acquisition(900ms);
  failure_of(one);
  EXPECT_TRUE(one.id_may_hold_lock());
  ASSERT_EQ(redis.holder(), "mine");
  redis.before_commands = nullptr;
  EXPECT_EQ(ms(one.run(redis)), 700 + 900);
  EXPECT_EQ(redis.holder(), "fresh-1");
}

TEST_F(Doubt, AboutTheReleaseOfALateGrantEndsWithAFreshId) {
  redis.delay_next_reply = 1s;
  redis.before_commands = [&](const Exchange& exchange) {
    redis.lose_next_command = exchange.tries();  // the one behind it, which gives back
  };
  auto one = acquisition(900ms);
  failure_of(one);
  EXPECT_TRUE(one.id_may_hold_lock());
  redis.before_commands = nullptr;
  EXPECT_TRUE(one.run(redis));
  EXPECT_EQ(redis.holder(), "fresh-1");
}

TEST_F(Doubt, GetsAnotherIdAfterEachLostReply) {
  auto one = acquisition(30s);
  for (const auto* const id : {"mine", "fresh-1", "fresh-2", "fresh-3"}) {
    redis.lose_next_reply = true;
    failure_of(one);
    EXPECT_EQ(redis.holder(), id);
  }
}

}  // namespace
}  // namespace redis_lock_test
