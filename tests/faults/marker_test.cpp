// `redis-lock reset --once` removes only the marker that it has read.

#include "../../tools/redis-lock/marker.hpp"
#include "lost_reply.hpp"

namespace redis_lock_test {
namespace {

/// The Options::id and the period of a job.
struct JobKind {
  const char* name;
  const char* id;
  milliseconds period;
};
void PrintTo(const JobKind& kind, std::ostream* stream) { *stream << kind.name; }

class MarkerRemoval : public BehindLossyProxy, public ::testing::WithParamInterface<JobKind> {
 protected:
  using Result = redis_lock::detail::ScriptResult;

  MarkerRemoval() {
    EXPECT_TRUE(runs_job());
    // The job has run a minute ago.
    if (const auto left = redis.integer("PTTL", "once:name"); left > 0)
      redis.command("PEXPIRE", "once:name", left - 60'000);
    marker = once.read_marker(soon).value();
  }

  [[nodiscard]] bool runs_job() const {
    const auto options = with(&Options::id, GetParam().id);
    const auto job = [] {};
    return redis_lock::call_once(direct_client, name, GetParam().period, job, options);
  }

  [[nodiscard]] int scripts_before_deletion() const {
    return !marker.time_left && marker.value == GetParam().id ? 1 : 0;
  }

  redis_lock_command::InspectableOnce once{patient_client, name, redis_lock::no_expiry, {}};
  redis_lock_command::Marker marker;
};

INSTANTIATE_TEST_SUITE_P(, MarkerRemoval,
                         Values(JobKind{"daily", "", 24h}, JobKind{"daily_with_id", "host", 24h},
                                JobKind{"single", "", redis_lock::no_expiry},
                                JobKind{"single_with_id",
                                        "0123456789abcdef0123456789abcdef01234567",
                                        redis_lock::no_expiry}),
                         [](const auto& test) { return test.param.name; });

class MarkerLifetime : public BehindLossyProxy {};

TEST_F(MarkerLifetime, DoesNotGrowWhileTheMarkerIsResent) {
  constexpr milliseconds period = 24h, margin = 2min, outage = 1500ms;
  std::atomic<bool> has_run{false};
  const auto job = [&] {
    proxy.inject("EVAL", Fault::lose_request);
    proxy.refuse_connections();
    has_run = true;
  };
  auto result =
      in_background([&] { return redis_lock::call_once(patient_client, name, period, job); });
  ASSERT_TRUE(eventually([&] { return has_run.load(); }));
  std::this_thread::sleep_for(outage);
  proxy.refuse_connections(false);
  ASSERT_TRUE(result.get());
  EXPECT_LE(redis.integer("PTTL", "once:name"), (period - margin - outage).count());
}

TEST_P(MarkerRemoval, SparesTheMarkerOfTheRunThatItHasAllowed) {
  proxy.inject("EVAL", Fault::lose_reply, 1, scripts_before_deletion());
  proxy.refuse_connections();
  auto result = in_background([this] { return once.remove_marker(marker); });
  EXPECT_TRUE(eventually([this] { return runs_job(); }));
  proxy.refuse_connections(false);
  EXPECT_EQ(result.get(), Result::other_holder);
  EXPECT_FALSE(runs_job());
}

TEST_P(MarkerRemoval, SucceedsAfterALostRequest) {
  proxy.inject("EVAL", Fault::lose_request, 1, scripts_before_deletion());
  EXPECT_EQ(once.remove_marker(marker), Result::ok);
  EXPECT_EQ(proxy.faults_left(), 0U);
  EXPECT_EQ(once.remove_marker(marker), Result::gone);
  EXPECT_TRUE(runs_job());
}

TEST_P(MarkerRemoval, LeavesTheMarkerOfAnotherHolderUnchanged) {
  redis.command("SET", "once:name", "another");
  EXPECT_EQ(once.remove_marker(marker), Result::other_holder);
  EXPECT_EQ(redis.integer("PTTL", "once:name"), -1);
  redis.command("PEXPIRE", "once:name", 60'000);
  EXPECT_EQ(once.remove_marker(marker), Result::other_holder);
  EXPECT_TRUE(redis.exists("once:name"));
}

using MarkerAge = BehindLossyProxy;

TEST_F(MarkerAge, CountsFromWhenItWasRead) {
  redis_lock_command::InspectableOnce once{patient_client, name, redis_lock::no_expiry, {}};
  redis.command("SET", "once:name", "host", "PX", 3'600'000);
  auto marker = once.read_marker(soon).value();
  marker.read_at -= 10min;  // so this marker expires in 50 minutes
  redis.command("SET", "once:name", "host", "PX", 55 * 60'000);
  EXPECT_EQ(once.remove_marker(marker), redis_lock::detail::ScriptResult::other_holder);
  redis.command("SET", "once:name", "host", "PX", 50 * 60'000);
  EXPECT_EQ(once.remove_marker(marker), redis_lock::detail::ScriptResult::ok);
}

TEST_F(MarkerAge, DoesNotMatterForARandomId) {
  redis_lock_command::InspectableOnce once{patient_client, name, redis_lock::no_expiry, {}};
  ASSERT_TRUE(redis_lock::call_once(direct_client, name, 1h, [] {}));
  auto marker = once.read_marker(soon).value();
  marker.read_at -= 10min;  // as if the server's clock had been set back
  EXPECT_EQ(once.remove_marker(marker), redis_lock::detail::ScriptResult::ok);
}

}  // namespace
}  // namespace redis_lock_test
