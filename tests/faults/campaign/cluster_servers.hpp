#pragma once

#include <map>
#include <memory>
#include <optional>

#include "replicated_servers.hpp"
#include "support/cluster.hpp"

namespace redis_lock_test::campaign {

/// Returns the prefixes of all keys of a lock of this kind.
inline std::vector<std::string> prefixes_of(Kind kind) {
  if (kind == Kind::lock) return {"lock:", "lock-signal:", "lock-fence:"};
  if (kind == Kind::semaphore) return {"semaphore:", "semaphore-signal:"};
  return {"shared-lock:", "shared-lock-readers:", "shared-lock-signal:", "shared-lock-drained:",
          "shared-lock-fence:"};
}

/// Moves the slot of one lock to another master, key by key, with pauses in between.
class SlowMigration {
 public:
  SlowMigration(ClusterFleet& fleet, const Setup& setup, const std::string& name, Index to,
                SeededRandom& dice)
      : migration_(fleet, fleet.slot_of(ledger_of(name)), to) {
    for (const auto& prefix : prefixes_of(role_of(name).kind))
      keys_.push_back(setup.key(prefix + '{' + name + '}'));
    keys_.push_back(ledger_of(name));
    for (auto i = keys_.size(); i > 1; --i) std::swap(keys_[i - 1], keys_[dice.draw(0, i - 1)]);
    for (std::size_t i = 0; i <= keys_.size(); ++i) {
      const bool at_once = dice.draw(1, 2) == 1;
      pauses_.push_back(at_once ? 0ms : dice.draw_time(5ms, 400ms));
    }
    next_ += pauses_.back();
  }

  /// Performs the steps that are due, and returns whether the migration has finished.
  [[nodiscard]] bool advance() {
    while (steady_clock::now() >= next_) {
      if (keys_.empty()) {
        migration_.finish();
        return true;
      }
      migration_.move_key(keys_.back());
      keys_.pop_back();
      pauses_.pop_back();
      next_ = steady_clock::now() + pauses_.back();
    }
    return false;
  }

 private:
  ClusterFleet::Migration migration_;
  std::vector<std::string> keys_;     // the keys that have not moved yet
  std::vector<milliseconds> pauses_;  // one before each key, and one before the last step
  Time next_ = steady_clock::now();
};

/// A Redis Cluster of three masters with a replica each, on which the locks are spread.
class ClusterServers final : public ReplicatedServers<ClusterFleet> {
 public:
  explicit ClusterServers(const Setup& setup)
      : ReplicatedServers(setup, setup.password,
                          {.all = {"replica-kill", "migration"},
                           .aimed = {},
                           .routine = {"rebalance", "reshard"}},
                          ClusterFleet::node_timeout) {
    for (int slot = first_tenant_slot; tenants_.size() < tenants; ++slot)
      tenants_.push_back({slot, fleet_.owner_of(slot)});
    for (const auto& name : lock_names()) {
      const auto slot = fleet_.slot_of(ledger_of(name));
      if (slot >= tenants_.front().slot && slot <= tenants_.back().slot)
        throw std::logic_error("the lock " + name + " shares its slot with a tenant");
      owners_[name] = fleet_.owner_of(slot);
    }
  }

  [[nodiscard]] Redis& redis(const std::string& name) override {
    return fleet_.member(owners_.at(name)).redis();
  }
  [[nodiscard]] std::optional<Harm> harm(const Occasion& occasion) override {
    const auto& kind = occasion.kind;
    const auto master = owners_.at(occasion.name);
    const auto replicas = replication_.replicas_of(master);
    if (replicas.empty() || !is_well()) return std::nullopt;
    const auto replica = replicas.front();
    const bool needs_its_masters =
        kind == "migration" || kind == "rebalance" || kind == "reshard" || kind == "replacement";
    if (needs_its_masters && steady_clock::now() < calm_from_) return std::nullopt;
    if (needs_its_masters) set_node_timeout(relaxed_node_timeout);
    if (kind == "migration") return migrate(occasion.name, occasion.dice);
    if (kind == "rebalance") return rebalance(occasion.board, occasion.dice);
    if (kind == "reshard") return reshard(occasion.dice);
    if (kind == "manual-failover") return hand_over(master, replica);
    if (kind == "replacement")
      return replacement(names_at(master), [=, this] { fleet_.replace(replica, master); });
    if (kind == "replica-stop" || kind == "replica-kill") return harm_replica(occasion, replica);
    auto harm = harm_master(occasion, master, names_at(master));
    if (kind == "master-stop" || kind == "master-kill") {
      harm.strike = [this, strike = harm.strike, due = harm.due] {
        calm_from_ = due + 2 * ClusterFleet::node_timeout;
        set_node_timeout(ClusterFleet::node_timeout);
        strike();
      };
    }
    return harm;
  }

  [[nodiscard]] std::vector<Noticed> watch() override {
    if (const auto now = steady_clock::now(); now >= std::max(calm_from_, next_relaxation_)) {
      next_relaxation_ = now + 2s;
      if (is_well()) set_node_timeout(relaxed_node_timeout);
    }
    std::vector<Noticed> noticed;
    for (const auto& promotion : replication_.poll()) {
      // CLUSTER FAILOVER loses nothing, because the master pauses until its replica has all writes.
      const bool handed_over = heir_ == promotion.new_master;
      if (handed_over) heir_.reset();
      noticed.push_back(
          {handed_over ? "handover" : "promotion", names_at(promotion.old_master), promotion.span});
      for (auto& [name, owner] : owners_) {
        if (owner == promotion.old_master) owner = promotion.new_master;
      }
      for (auto& tenant : tenants_) {
        if (tenant.owner == promotion.old_master) tenant.owner = promotion.new_master;
      }
    }
    return noticed;
  }

