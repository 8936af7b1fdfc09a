// The master of a cluster restarts without its data, and no replica takes over.

#include <deque>

#include "restart.hpp"
#include "support/fleet.hpp"

namespace redis_lock_test {
namespace {

/// A cluster of one master.
class RestartedMaster : public ::testing::Test {
 protected:
  RestartedMaster() {
    master.redis().add_slots(0, 16384);
    await_cluster();
  }
  void restart() {
    master.kill();
    master.revive();
    await_cluster();
  }
  void await_cluster() {
    EXPECT_TRUE(eventually([&] { return !master.redis().try_command("GET", "any").is_error(); }));
  }

  Member master{"", {"--cluster-enabled", "yes"}};
  // With a shorter timeout, a stall would resend a release, which then reports success.
  const std::string uri =
      "redis+cluster://" + master.address() + "?retry_for=1m&command_timeout=1m";
};

TEST_F(RestartedMaster, KeepsAWaiterOutUntilTheHolderUnlocks) {
  HolderAndWaiter both{uri, master.redis()};
  restart();
  both.expect_waiter_to_wait();
  EXPECT_EQ(both.holder.release(), errc::lease_lost);
  both.expect_waiter_to_enter();
}

TEST_F(RestartedMaster, LetsAStandInPrecedeAPoller) {
  HolderAndPoller both{uri, "job"};
  master.kill();
  master.revive();  // it replies CLUSTERDOWN for two seconds
  both.expect_poller_to_follow_the_unlock();
}

TEST_F(RestartedMaster, HasAllItsLocksChecked) {
  const Client client{uri};
  RecordedErrors losses;
  std::deque<Lock> locks;
  for (int i = 0; i < 200; ++i)
    locks.emplace_back(client, std::to_string(i), losses.lost_from(renewed_for(1h))).lock();
  restart();
  EXPECT_TRUE(eventually([&] { return losses.count() == locks.size(); }));
  EXPECT_LT(master.redis().calls_of("eval"), 32) << "a batch was sent again after NOSCRIPT";
}

}  // namespace
}  // namespace redis_lock_test
