#pragma once

#include <optional>

#include "replicated_servers.hpp"
#include "support/sentinel.hpp"

namespace redis_lock_test::campaign {

/// A master with two replicas, and three sentinels that watch over them.
class SentinelServers final : public ReplicatedServers<SentinelFleet> {
 public:
  explicit SentinelServers(const Setup& setup)
      : ReplicatedServers(setup, FleetPasswords{setup.password, ""}, {{"sentinel-stop"}, {}},
                          sentinel_down_after) {}

  [[nodiscard]] Redis& redis(const std::string&) override {
    return fleet_.member(master()).redis();
  }
  [[nodiscard]] std::optional<Harm> harm(const Occasion& occasion) override {
    const auto& [kind, name, ledgers, dice, board] = occasion;
    if (kind == "replica-stop") return stop_replica(dice);
    if (kind == "sentinel-stop") {
      auto& sentinel = fleet_.sentinel(static_cast<Index>(dice.draw(0, 2)));
      return stop(sentinel, dice.draw_time(50ms, 4000ms), "*", "a sentinel");
    }
    if (!is_well()) return std::nullopt;
    const auto index = master();
    if (kind == "manual-failover") {
      return fail_over(
          "*", [this] { fleet_.fail_over(); },
          [this, index] { return !replication_.is_master(index); });
    }
    if (kind == "replacement") {
      const auto replica = dice.one_of(replication_.replicas_of(index));
      return replacement("*", [this, replica] { fleet_.replace(replica); });
    }
    auto harm = harm_master(occasion, index, "*");
    if (kind == "master-kill") {  // after its restart, it must be told of the new master
      harm.repair = [this, index] {
        auto& successor = fleet_.member(*replication_.successor_of(index));
        fleet_.member(index).revive();
        fleet_.member(index).redis().command("REPLICAOF", successor.host(), successor.port());
      };
    }
    return harm;
  }

  [[nodiscard]] std::vector<Noticed> watch() override {
    std::vector<Noticed> noticed;
    for (const auto& promotion : replication_.poll())
      noticed.push_back({"promotion", "*", promotion.span});
    return noticed;
  }

 private:
  [[nodiscard]] Index master() const {
    for (Index i = 0; i < fleet_.size(); ++i) {
      if (replication_.is_master(i)) return i;
    }
    throw std::runtime_error("there is no master");
  }

  [[nodiscard]] std::optional<Harm> stop_replica(SeededRandom& dice) {
    const auto index = static_cast<Index>(dice.draw(0, fleet_.size() - 1));
    auto& member = fleet_.member(index);
    if (replication_.is_master(index) || !member.is_running()) return std::nullopt;
    return stop(member, dice.draw_time(50ms, 2000ms), "*", "a replica");
  }
};

}  // namespace redis_lock_test::campaign
