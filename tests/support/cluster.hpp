#pragma once

#include <algorithm>
#include <memory>
#include <optional>
#include <stdexcept>
#include <string>
#include <utility>
#include <vector>

#include "fleet.hpp"
#include "redis.hpp"

namespace redis_lock_test {

/// Three masters with a replica each: a Redis Cluster, which is up when the constructor returns.
class ClusterFleet final : public Members {
 public:
  static constexpr Index master_count = 3;
  static constexpr int slot_count = 16384;
  static constexpr auto node_timeout = 1000ms;

  /// With `tls`, the members accept only TLS, and a URI needs the parameter `ca_file`.
  explicit ClusterFleet(std::string password = {}, std::optional<ServerTls> tls = {})
      : Members(std::move(password), std::move(tls)) {
    while (size() < 2 * master_count) members_.push_back(new_node());
    introduce();
    await_stability();
  }

  /// redis+cluster://… with all members, or those in this order.
  [[nodiscard]] std::string uri(const std::string& parameters = {},
                                const std::vector<Index>& members = {0, 1, 2, 3, 4, 5}) const {
    std::string uri = tls_ ? "rediss+cluster://" : "redis+cluster://";
    if (!password_.empty()) uri += ":" + password_ + "@";
    std::string separator;
    for (const auto member : members)
      uri += std::exchange(separator, ",") + members_.at(member)->address();
    return parameters.empty() ? uri : uri + "?" + parameters;
  }

  [[nodiscard]] int slot_of(const std::string& key) {
    return static_cast<int>(some_running().redis().integer("CLUSTER", "KEYSLOT", key));
  }

  /// Returns the master of this slot, on which the running masters agree.
  [[nodiscard]] Index owner_of(int slot) {
    std::optional<Index> owner;
    require_soon("no owner of slot " + std::to_string(slot), [&]() -> std::string {
      owner.reset();
      for (auto& member : members_) {
        if (!member->is_running() || !member->is_master()) continue;
        const auto named = owner_of(slot, member->redis());
        if (owner.value_or(named) != named) return "the masters name different ones";
        owner = named;
      }
      return owner ? "" : "no master runs";
    });
    return *owner;
  }
  [[nodiscard]] Index owner_of(const std::string& key) { return owner_of(slot_of(key)); }

  /// The test's own client of the master of this key.
  [[nodiscard]] Redis& redis(const std::string& key) { return member(owner_of(key)).redis(); }

  /// The members that are masters now.
  [[nodiscard]] std::vector<Index> masters() {
    return members_that([this](Index i) { return members_[i]->is_master(); });
  }
  /// Returns a master other than `than`.
  [[nodiscard]] Index another_master(Index than) {
    for (const auto index : masters()) {
      if (index != than) return index;
    }
    throw std::runtime_error("there is one master only");
  }
  /// The replicas of this master.
  [[nodiscard]] std::vector<Index> replicas_of(Index master) {
    const auto port = std::to_string(member(master).port());
    return members_that([&](Index i) {
      return i != master && members_[i]->redis().info_text("master_port") == port;
    });
  }

  /// Waits until the replicas of this master have all that was written so far.
  void replicate(Index master) {
    for (const auto replica : replicas_of(master)) member(replica).catch_up_with(member(master));
  }

  /// Returns a lock name that starts with `beginning`, and whose slot belongs to `master`.
  [[nodiscard]] std::string name_at(Index master, const std::string& beginning) {
    for (int i = 0;; ++i) {
      auto name = beginning + std::to_string(i);
      if (owner_of(name) == master) return name;
    }
  }

  /// Starts watching for the time at which a replica replaces `master`.
  [[nodiscard]] std::unique_ptr<FirstTimeTrue> next_promotion(Index master) {
    auto replicas = std::make_shared<std::vector<Redis>>();
    for (const auto replica : replicas_of(master)) replicas->push_back(members_[replica]->client());
    return std::make_unique<FirstTimeTrue>([replicas] {
      return std::any_of(replicas->begin(), replicas->end(), [](Redis& replica) {
        return replica.command("ROLE").elements.at(0).text == "master";
      });
    });
  }