 private:
  struct Tenant {
    int slot;
    Index owner;  ///< The master of the slot.
  };

  /// The cluster-node-timeout while no master has a fault. With the fleet's short timeout, a busy
  /// machine causes failovers, and a failover during a migration leaves the cluster broken.
  static constexpr milliseconds relaxed_node_timeout = 10s;

  void set_node_timeout(milliseconds timeout) {
    for (Index i = 0; i < fleet_.size(); ++i)
      fleet_.member(i).redis().say("CONFIG SET cluster-node-timeout " +
                                   std::to_string(timeout.count()));
  }

  void move(Tenant& tenant, Index to) {
    if (tenant.owner == to) return;
    ClusterFleet::Migration{fleet_, tenant.slot, tenant.owner, to}.finish();
    tenant.owner = to;
  }

  /// Returns the families that have locks on `master`. Short-lived names can be on any master.
  [[nodiscard]] std::string names_at(Index master) const {
    auto names = short_lived_families;
    for (const auto& [name, owner] : owners_) {
      if (owner == master) add_to_list(names, name);
    }
    return names;
  }

  [[nodiscard]] Harm harm_replica(const Occasion& occasion, Index replica) {
    auto& member = fleet_.member(replica);
    auto harm =
        stop(member, occasion.dice.draw_time(50ms, 2500ms), names_at(owners_.at(occasion.name)));
    if (occasion.kind == "replica-kill") harm.strike = [&member] { member.kill(); };
    return harm;
  }

  [[nodiscard]] Harm hand_over(Index master, Index replica) {
    const auto begin = [this, replica] {
      heir_ = replica;
      // A replica refuses while it considers its master failed. The fault then times out.
      (void)fleet_.member(replica).redis().try_command("CLUSTER", "FAILOVER");
    };
    auto harm = fail_over(names_at(master), begin, [this] { return !heir_; });
    harm.repair = [this] { heir_.reset(); };
    return harm;
  }

  /// Returns a random master other than `excluded`.
  [[nodiscard]] Index draw_master(SeededRandom& dice, std::optional<Index> excluded = {}) const {
    std::vector<Index> masters;
    for (Index i = 0; i < fleet_.size(); ++i) {
      if (replication_.is_master(i) && i != excluded) masters.push_back(i);
    }
    return dice.one_of(masters);
  }

  /// Returns a fault that lasts some seconds. Whenever a batch acquires its first lock meanwhile,
  /// the slot of that lock moves to another master, so the release usually goes to the wrong
  /// server.
  [[nodiscard]] Harm rebalance(const Board& board, SeededRandom& dice) {
    Harm harm{the_servers, short_lived_families, [] {}};
    harm.may_end = [this, &board, &dice, end = harm.due + dice.draw_time(7s, 11s),
                    moved = tenants]() mutable {
      if (const auto tenant = board.tenant_to_move.load(); std::exchange(moved, tenant) != tenant)
        move(tenants_.at(tenant), draw_master(dice, tenants_.at(tenant).owner));
      return steady_clock::now() >= end;
    };
    return harm;
  }

  /// Returns a fault that moves the slots of all tenants to one master in quick succession, as
  /// `redis-cli --cluster reshard` does, during a peak of requests.
  [[nodiscard]] Harm reshard(SeededRandom& dice) {
    // An earlier reshard has left all tenants on one master. Choose another, so that they all move.
    const auto to = draw_master(dice, tenants_.front().owner);
    Harm harm{the_servers, short_lived_families, [] {}};
    harm.due += 200ms;  // the peak comes first
    harm.peak = 5s;
    harm.may_end = [this, to, moved = std::size_t{0}, next = harm.due]() mutable {
      if (steady_clock::now() < next) return false;
      move(tenants_.at(moved), to);
      next += 50ms;
      return ++moved == tenants;
    };
    return harm;
  }

  /// Returns a fault that slowly moves the slot of the lock `name` to another master.
  [[nodiscard]] Harm migrate(const std::string& name, SeededRandom& dice) {
    const auto to = draw_master(dice, owners_.at(name));
    Harm harm{the_servers, name, {}};
    const auto migration = std::make_shared<std::unique_ptr<SlowMigration>>();
    harm.strike = [this, migration, name, to, &dice] {
      *migration = std::make_unique<SlowMigration>(fleet_, setup(), name, to, dice);
    };
    harm.may_end = [migration] { return (*migration)->advance(); };
    harm.repair = [this, name, to] { owners_[name] = to; };
    return harm;
  }

  std::vector<Tenant> tenants_;
  std::map<std::string, Index> owners_;  // by the name of the lock
  std::optional<Index> heir_;            // the replica whose CLUSTER FAILOVER is in progress
  Time next_relaxation_{};               // when watch() next sets the relaxed_node_timeout
  Time calm_from_{};  // until this time, a master that was paused may still be replaced
};

}  // namespace redis_lock_test::campaign
