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
        EXPECT_TRUE(!has_single_turns || figures.fewest_turns > 0) << "seed " << seed;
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
  EXPECT_GT(QueueSimulation{plans}.run(1min).fewest_turns, 0U);
}

/// The leases are shorter than the time limit, and the limit is about as long as a round.
TEST_F(SimulatedQueue, SharesTheTurnsAmongLoopsOfShortTimedWaits) {
  constexpr auto borrowed = WorkerPlan::Kind::borrowed;
  for (const auto& plans : {std::vector(6, WorkerPlan{borrowed, 2400ms, 5s, 10s}),
                            std::vector(12, WorkerPlan{borrowed, 1200ms, 5s, 12s}),
                            std::vector(6, WorkerPlan{borrowed, 1400ms, 3s, 6s})}) {
    for (const auto seed : Simulation::seeds(3)) {
      const auto figures = QueueSimulation{plans, seed, 33}.run(20min);
      EXPECT_GE(figures.fewest_turns, figures.turns / plans.size() / 3)
          << "limit " << plans.front().timeout->count() << " ms, seed " << seed;
    }
  }
}

}  // namespace
}  // namespace redis_lock_test
