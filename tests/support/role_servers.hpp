#pragma once

#include <algorithm>
#include <functional>
#include <stdexcept>
#include <string>
#include <utility>
#include <vector>

#include <redis_lock/redis_lock.hpp>

#include "eventually.hpp"
#include "quorum.hpp"
#include "redis.hpp"
#include "role.hpp"
#include "shared_keys.hpp"

namespace redis_lock_test {

/// The servers that a role needs: one, or the three nodes of a QuorumLock. Inspects one lock on
/// them, and applies each fault to all of them.
class RoleServers : public QuorumServers {
 public:
  explicit RoleServers(Role role, std::string name = "name")
      : QuorumServers(role == Role::quorum ? 3 : 1), role_(role), name_(std::move(name)) {}

  /// Returns the key that holds the ids of holders: a string, or a set for readers and permits.
  [[nodiscard]] std::string key() const {
    switch (role_) {
      case Role::writer: return SharedKeys{name_}.gate;
      case Role::reader: return SharedKeys{name_}.readers;
      case Role::permit: return PermitKeys{name_}.set;
      default: return "lock:" + name_;
    }
  }
  /// Returns the key of the list that wakes those who wait in this role.
  [[nodiscard]] std::string signal() const {
    switch (role_) {
      case Role::writer:
      case Role::reader: return SharedKeys{name_}.signal;
      case Role::permit: return PermitKeys{name_}.signal;
      default: return "lock-signal:" + name_;
    }
  }

  /// Returns the ids that hold the name in this role on any of the servers, each once. Leaves out
  /// those whose leases are over.
  [[nodiscard]] std::vector<std::string> ids() {
    std::vector<std::string> found;
    for (auto& redis : all()) {
      std::vector<std::string> here;
      if (role_ == Role::reader || role_ == Role::permit) {
        const auto unexpired = redis.command("ZRANGEBYSCORE", key(), server_time(redis), "+inf");
        for (const auto& id : unexpired.elements) here.push_back(id.text);
      } else if (const auto id = redis.string("GET", key())) {
        here = {*id};
      }
      for (auto& id : here) {
        const auto is_same = [&](const std::string& other) { return is_of_one(id, other); };
        if (std::none_of(found.begin(), found.end(), is_same)) found.push_back(std::move(id));
      }
    }
    return found;
  }

  /// Returns how much longer the ids of ids() hold the name if they are not renewed.
  [[nodiscard]] std::chrono::milliseconds longest_lease() {
    std::chrono::milliseconds longest{0};
    for (auto& redis : all()) {
      long long left = 0;
      if (role_ == Role::reader || role_ == Role::permit) {
        const auto last = redis.command("ZRANGE", key(), -1, -1, "WITHSCORES").elements;
        if (!last.empty()) left = std::stoll(last.at(1).text) - server_time(redis);
      } else {
        left = redis.integer("PTTL", key());
      }
      longest = std::max(longest, std::chrono::milliseconds{left});
    }
    return longest;
  }

  /// Blocks this role with another holder, which never crashes. The last node of a QuorumLock may
  /// be released slightly later than the others.
  void block() {
    for (auto& redis : all()) {
      const auto blocks = [&] {
        return role_ == Role::permit
                   ? redis.integer("ZADD", key(), 9'000'000'000'000'000LL, other_holder) == 1
                   : redis.string("SET", blocking_key(), other_holder, "NX") == "OK";
      };
      if (!eventually(blocks)) throw std::runtime_error("the name is held already");
    }
  }
  /// Releases what block() took, and wakes a waiter. A QuorumLock waits at its first node, so that
  /// node is released last.
  void unblock() {
    for (auto i = size(); i-- > 0;) {
      // The default limits of 1 s would fail the test if the machine stalls.
      const auto uri = server(i).uri("command_timeout=20s&connect_timeout=20s");
      const auto frees = [&](auto&& lock) { return lock.reset(other_holder); };
      const bool freed = role_ == Role::permit ? frees(redis_lock::Semaphore{uri, name_, 1})
                         : role_ == Role::lock || role_ == Role::quorum
                             ? frees(redis_lock::Lock{uri, name_})
                             : frees(redis_lock::SharedLock{uri, name_});
      if (!freed) throw std::runtime_error("the other holder was gone");
    }
  }
  /// Removes the other holder from Redis and signals that, with plain commands. `between` come
  /// before a waiter can make its attempt.
  void unblock_with(const std::vector<std::string>& between) {
    for (auto i = size(); i-- > 0;) {
      redis(i).command("MULTI");
      redis(i).command("DEL", blocking_key());
      redis(i).command("LPUSH", signal(), 1);
      redis(i).send(between);
      redis(i).command("EXEC");
    }
  }

  /// Waits until `count` clients are in a blocking command.
  [[nodiscard]] bool are_waiting(long long count) {
    return eventually([&] { return sum("blocked_clients") == count; });
  }
  /// Waits until no id holds the name any more.
  [[nodiscard]] bool comes_free(std::chrono::milliseconds timeout = patience) {
    return eventually([this] { return ids().empty(); }, timeout);
  }

  void pause() { on_each(&RedisServer::pause); }
  void resume() { on_each(&RedisServer::resume); }
  void kill() { on_each(&RedisServer::kill); }
  /// Replaces each server by an empty one at the same place.
  void restart() { on_each(&RedisServer::restart); }
  void kill_connections() { command("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"); }

 private:
  static constexpr auto other_holder = "another holder";

  /// Returns whether both ids belong to one acquisition. A QuorumLock's ids may end with different
  /// digits on each node.
  [[nodiscard]] bool is_of_one(const std::string& one, const std::string& other) const {
    constexpr std::size_t digits = 4;
    if (role_ != Role::quorum || one.size() < 32 || other.size() < 32) return one == other;
    return one.substr(0, one.size() - digits) == other.substr(0, other.size() - digits);
  }

  [[nodiscard]] std::string blocking_key() const {
    return role_ == Role::reader ? SharedKeys{name_}.gate : key();
  }
  template <class Act>
  void on_each(Act act) {
    for (std::size_t i = 0; i < size(); ++i) std::invoke(act, server(i));
  }

  const Role role_;
  const std::string name_;
};

}  // namespace redis_lock_test
