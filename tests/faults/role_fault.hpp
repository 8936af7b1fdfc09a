#pragma once

#include "faults.hpp"
#include "support/role_servers.hpp"

namespace redis_lock_test {

/// Servers of the test's own on which a name is held and waited for in one role.
class OnRoleServers : public ::testing::Test {
 protected:
  explicit OnRoleServers(Role role_of_test) : role(role_of_test) {}

  /// Checks that the user holds the name once, and that it releases it without any error. A
  /// QuorumLock does not wait for the last node.
  void expect_releases(LockActor& user) {
    EXPECT_TRUE(user.owns());
    // The last node of a QuorumLock may still have the id of an earlier attempt.
    const auto has_one_id = [this] { return servers.ids().size() == 1; };
    EXPECT_TRUE(role == Role::quorum ? eventually(has_one_id) : has_one_id())
        << "neither none nor two";
    const auto error = user.release();
    EXPECT_FALSE(error) << error.message();
    EXPECT_FALSE(user.owns());
    EXPECT_TRUE(role == Role::quorum ? servers.comes_free() : servers.ids().empty());
  }

  /// Returns whether the user gets the name from servers that were frozen until now. A QuorumLock
  /// fails until its nodes have answered a probe.
  [[nodiscard]] bool acquires_after_resume(LockActor& user) {
    if (role != Role::quorum) return user.try_for(soon);
    return eventually([&] {
      try {
        return user.try_once();
      } catch (const Error&) {
        return false;
      }
    });
  }

  /// Makes the scripts known to the servers, so that each later call of one is an EVALSHA.
  void load_scripts() {
    LockActor user{role, servers.clients(), name, leased_for(60s)};
    user.acquire();
    EXPECT_FALSE(user.release());
  }

  const Role role;
  const std::string name = "name";
  RoleServers servers{role, name};
};

/// The situation of each test, in each role.
class OnEachRole : public OnRoleServers, public ::testing::WithParamInterface<Role> {
 protected:
  OnEachRole() : OnRoleServers(GetParam()) {}
};

/// Names the instances of a suite after their roles.
inline const auto by_role = [](const ::testing::TestParamInfo<Role>& test) {
  return name_of(test.param);
};

/// A server for a Lock. No other test uses the server, so the test may pause or reconfigure it.
class OnOwnServer : public OnRoleServers {
 protected:
  OnOwnServer() : OnRoleServers(Role::lock) {}

  /// Checks that nothing was left behind, and that the next one gets the lock at once.
  void expect_free() {
    EXPECT_FALSE(redis.exists(key));
    LockActor next{role, servers.clients(), name, leased_for(60s)};
    EXPECT_TRUE(next.try_once());
    expect_releases(next);
  }

  /// Expects that `lock` is held, on the server too, and that the server's lease does not expire
  /// earlier than `lock` assumes.
  void expect_owned(const Lock& lock) {
    EXPECT_TRUE(lock.owns_lock());
    EXPECT_EQ(redis.string("GET", key), lock.id());
    const auto expires_at = lock.expires_at();  // first, because a renewal may come in between
    const milliseconds left{redis.integer("PTTL", key)};
    if (left >= 0ms) {
      EXPECT_LE(expires_at, steady_clock::now() + left + clock_error);
    } else {
      EXPECT_EQ(expires_at, steady_clock::time_point::max());
    }
  }

  /// Frees the lock, without any complaint.
  void release(Lock& lock) {
    std::error_code error;
    lock.unlock(error);
    EXPECT_FALSE(error) << error.message();
    EXPECT_FALSE(lock.owns_lock());
    EXPECT_FALSE(redis.exists(key));
  }

  const std::string key = servers.key();
  RedisServer& server = servers.server();
  Redis& redis = servers.redis();
};

}  // namespace redis_lock_test
