// The rule of a QuorumLock, step by step, and in simulations of many processes.

#include <array>
#include <cstdlib>
#include <memory>
#include <type_traits>

#include <gtest/gtest.h>

#include "quorum_simulation.hpp"

namespace redis_lock_test {
namespace {

using namespace std::chrono_literals;
using redis_lock::detail::IdSource;
using redis_lock::detail::NodeAnswer;
using redis_lock::detail::NodeRequest;
using redis_lock::detail::QuorumState;
using redis_lock::detail::ScriptResult;
using redis_lock::detail::Time;

// The waiter can reach a NodeKey, so it must not be able to replace one with a better one.
static_assert(!std::is_copy_assignable_v<redis_lock::detail::NodeKey>);
static_assert(!std::is_move_assignable_v<redis_lock::detail::NodeKey>);

TEST(MajorityRules, GrantTheLockOnlyForAMajorityOfCertainLeases) {
  using Kind = NodeRequest::Kind;
  const Time start{1s};
  redis_lock::detail::MajorityRule rule{3};
  const auto grant = [&](std::size_t node, Kind kind) {
    const NodeRequest request{kind, "id", start, 3s};
    rule.on_sent(node, request);
    EXPECT_TRUE(rule.on_reply(node, request, true, start));
  };
  grant(0, Kind::set);
  EXPECT_FALSE(rule.try_acquire(start)) << "one of three";
  grant(1, Kind::blpop_then_set);
  EXPECT_FALSE(rule.try_acquire(start)) << "a claim is not a lease";
  grant(1, Kind::extend);
  EXPECT_FALSE(rule.try_acquire(start + 3s)) << "the leases have expired";
  EXPECT_EQ(rule.held_until(), Time::min());
  EXPECT_TRUE(rule.try_acquire(start));
  EXPECT_EQ(rule.held_until(), start + 2968ms);
}

/// The key of an abandoned id is being released, so a rival can get that node at any time.
TEST(MajorityRules, DoNotCountTheLateGrantOfAnAbandonedId) {
  const Time start{1s};
  const NodeRequest abandoned{NodeRequest::Kind::set, "id-1", start, 3s};
  const NodeRequest current{NodeRequest::Kind::set, "id-2", start, 3s};
  redis_lock::detail::MajorityRule rule{3};
  rule.on_sent(0, current);
  EXPECT_TRUE(rule.on_reply(0, current, true, start));
  rule.on_sent(1, abandoned);
  rule.key(1).forget();
  rule.on_sent(1, current);

  EXPECT_FALSE(rule.on_reply(1, abandoned, true, start));
  EXPECT_FALSE(rule.try_acquire(start));
  EXPECT_TRUE(rule.on_reply(1, current, true, start));
  EXPECT_TRUE(rule.try_acquire(start));
}

TEST(MajorityRules, DoNotCountAnAbandonedKeyEvenIfItsExtensionSucceeds) {
  const Time start{1s};
  const NodeRequest set{NodeRequest::Kind::set, "id", start, 3s};
  const NodeRequest extension{NodeRequest::Kind::extend, "id", start, 3s};
  redis_lock::detail::MajorityRule rule{3};
  for (const std::size_t node : {0U, 1U}) {
    rule.on_sent(node, set);
    EXPECT_TRUE(rule.on_reply(node, set, true, start));
  }
  rule.on_sent(1, extension);
  rule.key(1).forget();
  EXPECT_FALSE(rule.on_reply(1, extension, true, start));
  EXPECT_FALSE(rule.try_acquire(start));
}

TEST(MajorityRules, DoNotTakeALateExtensionForTheReplyToARelease) {
  const Time start{1s};
  const NodeRequest extension{NodeRequest::Kind::extend, "id", start, 3s};
  const NodeRequest release{NodeRequest::Kind::release, "id", start, 3s};
  redis_lock::detail::MajorityRule rule{3};
  rule.on_sent(0, extension);
  rule.on_unanswered(0);
  EXPECT_FALSE(rule.on_reply(0, extension, true, start));
  rule.on_sent(0, release);
  EXPECT_FALSE(rule.on_reply(0, extension, true, start));
  EXPECT_TRUE(rule.on_reply(0, release, true, start));
}

TEST(MajorityRules, UndoAShorteningOnlyIfThatExtensionIsRefused) {
  using Kind = NodeRequest::Kind;
  const Time start{1s};
  const NodeRequest set{Kind::set, "id", start, 100s}, shortening{Kind::extend, "id", start, 3s};
  redis_lock::detail::MajorityRule rule{1};
  rule.on_sent(0, set);
  ASSERT_TRUE(rule.on_reply(0, set, true, start));
  ASSERT_TRUE(rule.try_acquire(start));
  rule.on_sent(0, shortening);
  rule.on_refused(0);
  EXPECT_EQ(rule.held_until(), start + 98'998ms);
  rule.on_sent(0, shortening);
  rule.on_unanswered(0);
  rule.on_sent(0, {Kind::release, "id", start});
  rule.on_refused(0);
  EXPECT_EQ(rule.held_until(), start + 2968ms) << "the node may have run the extension";
}

/// A lock for which three nodes were just asked.
class ThreeNodes : public ::testing::Test {
 protected:
  using Kind = NodeRequest::Kind;

  ThreeNodes() {
    leases.start_acquisition(ids, start);
    for (std::size_t i = 0; i < 3; ++i) asked.push_back(leases.take_request(i, start));
  }
  void answer(std::size_t node, const NodeRequest& request, const NodeAnswer& said, Time now) {
    leases.on_reply(node, request, said, now);
    leases.advance(now);
  }

  const NodeAnswer grant{ScriptResult::ok}, gone{ScriptResult::gone};
  const NodeAnswer refusal{ScriptResult::other_holder, "another", 1s};
  const IdSource ids;
  const Time start{1s};
  std::vector<NodeRequest> asked;
  QuorumState leases{3, 3s};
};

/// A lock that the third node has refused.
class QuorumStates : public ThreeNodes {
 protected:
  QuorumStates() {
    answer(2, asked[2], refusal, start + 1ms);
    answer(0, asked[0], grant, start + 1ms);
    answer(1, asked[1], grant, start + 1ms);
    leases.set_auto_renewal_end(Time::max());
  }
};

TEST_F(QuorumStates, OfAMajorityHoldTheLockFromBeforeTheRequest) {
  EXPECT_EQ(leases.phase(), QuorumState::Phase::held);
  EXPECT_EQ(leases.rule().held_until(), start + 2968ms);
  EXPECT_EQ(leases.id(), asked[0].id);
}

TEST_F(QuorumStates, CountAJoiningNodeOnlyAfterAMajorityIsConfirmedAgain) {
  const auto joins = leases.take_request(2, start + 20ms);
  EXPECT_EQ(joins.kind, NodeRequest::Kind::set);
  EXPECT_NE(joins.id, asked[2].id) << "each SET has an id of its own";
  leases.start_extension(3s, start + 1000ms);
  const auto one = leases.take_request(0, start + 1000ms),
             two = leases.take_request(1, start + 1000ms);
  answer(2, joins, grant, start + 1010ms);
  answer(0, one, grant, start + 1020ms);
  answer(1, two, grant, start + 1020ms);
  EXPECT_FALSE(leases.rule().counts_toward_majority(leases.nodes()[2].key))
      << "these requests were under way before";
  EXPECT_LE(leases.next_request_at(0), start + 1200ms) << "the others are renewed early";
  const auto again = leases.take_request(0, start + 1200ms),
             last = leases.take_request(1, start + 1200ms);
  answer(0, again, grant, start + 1201ms);
  answer(1, last, grant, start + 1201ms);
  EXPECT_TRUE(leases.rule().counts_toward_majority(leases.nodes()[2].key));
  leases.start_extension(3s, start + 2300ms);
  answer(0, leases.take_request(0, start + 2300ms), gone, start + 2301ms);
  EXPECT_FALSE(leases.majority_result()) << "another node may lose the key";
  answer(1, leases.take_request(1, start + 2300ms), gone, start + 2301ms);
  EXPECT_EQ(leases.majority_result(), ScriptResult::gone);
}

/// Two of the three nodes have the key, and yet the lock is lost. The late key could count only
/// once both other nodes had been confirmed after its grant.
TEST_F(QuorumStates, AreLostIfANodeOfABareMajorityFreezesBeforeALateKeyCounts) {
  const auto end = leases.rule().held_until();
  answer(2, leases.take_request(2, start + 30ms), grant, start + 31ms);
  leases.start_extension(3s, start + 1s, redis_lock::detail::Extension::renewal);
  (void)leases.take_request(0, start + 1s);  // gets no reply
  for (std::size_t i = 1; i < 3; ++i) {
    answer(i, leases.take_request(i, start + 1s), grant, start + 1001ms);
    EXPECT_EQ(leases.describe_result(i), "has it");
  }
  EXPECT_FALSE(leases.majority_result());
  EXPECT_EQ(leases.rule().held_until(), end);
}

TEST_F(QuorumStates, GainNoTimeFromAnExtensionThatANodeRefuses) {
  const auto end = leases.rule().held_until();
  leases.start_extension(1h, start + 100ms);
  leases.on_failure(0, leases.take_request(0, start + 100ms), /*is_refusal=*/true, start + 101ms);
  answer(1, leases.take_request(1, start + 100ms), grant, start + 101ms);
  EXPECT_EQ(leases.rule().held_until(), end);
}

TEST_F(QuorumStates, DoNotRegainALostMajorityBySettingAKeyAgain) {
  leases.start_extension(3s, start + 100ms);
  leases.on_reply(0, leases.take_request(0, start + 100ms), gone, start + 101ms);
  leases.on_reply(0, leases.take_request(0, start + 102ms), grant, start + 103ms);
  EXPECT_EQ(leases.majority_result(), ScriptResult::gone)
      << "another holder may have come and gone";
}

TEST_F(QuorumStates, AreCappedByAnExtensionThatMayStillRun) {
  leases.start_extension(1s, start + 100ms);
  leases.on_failure(0, leases.take_request(0, start + 100ms), false, start + 101ms);
  answer(1, leases.take_request(1, start + 100ms), grant, start + 101ms);
  leases.start_extension(3s, start + 200ms);
  answer(0, leases.take_request(0, start + 200ms), grant, start + 201ms);
  answer(1, leases.take_request(1, start + 200ms), grant, start + 201ms);
  EXPECT_EQ(leases.rule().held_until(), start + 200ms + 988ms);
}

TEST_F(QuorumStates, StayShortenedIfANodeRefusesARequestForAnEarlierId) {
  leases.start_extension(1s, start + 100ms);
  (void)leases.take_request(0, start + 100ms);
  for (const auto kind : {Kind::release, Kind::extend}) {
    leases.on_failure(0, {kind, "earlier", start, 3s}, /*is_refusal=*/true, start + 101ms);
    EXPECT_LE(leases.rule().held_until(), start + 100ms + 1s);
  }
}

TEST_F(QuorumStates, AreNotCappedByTheUnansweredExtensionForOneThatJoins) {
  answer(2, leases.take_request(2, start + 30ms), grant, start + 31ms);
  for (std::size_t i = 0; i < 2; ++i)
    leases.on_failure(i, leases.take_request(i, start + 60ms), false, start + 61ms);
  leases.start_extension(60s, start + 200ms);
  for (std::size_t i = 0; i < 2; ++i)
    answer(i, leases.take_request(i, start + 200ms), grant, start + 201ms);
  EXPECT_GT(leases.rule().held_until(), start + 59s);
}

TEST_F(QuorumStates, DoNotDescribeAnUnreachableNodeByItsEarlierReply) {
  leases.start_extension(3s, start + 100ms);
  EXPECT_EQ(leases.describe_result(0), "has it");
  for (const auto state : {QuorumState::Reachability::down, QuorumState::Reachability::slow}) {
    leases.set_reachability(0, state, {});
    EXPECT_EQ(leases.describe_result(0), "");
  }
  leases.on_overdue(1);
  EXPECT_EQ(leases.describe_result(1), "has not replied yet");
}

TEST_F(QuorumStates, AskANodeAgainThatHasRefusedAnEarlierOperation) {
  const auto now = start + 100ms;
  leases.start_extension(3s, now);
  for (const bool releases : {false, true}) {
    for (int i = 0; i < 2; ++i) leases.on_failure(0, leases.take_request(0, now), true, now);
    ASSERT_TRUE(leases.majority_needs_failed_nodes());
    releases ? leases.start_release(now) : leases.start_extension(3s, now);
    leases.set_reachability(0, QuorumState::Reachability::connecting, {});
    EXPECT_FALSE(leases.majority_needs_failed_nodes());
  }
}

TEST_F(QuorumStates, CountAReconnectingNodeAsFailedOnlyForTheCallThatIsOutOfTime) {
  using Reachability = QuorumState::Reachability;
  const auto now = start + 100ms;
  const auto fail_and_reconnect = [&] {
    leases.set_reachability(0, Reachability::down, {});
    leases.set_reachability(0, Reachability::slow, {});
    EXPECT_FALSE(leases.majority_needs_failed_nodes()) << "a renewal awaits the attempt";
    EXPECT_TRUE(leases.majority_needs_failed_nodes(/*is_out_of_time=*/true));
  };
  leases.start_extension(3s, now);
  fail_and_reconnect();
  leases.set_reachability(0, Reachability::open, {});
  EXPECT_FALSE(leases.majority_needs_failed_nodes(true)) << "the node has recovered";
  for (const bool releases : {false, true}) {
    fail_and_reconnect();
    releases ? leases.start_release(now) : leases.start_extension(3s, now);
    EXPECT_FALSE(leases.majority_needs_failed_nodes(true)) << "each call awaits one attempt";
  }
}

TEST_F(QuorumStates, StayExtendedIfANodeRefusesAFurtherRequest) {
  leases.start_extension(3s, start + 100ms);
  answer(1, leases.take_request(1, start + 100ms), grant, start + 101ms);
  answer(2, leases.take_request(2, start + 100ms), grant, start + 101ms);
  leases.on_failure(1, leases.take_request(1, start + 130ms), true, start + 131ms);
  answer(0, leases.take_request(0, start + 200ms), grant, start + 201ms);
  EXPECT_EQ(leases.majority_result(), ScriptResult::ok);
}

TEST_F(QuorumStates, AreNotLostIfTheCopyOfARefusedReleaseHasFreedThem) {
  leases.start_release(start + 100ms);
  leases.on_failure(0, leases.take_request(0, start + 100ms), true, start + 101ms);
  answer(1, leases.take_request(1, start + 100ms), grant, start + 101ms);
  answer(0, leases.take_request(0, start + 110ms), gone, start + 111ms);
  EXPECT_EQ(leases.majority_result(), ScriptResult::ok);
}

TEST_F(QuorumStates, KeepNoNewKeyWhenTheLockIsLost) {
  leases.start_extension(3s, start + 100ms);
  const auto one = leases.take_request(0, start + 100ms);
  answer(2, leases.take_request(2, start + 100ms), grant, start + 101ms);
  answer(0, one, gone, start + 101ms);
  ASSERT_EQ(leases.majority_result(), ScriptResult::gone);
  EXPECT_EQ(leases.take_request(2, start + 101ms).kind, Kind::release);
  EXPECT_EQ(leases.next_request_at(), Time::max());
}

TEST_F(QuorumStates, AreNotShortenedWhenANodeJoins) {
  leases.start_extension(60s, start + 100ms);
  for (std::size_t i = 0; i < 3; ++i)
    answer(i, leases.take_request(i, start + 100ms), grant, start + 101ms);
  const auto end = leases.rule().held_until();
  for (std::size_t i = 0; i < 2; ++i) {
    ASSERT_LE(leases.next_request_at(i), start + 200ms);
    answer(i, leases.take_request(i, start + 200ms), grant, start + 201ms);
  }
  EXPECT_TRUE(leases.rule().counts_toward_majority(leases.nodes()[2].key));
  EXPECT_GE(leases.rule().held_until(), end);
}

TEST_F(QuorumStates, WithoutRenewalGiveAJoiningNodeTheRemainingLease) {
  leases.set_auto_renewal_end(Time::min());
  ASSERT_LE(leases.next_request_at(2), start + 1s);
  const auto joins = leases.take_request(2, start + 1s);
  EXPECT_EQ(joins.sent_at + joins.lease, leases.rule().held_until());
  answer(2, joins, grant, start + 1001ms);
  EXPECT_EQ(leases.next_request_at(), Time::max()) << "the others are not extended";
}

TEST_F(QuorumStates, AreNotShortenedByAnExtensionThatHasFailed) {
  leases.start_extension(1s, start + 100ms);
  leases.abandon_extension();
  EXPECT_EQ(leases.next_request_at(0), Time::max());
}

TEST_F(QuorumStates, RetryARefusingNodeAtEachRenewal) {
  for (int i = 0; i < 20 && leases.next_request_at(2) != Time::max(); ++i) {
    const auto now = leases.next_request_at(2);
    leases.on_failure(2, leases.take_request(2, now), true, now);
  }
  EXPECT_LT(leases.nodes()[2].write_sent_at, start + 1s);
  leases.start_extension(3s, start + 1s);
  EXPECT_EQ(leases.next_request_at(2), start + 1s);
}

TEST_F(QuorumStates, AreReleasedByAnyMajorityIfOneWithTheKeyIsDown) {
  leases.start_release(start + 10ms);
  answer(1, leases.take_request(1, start + 10ms), grant, start + 11ms);
  EXPECT_EQ(leases.next_request_at(2), Time::max()) << "it has no key";
  leases.set_reachability(0, QuorumState::Reachability::down, {});
  leases.advance(start + 12ms);
  EXPECT_FALSE(leases.majority_result()) << "only one node has replied";
  ASSERT_LE(leases.next_request_at(2), start + 12ms);
  answer(2, leases.take_request(2, start + 12ms), gone, start + 13ms);
  EXPECT_EQ(leases.majority_result(), ScriptResult::ok);
  EXPECT_NE(leases.next_request_at(0), Time::max()) << "the failed node still gets its release";
}

TEST_F(QuorumStates, AreReleasedByAnyMajorityIfOneWithTheKeyHangs) {
  leases.start_release(start + 10ms);
  (void)leases.take_request(0, start + 10ms);
  answer(1, leases.take_request(1, start + 10ms), grant, start + 11ms);
  ASSERT_EQ(leases.next_advance_at(), start + 510ms);
  leases.advance(start + 510ms);
  ASSERT_LE(leases.next_request_at(2), start + 510ms);
  answer(2, leases.take_request(2, start + 510ms), gone, start + 511ms);
  EXPECT_EQ(leases.majority_result(), ScriptResult::ok);
}

TEST_F(ThreeNodes, AwaitTheLastExtensionIfAnExtendedKeyVanishes) {
  for (std::size_t i = 0; i < 3; ++i) leases.on_reply(i, asked[i], grant, start);
  leases.advance(start);
  const auto now = start + 1s;
  leases.start_extension(3s, now);
  for (std::size_t i = 0; i < 2; ++i) answer(i, leases.take_request(i, now), grant, now);
  answer(0, leases.take_request(0, now), gone, now);
  EXPECT_FALSE(leases.majority_result());
  answer(2, leases.take_request(2, now), grant, now);
  EXPECT_EQ(leases.majority_result(), ScriptResult::ok);
}

TEST_F(ThreeNodes, AwaitTheLastExtensionAlthoughAVanishedKeyIsSetAgain) {
  for (std::size_t i = 0; i < 3; ++i) leases.on_reply(i, asked[i], grant, start);
  leases.advance(start);
  const auto now = start + 1s;
  leases.start_extension(60s, now);
  for (std::size_t i = 0; i < 2; ++i) answer(i, leases.take_request(i, now), grant, now);
  answer(0, leases.take_request(0, now), gone, now);
  answer(0, leases.take_request(0, now), grant, now + 1ms);
  EXPECT_FALSE(leases.majority_result()) << "the hold still ends with the old lease";
  answer(2, leases.take_request(2, now + 1ms), grant, now + 2ms);
  EXPECT_EQ(leases.majority_result(), ScriptResult::ok);
  EXPECT_GT(leases.rule().held_until(), now + 59s);
}

/// A caller that has asked three nodes for a lock which others want, too.
class WaiterOnNodes : public ThreeNodes {
 protected:
  /// Has all nodes refuse. Returns the wait at the first.
  [[nodiscard]] NodeRequest queue() {
    for (std::size_t i = 3; i-- > 0;) answer(i, asked[i], refusal, start + 1ms);
    return leases.take_request(0, start + 1ms);
  }
  /// Answers the reads of all nodes that are due at `now`. An empty holder stands for a free node.
  void read(const std::array<std::string, 3>& holders, Time now, std::chrono::seconds left = 60s) {
    leases.advance(now);
    std::vector<NodeRequest> reads;
    for (std::size_t i = 0; i < 3; ++i) {
      ASSERT_LE(leases.next_request_at(i), now);
      reads.push_back(leases.take_request(i, now));
      ASSERT_EQ(reads.back().kind, Kind::read_holder);
    }
    for (std::size_t i = 0; i < 3; ++i)
      answer(i, reads[i], {ScriptResult::other_holder, holders[i], left}, now);
  }
};

TEST_F(WaiterOnNodes, KeepsItsPositionIfItsReadsMeetHandOffs) {
  const auto wait = queue();
  EXPECT_GT(wait.blpop_timeout, 1h);
  EXPECT_EQ(wait.lease, 4500ms) << "a claim";
  EXPECT_EQ(leases.next_advance_at(), start + 3001ms);
  read({"second", "", ""}, leases.next_advance_at());
  read({"third", "second", "second"}, leases.next_advance_at());
  read({"", "", ""}, leases.next_advance_at());
  read({"fourth", "", ""}, leases.next_advance_at());
  read({"fourth", "fourth", "fourth"}, leases.next_advance_at());
  EXPECT_EQ(leases.waiter().queued_node_index(), 0U);
  EXPECT_EQ(leases.next_request_at(), Time::max()) << "nothing is released";
}

TEST_F(WaiterOnNodes, KeepsItsPositionDuringTheClaimOfAPausedWaiter) {
  (void)queue();
  for (const auto left : {4s, 3s}) read({"paused", "", ""}, leases.next_advance_at(), left);
  EXPECT_EQ(leases.waiter().queued_node_index(), 0U);
}

TEST_F(WaiterOnNodes, LeavesTheQueueIfALeftoverKeyBlocksIt) {
  const auto wait = queue();
  read({"another", "", ""}, start + 3001ms);
  ASSERT_EQ(leases.next_advance_at(), start + 4001ms);
  read({"another", "", ""}, start + 4001ms);
  const auto leaves = leases.take_request(0, start + 4001ms);
  EXPECT_EQ(leaves.kind, Kind::release);
  EXPECT_EQ(leaves.id, wait.id);
  EXPECT_EQ(leases.take_request(1, start + 4001ms).kind, Kind::set);
}

TEST_F(WaiterOnNodes, ReadsANodeAgainThatWasDown) {
  leases.set_reachability(0, QuorumState::Reachability::down, {});
  leases.on_failure(0, asked[0], true, start);
  for (std::size_t i = 1; i < 3; ++i) answer(i, asked[i], refusal, start + 1ms);
  ASSERT_EQ(leases.take_request(1, start + 1ms).kind, Kind::blpop_then_set);
  read({"another", "another", "another"}, start + 3001ms);
  EXPECT_EQ(leases.waiter().queued_node_index(), 0U);
}

TEST_F(WaiterOnNodes, ReturnsToANodeThatHasRefusedItsWait) {
  leases.on_failure(0, queue(), true, start + 2ms);
  read({"another", "another", "another"}, start + 2ms);
  ASSERT_EQ(leases.waiter().queued_node_index(), 1U);
  ASSERT_EQ(leases.take_request(1, start + 2ms).kind, Kind::blpop_then_set);
  read({"another", "another", "another"}, start + 3002ms);
  EXPECT_EQ(leases.waiter().queued_node_index(), 0U);
}

TEST_F(WaiterOnNodes, ReturnsToANodeThatHasRefusedItsWaitAlthoughItIsWokenOften) {
  leases.on_failure(0, queue(), true, start + 2ms);
  auto now = start + 2ms;
  for (; now < start + 10s; now += 1s) {
    read({"another", "another", "another"}, now);
    if (leases.waiter().queued_node_index() == 0) break;
    answer(1, leases.take_request(1, now), refusal, now + 1s);
  }
  EXPECT_EQ(now, start + 3002ms);
}

TEST_F(WaiterOnNodes, AwaitsTheConnectionToTheFirstNodeOnlyBriefly) {
  leases.set_reachability(0, QuorumState::Reachability::connecting, {});
  for (std::size_t i = 1; i < 3; ++i) answer(i, asked[i], refusal, start + 1ms);
  EXPECT_EQ(leases.waiter().queued_node_index(), redis_lock::detail::no_node);
  ASSERT_EQ(leases.next_advance_at(), start + 21ms);
  leases.advance(start + 21ms);
  EXPECT_EQ(leases.waiter().queued_node_index(), 1U);
}

TEST_F(WaiterOnNodes, DoesNotKeepAKeyForANodeThatNeverConnects) {
  leases.set_reachability(2, QuorumState::Reachability::connecting, {});
  answer(0, asked[0], grant, start + 1ms);
  answer(1, asked[1], refusal, start + 1ms);
  leases.advance(start + 21ms);
  EXPECT_EQ(leases.take_request(0, start + 21ms).kind, Kind::release);
}

TEST_F(WaiterOnNodes, MovesWhenAnEarlierNodeAnswersLate) {
  leases.on_overdue(0);
  for (std::size_t i = 1; i < 3; ++i) answer(i, asked[i], refusal, start + 30ms);
  ASSERT_EQ(leases.take_request(0, start + 30ms).kind, Kind::release);
  ASSERT_EQ(leases.take_request(1, start + 30ms).kind, Kind::blpop_then_set);
  answer(0, leases.take_request(0, start + 30ms), refusal, start + 40ms);
  EXPECT_EQ(leases.waiter().queued_node_index(), 0U);
}

TEST_F(WaiterOnNodes, KeepsItsTurnWhileTheReleaseIsUnderWay) {
  answer(0, queue(), grant, start + 1s);
  answer(0, leases.take_request(0, start + 1s), grant, start + 1s);
  auto now = start + 1s;
  for (; now < start + 1200ms; now = std::max(now + 1ms, leases.next_request_at())) {
    for (std::size_t i = 1; i < 3; ++i) answer(i, leases.take_request(i, now), refusal, now);
  }
  for (std::size_t i = 1; i < 3; ++i) answer(i, leases.take_request(i, now), grant, now);
  EXPECT_EQ(leases.phase(), QuorumState::Phase::held);
}

TEST_F(WaiterOnNodes, WakesNoWaiterWithAKeyThatTheHolderLacks) {
  answer(0, queue(), grant, start + 1s);
  answer(0, leases.take_request(0, start + 1s), grant, start + 1s);
  for (const auto now : {start + 1s, start + 1300ms}) {
    for (std::size_t i = 1; i < 3; ++i) answer(i, leases.take_request(i, now), refusal, now);
  }
  const auto release = leases.take_request(0, start + 1300ms);
  EXPECT_EQ(release.kind, Kind::release);
  EXPECT_FALSE(release.wakes_next_waiter);
  EXPECT_EQ(leases.waiter().queued_node_index(), 1U);
}

TEST_F(WaiterOnNodes, ThatTriesOnceYieldsOnlyToAFreshClaim) {
  for (const auto left : {4500ms, 3000ms, 60'000ms}) {
    QuorumState once{3, 3s};
    once.waiter().memory.was_contended = true;
    once.waiter().set_deadline(start, start);
    once.start_acquisition(ids, start);
    for (std::size_t i = 0; i < 3; ++i)
      once.on_reply(i, once.take_request(i, start),
                    {ScriptResult::other_holder, i == 0 ? "woken" : "", left}, start);
    once.advance(start);
    EXPECT_EQ(once.phase() == QuorumState::Phase::idle, left == 4500ms);
  }
}

TEST_F(WaiterOnNodes, YieldsToAFreshClaimOnALaterNode) {
  for (const auto left : {4500ms, 3000ms, 60'000ms}) {
    QuorumState state{3, 3s};
    state.waiter().memory.was_contended = true;
    state.start_acquisition(ids, start);
    for (std::size_t i = 0; i < 3; ++i)
      state.on_reply(i, state.take_request(i, start),
                     {ScriptResult::other_holder, i == 1 ? "woken" : "", left}, start);
    state.advance(start);
    EXPECT_EQ(state.take_request(0, start).kind, left == 4500ms ? Kind::read_holder : Kind::set);
  }
}

TEST_F(WaiterOnNodes, LetsTheNodeEndItsWaitAtTheDeadline) {
  leases.waiter().set_deadline(start + 101ms, start);
  const auto wait = queue();
  EXPECT_EQ(wait.blpop_timeout, 100ms);
  leases.advance(start + 101ms);
  answer(0, wait, refusal, start + 103ms);
  EXPECT_EQ(leases.phase(), QuorumState::Phase::idle);
  EXPECT_EQ(leases.next_request_at(), Time::max())
      << "nothing is released, and no connection closed";
}

TEST_F(WaiterOnNodes, YieldsWithoutWaitingForANodeThatHangs) {
  leases.on_overdue(2);
  answer(1, asked[1], grant, start + 1ms);
  answer(0, asked[0], refusal, start + 1ms);
  EXPECT_EQ(leases.take_request(1, start + 1ms).kind, Kind::release);
}

TEST_F(WaiterOnNodes, WaitsForTheExtensionOfItsClaimUnlessThatIsLate) {
  answer(0, queue(), grant, start + 1500ms);
  ASSERT_EQ(leases.take_request(0, start + 1500ms).kind, Kind::extend);
  for (std::size_t i = 1; i < 3; ++i)
    answer(i, leases.take_request(i, start + 1500ms), grant, start + 1501ms);
  leases.advance(start + 1600ms);
  ASSERT_EQ(leases.phase(), QuorumState::Phase::acquiring);
  leases.on_overdue(0);
  leases.advance(start + 1600ms);
  ASSERT_EQ(leases.phase(), QuorumState::Phase::held);
  EXPECT_LE(leases.next_request_at(0), start + 1700ms) << "the holder extends the claim";
}

TEST_F(WaiterOnNodes, CountsNoClaimAsALease) {
  answer(0, queue(), grant, start + 2900ms);
  const auto again = leases.take_request(0, start + 2900ms);
  answer(1, leases.take_request(1, start + 2900ms), grant, start + 2901ms);
  leases.advance(start + 2950ms);
  EXPECT_EQ(leases.phase(), QuorumState::Phase::acquiring);
  answer(0, again, grant, start + 2960ms);
  EXPECT_GT(leases.rule().held_until(), start + 5s);
}

/// A single try that has overtaken the release of the same lock object on the first node.
class TryAfterOwnRelease : public ThreeNodes {
 protected:
  TryAfterOwnRelease() {
    const auto previous_id = ids.next();
    once.waiter().set_deadline(start, start);
    once.start_acquisition(ids, start, previous_id);
    for (std::size_t i = 0; i < 3; ++i) votes.push_back(once.take_request(i, start));
    once.on_reply(0, votes[0], {ScriptResult::other_holder, previous_id, 1s}, start);
    once.advance(start);
  }

  QuorumState once{3, 3s};
  std::vector<NodeRequest> votes;
};

TEST_F(TryAfterOwnRelease, GivesUpIfItGetsOnlyThatNode) {
  const auto now = once.next_request_at(0);
  ASSERT_LT(now, start + 100ms);
  const auto retry = once.take_request(0, now);
  for (std::size_t i = 1; i < 3; ++i) {
    once.on_reply(i, votes[i], refusal, now);
    if (i == 1) once.advance(now);
  }
  once.on_reply(0, retry, grant, now);
  once.advance(now);
  EXPECT_EQ(once.phase(), QuorumState::Phase::idle);
  EXPECT_EQ(once.take_request(0, now).kind, Kind::release);
}

TEST_F(TryAfterOwnRelease, AwaitsThatNodeIfItDecidesTheVote) {
  once.on_reply(1, votes[1], grant, start);
  once.on_reply(2, votes[2], refusal, start);
  once.advance(start);
  ASSERT_EQ(once.phase(), QuorumState::Phase::acquiring) << "the retry is planned";
  const auto now = once.next_request_at(0);
  const auto retry = once.take_request(0, now);
  once.advance(now);
  ASSERT_EQ(once.phase(), QuorumState::Phase::acquiring) << "the retry is under way";
  once.on_reply(0, retry, grant, now);
  once.advance(now);
  EXPECT_EQ(once.phase(), QuorumState::Phase::held);
}

TEST_F(TryAfterOwnRelease, DoesNotTakeThatNodeForAMajority) {
  once.set_reachability(0, QuorumState::Reachability::slow, {});
  for (std::size_t i = 1; i < 3; ++i) once.on_failure(i, votes[i], /*is_refusal=*/true, start);
  once.advance(start);
  EXPECT_EQ(once.phase(), QuorumState::Phase::no_majority);
}

/// Returns for how many milliseconds a single try repeats its SETs, if its own previous release
/// never arrives. Stops counting after 10 s.
auto retry_time_without_own_release(std::chrono::milliseconds lease) {
  const IdSource ids;
  const Time start{1s};
  const auto previous_id = ids.next();
  QuorumState once{3, lease};
  once.waiter().set_deadline(start, start);
  once.start_acquisition(ids, start, previous_id);
  auto now = start;
  while (once.phase() == QuorumState::Phase::acquiring && now < start + 10s) {
    now = std::max(now, once.next_request_at());
    for (std::size_t i = 0; i < 3; ++i) {
      const auto vote = once.take_request(i, now);
      once.on_reply(i, vote, {ScriptResult::other_holder, previous_id, 1h}, now);
    }
    once.advance(now);
  }
  return (now - start) / 1ms;
}

TEST(TryBeforeOwnRelease, GivesThatReleaseTimeToConnect) {
  EXPECT_EQ(retry_time_without_own_release(30s), 315);
}

TEST(TryBeforeOwnRelease, EndsAlthoughAShortLeaseLimitsTheBackoff) {
  EXPECT_EQ(retry_time_without_own_release(500ms), 315);
  EXPECT_EQ(retry_time_without_own_release(300ms), 155);
}

TEST(QuorumStatesWhileNodesConnect, WaitForANodeThatConnectsRightAfterTheMajority) {
  const IdSource ids;
  const Time start{1s};
  QuorumState leases{3, 3s};
  leases.start_acquisition(ids, start);
  leases.set_reachability(2, redis_lock::detail::NodeView::Reachability::connecting, {});
  const auto answer = [&](std::size_t node, const NodeRequest& request, Time now) {
    leases.on_reply(node, request, {ScriptResult::ok}, now);
    leases.advance(now);
  };
  const auto one = leases.take_request(0, start), two = leases.take_request(1, start);
  answer(0, one, start + 1ms);
  answer(1, two, start + 1ms);
  leases.set_reachability(2, redis_lock::detail::NodeView::Reachability::open,
                          15ms);  // to connect takes longer than to answer
  const auto last = leases.take_request(2, start + 8ms);
  leases.advance(start + 8ms);
  EXPECT_EQ(leases.phase(), QuorumState::Phase::acquiring);
  answer(2, last, start + 9ms);
  EXPECT_EQ(leases.phase(), QuorumState::Phase::held);
  EXPECT_TRUE(leases.rule().counts_toward_majority(leases.nodes()[2].key));
}

/// Runs a few seeds, which fail if any part of the majority rule or of the queueing is removed.
class SimulatedQuorum : public ::testing::TestWithParam<Regime> {};
std::string name_of_regime(const ::testing::TestParamInfo<Regime>& info) {
  constexpr const char* names[]{"fair",        "wild",   "amnesia", "minority",
                                "maintenance", "paused", "timed"};
  return names[static_cast<int>(info.param)];
}
INSTANTIATE_TEST_SUITE_P(, SimulatedQuorum,
                         ::testing::Values(Regime::fair, Regime::wild, Regime::amnesia,
                                           Regime::minority, Regime::maintenance, Regime::paused,
                                           Regime::timed),
                         name_of_regime);

TEST_P(SimulatedQuorum, KeepsItsPromises) {
  for (const auto seed : Simulation::seeds(GetParam() == Regime::maintenance ? 4 : 7)) {
    QuorumSimulation simulation{seed, GetParam()};
    try {
      simulation.run(GetParam() == Regime::timed ? 5s : 40s);
    } catch (const QuorumSimulation::Failed& failure) {
      ADD_FAILURE() << "seed " << seed << ": " << failure.what();
    }
    EXPECT_GT(simulation.figures().turns, 0U) << "seed " << seed;
  }
}

}  // namespace
}  // namespace redis_lock_test
