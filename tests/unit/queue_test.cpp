// The bounds on waiting, in simulated queues.

#include "queue_simulation.hpp"

namespace redis_lock_test {
namespace {

class SimulatedQueue : public ::testing::Test {
 protected:
  using Scenario = QueueSimulation::Scenario;

  ~SimulatedQueue() override { FakeClock::time = start_; }

  /// Runs many random queues, and returns how many unsignalled releases the judge has timed.
  static unsigned run_queues(Scenario scenario, std::uint64_t count = 120) {
    unsigned unsignalled_releases = 0;
    for (const auto seed : Simulation::seeds(count)) {
      QueueSimulation queue{seed, scenario};
      try {
        const bool has_single_turns = scenario >= Scenario::standbys;
        const auto reserve = has_single_turns ? 24h : scenario == Scenario::healthy ? 1min : 10min;
        const auto figures = queue.run(6 * queue.round() + reserve);
        EXPECT_TRUE(!has_single_turns || figures.unserved_workers == 0) << "seed " << seed;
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

TEST_F(SimulatedQueue, ServesEachWaiterWithinItsBoundInRounds) {
  EXPECT_EQ(run_queues(Scenario::healthy), 0U);
}

TEST_F(SimulatedQueue, UsesALockInTimeAfterAnExpiryOrADel) {
  EXPECT_GT(run_queues(Scenario::unsignalled), 0U);
}

TEST_F(SimulatedQueue, GivesAFreeLockToATimedWait) {
  EXPECT_GT(run_queues(Scenario::lone_timed_wait), 0U);
}

TEST_F(SimulatedQueue, LetsAStandbyTakeOverInTimeAfterDays) {
  EXPECT_GT(run_queues(Scenario::standbys, 60), 0U);
}

TEST_F(SimulatedQueue, ContinuesInTimeAfterACrashAmongPodsThatWaitedForAMigration) {
  EXPECT_GT(run_queues(Scenario::migration, 12), 0U);
}

TEST_F(SimulatedQueue, ContinuesInTimeAfterACrashInABurstOfJobs) {
  EXPECT_GT(run_queues(Scenario::burst, 8), 0U);
}

TEST_F(SimulatedQueue, ServesALoopOfTimedWaitsThatAreLittleLongerThanARound) {
  std::vector<WorkerPlan> plans(7, {WorkerPlan::Kind::client, 2s, 30s});
  plans.push_back({WorkerPlan::Kind::borrowed, 2s, 30s, 15s});
  EXPECT_EQ(QueueSimulation{plans}.run(1min).unserved_workers, 0U);
}

}  // namespace
}  // namespace redis_lock_test
