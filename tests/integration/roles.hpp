#pragma once

#include <map>

#include "support/integration.hpp"
#include "support/role_servers.hpp"

namespace redis_lock_test {

/// A name that is held in one role, on servers that all tests of the process share.
class InEachRole : public ::testing::TestWithParam<Role> {
 protected:
  InEachRole() { servers.command("FLUSHALL"); }

  /// Returns a user of the name.
  [[nodiscard]] LockActor make_user(const Options& options = leased_for(60s)) const {
    return {role, clients, "name", options};
  }
  /// Returns a user that cannot hold the name beside one of the role: for a reader, a writer.
  [[nodiscard]] LockActor make_rival(const Options& options = leased_for(60s)) const {
    return {role == Role::reader ? Role::writer : role, clients, "name", options};
  }
  /// Returns whether the user holds the name, alone and on the servers, too.
  [[nodiscard]] bool holds_alone(LockActor& user) const {
    return user.owns() && servers.ids().size() == 1;
  }

  const Role role = GetParam();
  RoleServers& servers = servers_of(role);
  /// The nodes of a QuorumLock have only a tenth of the lease to reply. A retry_for above its
  /// default makes the library retry nodes that are slower, instead of failing.
  const std::vector<Client> clients = servers.clients("command_timeout=5s&retry_for=20s");

 private:
  [[nodiscard]] static RoleServers& servers_of(Role role) {
    static std::map<Role, RoleServers> all;
    return all.try_emplace(role, role).first->second;
  }
};

/// Names the instances of a suite after their roles.
inline const auto by_its_role = [](const ::testing::TestParamInfo<Role>& test) {
  return name_of(test.param);
};

}  // namespace redis_lock_test