  /// Permanently ends a replica of `master`, and starts another at a new address. All members must
  /// be running.
  void replace(Index replica, Index master) {
    const auto gone = id_of(replica);
    members_.at(replica) = new_node();
    for (Index i = 0; i < size(); ++i) {
      if (i == replica) continue;
      require_ok(member(i).redis().command("CLUSTER", "FORGET", gone));
      meet(replica, i);
    }
    follow(replica, master);
    // Until then, the master ignores a request of the replica to hand over.
    require_soon("the new replica", [&] {
      const auto known = member(master).redis().try_command("CLUSTER", "REPLICAS", id_of(master));
      return known.elements.empty() ? "its master does not know of it" : "";
    });
  }

  /// A slot that moves from the master that has it to another one.
  class Migration {
   public:
    /// Source and target know of it, and no key has moved: the half-migrated state.
    Migration(ClusterFleet& fleet, int slot, Index to)
        : Migration(fleet, slot, fleet.owner_of(slot), to) {}
    /// Begins a migration from the master `from`, which saves asking all masters for the owner.
    Migration(ClusterFleet& fleet, int slot, Index from, Index to)
        : fleet_(fleet), slot_(slot), from_(from), to_(to) {
      fleet.set_slot(to_, slot_, "IMPORTING", from_);
      fleet.set_slot(from_, slot_, "MIGRATING", to_);
    }

    [[nodiscard]] Index from() const { return from_; }
    [[nodiscard]] Index to() const { return to_; }

    /// Moves this key, if it is there.
    void move_key(const std::string& key) {
      const auto& target = fleet_.member(to_);
      std::vector<std::string> words{"MIGRATE", target.host(), std::to_string(target.port()),
                                     "",        "0",           "5000"};
      if (!fleet_.password_.empty()) words.insert(words.end(), {"AUTH", fleet_.password_});
      words.insert(words.end(), {"KEYS", key});
      require_ok(fleet_.member(from_).redis().send(words), "NOKEY");
    }

    /// Moves all keys, and announces the new owner to all masters.
    void finish() {
      for (;;) {
        const auto keys =
            fleet_.member(from_).redis().command("CLUSTER", "GETKEYSINSLOT", slot_, 100).elements;
        if (keys.empty()) break;
        for (const auto& key : keys) move_key(key.text);
      }
      fleet_.await_epoch(to_, from_);
      // The target first: while it does not own the slot, the source must not send clients to it.
      fleet_.set_slot(to_, slot_, "NODE", to_);
      fleet_.set_slot(from_, slot_, "NODE", to_);
      for (const auto master : fleet_.masters()) {
        if (master != to_ && master != from_) fleet_.set_slot(master, slot_, "NODE", to_);
      }
    }

   private:
    ClusterFleet& fleet_;
    int slot_;
    Index from_, to_;
  };

  void migrate(int slot, Index to) { Migration{*this, slot, to}.finish(); }
  /// Moves the slots from `first` to `last` by the atomic migration of Valkey 9, and waits until
  /// all masters know the new owner. One master must have all these slots. Throws on other servers.
  void migrate_atomically(int first, int last, Index to) {
    require_ok(
        member(owner_of(first))
            .redis()
            .command("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", first, last, "NODE", id_of(to)));
    require_soon("the migration", [&] { return owner_of(last) == to ? "" : "it has not ended"; });
  }
  /// Marks the slot as migrating, but only on its current master.
  void set_migrating(int slot, Index to) { set_slot(owner_of(slot), slot, "MIGRATING", to); }
  void set_stable(int slot) {
    require_ok(member(owner_of(slot)).redis().command("CLUSTER", "SETSLOT", slot, "STABLE"));
  }

  /// Revives all that were killed or frozen, and waits until nothing is left of the fault.
  void restore() {
    revive_members();
    await_stability();
  }

 private:
  static void require_ok(const Reply& reply, const std::string& other = "OK") {
    if (reply.text != "OK" && reply.text != other) throw std::runtime_error(reply.text);
  }

