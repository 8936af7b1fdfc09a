#include <redis_lock/detail/quorum/node_health.hpp>

#include "replies.hpp"

namespace redis_lock_test {
namespace {

using namespace redis_lock::detail;

TEST(NodeHealth, KeepsAFailuresStartAndItsLatestText) {
  NodeHealth health;
  EXPECT_FALSE(health.failure());
  health.record_failure(RequestKind::release, Failure{errc::server_error, "NOPERM one"});
  const auto first = health.failure();
  ASSERT_TRUE(first);
  EXPECT_EQ(first->text, "releasing: NOPERM one");
  health.record_failure(RequestKind::release, Failure{errc::timed_out, "two"});
  const auto second = health.failure();
  ASSERT_TRUE(second);
  EXPECT_EQ(second->text, "releasing: two");
  EXPECT_EQ(second->code, errc::timed_out);
  EXPECT_EQ(second->failing_since, first->failing_since);
}

TEST(NodeHealth, ForgetsALackOfRightsWhenThatRequestWorks) {
  NodeHealth health;
  health.record_failure(RequestKind::release, Failure{errc::server_error, "NOPERM"});
  health.record_success(RequestKind::vote);
  EXPECT_TRUE(health.failure());
  health.record_success(RequestKind::release);
  EXPECT_FALSE(health.failure());
}

TEST(NodeHealth, ForgetsATransientFailureWhenTheNodeVotes) {
  NodeHealth health;
  for (const auto request : {RequestKind::wait, RequestKind::extend}) {
    health.record_failure(request,
                          Failure{errc::server_error, "LOADING", Failure::Kind::transient});
    EXPECT_TRUE(health.failure());
    health.record_success(RequestKind::vote);
    EXPECT_FALSE(health.failure()) << "it may not be asked to wait or extend for long";
  }
}

TEST(NodeHealth, ReportsFirstThatANodeIsUnreachable) {
  NodeHealth health;
  health.record_failure(RequestKind::vote, Failure{errc::connection_failed, "closed"});
  const auto since = health.failure()->failing_since;
  health.record_failure(RequestKind::connect, Failure{errc::connection_failed, "refused"});
  const auto failure = health.failure();
  ASSERT_TRUE(failure);
  EXPECT_EQ(failure->text, "connecting: refused");
  EXPECT_EQ(failure->failing_since, since) << "of the earliest";
}

TEST(NodeHealth, CountsNoErrorsThatTheProtocolExpects) {
  for (const auto* text : {"NOSCRIPT none", "UNBLOCKED by CLIENT UNBLOCK"})
    EXPECT_FALSE(is_refusal(error(text))) << text;
  for (const auto* text : {"NOPERM no", "LOADING now", "ERR timeout is not an integer"})
    EXPECT_TRUE(is_refusal(error(text))) << text;
}

}  // namespace
}  // namespace redis_lock_test
