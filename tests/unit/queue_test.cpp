// The bounds on waiting, in simulated queues.

#include "queue_simulation.hpp"

namespace redis_lock_test {
namespace {

class SimulatedQueue : public ::testing::Test {
 protected:
  using Scenario = QueueSimulation::Scenario;

  ~SimulatedQueue() override { FakeClock::time = start_; }

  /// Runs many random queues, and returns how many unsignalled releases the judge has timed.
  static unsigned run_queues(Scenario scenario) {
    unsigned unsignalled_releases = 0;
    for (const auto seed : Simulation::seeds(120)) {
      QueueSimulation queue{seed, scenario};
      try {
        const auto figures =
            queue.run(6 * queue.round() + (scenario == Scenario::healthy ? 1min : 10min));
        EXPECT_GT(figures.turns, 1U) << "seed " << seed;
        unsignalled_releases += figures.unsignalled_releases;
      } catch (const Simulation::Failed& failure) {
        ADD_FAILURE() << "seed " << seed << ": " << failure.what();
      }
    }
    return unsignalled_releases;
  }

 private:
  const Time start_ = FakeClock::time;
};

TEST_F(SimulatedQueue, ServesEachWaiterWithinThreeRoundsPlusTenSeconds) {
  EXPECT_EQ(run_queues(Scenario::healthy), 0U);
}

TEST_F(SimulatedQueue, UsesALockInTimeAfterAnExpiryOrADel) {
  EXPECT_GT(run_queues(Scenario::unsignalled), 0U);
}

TEST_F(SimulatedQueue, GivesAFreeLockToATimedWait) {
  EXPECT_GT(run_queues(Scenario::lone_timed_wait), 0U);
}

}  // namespace
}  // namespace redis_lock_test
