#pragma once

#include <future>

#include "faults.hpp"
#include "support/role.hpp"

/// What must hold if a server restarts without its data, whatever the deployment.
namespace redis_lock_test {

/// Returns how long `call()` takes.
template <class Call>
[[nodiscard]] milliseconds time_of(const Call& call) {
  const Stopwatch watch;
  call();
  return watch.elapsed();
}

/// Expects that a call does not sit out the pause after a restart. `round()` prepares the call from
/// scratch, and returns its time. A pause would delay each of three rounds, but a stall only one.
template <class Round>
void expect_no_pause(const Round& round) {
  constexpr auto limit = redis_lock::detail::timing::restart_pause * 8 / 10;
  auto shortest = milliseconds::max();
  for (int i = 0; i < 3 && shortest >= limit; ++i) shortest = round();
  EXPECT_LT(shortest, limit);
}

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

/// A holder that does not check for a loss, and a caller that has found the lock held, each with a
/// Client of its own.
class HolderAndPoller {
 public:
  HolderAndPoller(const std::string& uri, const std::string& name)
      : holder_(Role::lock, Client{uri}, name, renewed_for(1h)), poller_(Client{uri}, name) {
    holder_.acquire();
    EXPECT_FALSE(poller_.try_lock());
  }

  /// Call it after the master has crashed. The first attempt lasts until there is a new master.
  void expect_poller_to_follow_the_unlock() {
    EXPECT_FALSE(poller_.try_lock());
    EXPECT_EQ(holder_.release(), errc::lease_lost);
    EXPECT_TRUE(poller_.try_lock());
  }

 private:
  LockActor holder_;
  Lock poller_;
};

}  // namespace redis_lock_test
