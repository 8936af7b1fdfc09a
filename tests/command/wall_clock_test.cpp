// Steps of the wall clock neither cost a job its lock, nor change the limit of a wait.

#include "command.hpp"
#include "faults/wall_clock/stepping_clock.hpp"

namespace redis_lock_test {
namespace {

class CommandUnderClockSteps : public CommandTest,
                               public ::testing::WithParamInterface<std::chrono::seconds> {
 protected:
  /// Runs redis-lock under the simulated clock, and returns its exit status.
  [[nodiscard]] int status_under_steps(const Words& words, const std::string& url) const {
    const SteppingClock clock{GetParam()};
    auto child = in_background([&] {
      ::setenv("LD_PRELOAD", REDIS_LOCK_STEPPED_CLOCK, 1);
      return become(words, url);
    });
    return status_of(child);
  }
};
INSTANTIATE_TEST_SUITE_P(, CommandUnderClockSteps, ::testing::Values(-60s, 60s),
                         [](const auto& step) { return step.param < 0s ? "back" : "forward"; });

TEST_P(CommandUnderClockSteps, KeepsAJobBeyondItsLease) {
  EXPECT_EQ(status_under_steps(run_with_short_lease({}, "sleep 3; exit 7"), server.uri()), 7);
}

TEST_P(CommandUnderClockSteps, EndsItsWaitForAnUnreachableServerOnTime) {
  const Stopwatch watch;
  const auto nowhere = "unix://" + file("no-socket") + "?retry_for=0";
  EXPECT_EQ(status_under_steps(run({"--wait", "1s"}, "true"), nowhere), 69);
  EXPECT_THAT(watch.elapsed(), AllOf(::testing::Ge(1s), Le(soon)));
}

}  // namespace
}  // namespace redis_lock_test