  [[nodiscard]] Member& some_running() {
    for (auto& member : members_) {
      if (member->is_running()) return *member;
    }
    throw std::runtime_error("no member runs");
  }

  [[nodiscard]] Index owner_of(int slot, Redis& redis) {
    for (const auto& range : redis.command("CLUSTER", "SLOTS").elements) {
      if (slot < range.elements.at(0).integer || slot > range.elements.at(1).integer) continue;
      return index_of("127.0.0.1:" + std::to_string(range.elements.at(2).elements.at(1).integer));
    }
    throw std::runtime_error("nobody has it");
  }

  [[nodiscard]] std::string id_of(Index index) {
    return members_.at(index)->redis().string("CLUSTER", "MYID").value_or("");
  }

  void set_slot(Index at, int slot, const std::string& state, Index other) {
    require_ok(member(at).redis().command("CLUSTER", "SETSLOT", slot, state, id_of(other)));
  }

  /// Waits until `target` has heard of the epoch of `source`. Only then does the target choose a
  /// higher epoch when it takes over a slot. Otherwise, a late message from the source wins the
  /// slot back, and each of the two names the other as the owner forever.
  void await_epoch(Index target, Index source) {
    const auto epoch = [this](Index at, const std::string& field) {
      return std::stoll(field_of(member(at).redis().command("CLUSTER", "INFO").text, field));
    };
    const auto needed = epoch(source, "cluster_my_epoch");
    require_soon("the source's epoch", [&] {
      return epoch(target, "cluster_current_epoch") < needed ? "the target does not know it" : "";
    });
  }

  [[nodiscard]] std::unique_ptr<Member> new_node() {
    return new_member({"--cluster-enabled", "yes", "--cluster-node-timeout",
                       std::to_string(std::chrono::milliseconds{node_timeout}.count()),
                       // A replica takes over however long it has been disconnected from its
                       // master.
                       "--cluster-replica-validity-factor", "0"});
  }
  void meet(Index one, Index other) {
    require_ok(
        member(one).redis().command("CLUSTER", "MEET", member(other).host(), member(other).port()));
  }
  /// Makes a member a replica, as soon as it knows of this master.
  void follow(Index replica, Index master) {
    const auto id = id_of(master);
    require_soon("a replica", [&] {
      const auto reply = member(replica).redis().try_command("CLUSTER", "REPLICATE", id);
      return reply.is_error() ? reply.text : "";
    });
  }

  /// Makes a cluster of members that know nothing of each other.
  void introduce() {
    for (Index i = 0; i < members_.size(); ++i) {
      auto& redis = members_[i]->redis();
      require_ok(redis.command("CLUSTER", "SET-CONFIG-EPOCH", static_cast<int>(i + 1)));
      if (i < master_count) {
        const auto begin_of = [](Index master) {
          return static_cast<int>(master) * slot_count / static_cast<int>(master_count);
        };
        redis.add_slots(begin_of(i), begin_of(i + 1));
      }
      for (Index j = 0; j < i; ++j) meet(i, j);
    }
    for (Index i = master_count; i < members_.size(); ++i) follow(i, i - master_count);
  }

  [[nodiscard]] std::string unrest() override {
    Index masters_seen = 0;
    for (auto& member : members_) {
      const auto state = member->redis().string("CLUSTER", "INFO").value_or("");
      const auto nodes = member->redis().string("CLUSTER", "NODES").value_or("");
      if (state.find("cluster_state:ok") == state.npos)
        return member->address() + ": the cluster is not ok";
      if (state.find("cluster_known_nodes:6") == state.npos ||
          nodes.find("handshake") != nodes.npos)
        return member->address() + ": not all know each other";
      if (nodes.find("fail") != nodes.npos || nodes.find("disconnected") != nodes.npos)
        return member->address() + ": it thinks that somebody is not there";
      if (!member->is_master()) continue;
      ++masters_seen;
      if (member->online_replicas() != 1) return member->address() + ": its replica is missing";
    }
    return masters_seen == master_count ? "" : "not so many masters";
  }
};

}  // namespace redis_lock_test
