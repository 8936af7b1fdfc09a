#pragma once

#include <future>

#include "faults.hpp"
#include "support/role.hpp"

/// What must hold if a server restarts without its data, whatever the deployment.
namespace redis_lock_test {

/// A holder and a waiter that is blocked in BLPOP, each with a Client of its own. Their leases are
/// so long that only a signal can end the wait during a test.
class HolderAndWaiter {
 public:
  /// `redis` must lead to the server of the lock `name`.
  HolderAndWaiter(const std::string& uri, Redis& redis, Role holder_role = Role::lock,
                  Role waiter_role = Role::lock, const Options& holder_options = leased_for(1h))
      : holder(holder_role, Client{uri}, name, holder_options),
        waiter(waiter_role, Client{uri}, name, leased_for(1h)),
        redis_(redis) {
    holder.acquire();
    has_entered_ = waiter.start_try_for(1min);
    EXPECT_TRUE(eventually([&] { return redis_.info("blocked_clients") == 1; }));
  }

  /// Expects that the waiter blocks again, and has not got the lock.
  void expect_waiter_to_wait() {
    EXPECT_TRUE(eventually([&] { return has_ended(0ms) || redis_.info("blocked_clients") == 1; }));
    EXPECT_FALSE(has_ended(300ms));
  }
  void expect_waiter_to_enter() { EXPECT_TRUE(has_ended(soon) && has_entered_.get()); }

  static constexpr auto name = "name";
  LockActor holder, waiter;

 private:
  [[nodiscard]] bool has_ended(milliseconds time) const {
    return has_entered_.wait_for(time) == std::future_status::ready;
  }

  Redis& redis_;
  std::future<bool> has_entered_;
};

}  // namespace redis_lock_test
