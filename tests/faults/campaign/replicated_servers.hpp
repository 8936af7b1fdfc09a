#pragma once

#include <utility>

#include "harm.hpp"
#include "replication.hpp"
#include "server.hpp"

namespace redis_lock_test::campaign {

/// The base of the layouts with automatic failover. `Fleet` is a SentinelFleet or a ClusterFleet.
template <class Fleet>
class ReplicatedServers : public Server {
 public:
  [[nodiscard]] Time watched_until() const final { return replication_.watched_until(); }
  [[nodiscard]] bool is_well() final { return replication_.is_well() && fleet_.is_stable(); }

 protected:
  /// `more` are the kinds of faults that only this layout can suffer. `until_replaced` is how long
  /// a master must be down before a replica replaces it. `passwords` is passed to the Fleet.
  template <class Passwords>
  ReplicatedServers(const Setup& setup, const Passwords& passwords, Kinds more,
                    milliseconds until_replaced)
      : Server(setup, with_common(std::move(more))),
        fleet_(passwords, setup.tls),
        until_replaced_(until_replaced) {}

  /// Returns a fault of the server `master`, which has the locks `names`.
  [[nodiscard]] Harm harm_master(const Server::Occasion& occasion, Index master,
                                 const std::string& names) {
    auto& member = fleet_.member(master);
    auto& dice = occasion.dice;
    if (occasion.kind == "client-kill") return client_kill(member.redis(), dice, names);
    if (occasion.kind == "script-flush") return script_flush(member.redis(), names);
    if (is_refusal(occasion.kind)) return refuse_writes(member.redis(), occasion.kind, dice, names);
    // While a master is down, the other masters of a cluster refuse commands too. So the remaining
    // faults concern all locks.
    if (occasion.kind == "master-stop") {
      const bool is_long = dice.draw(1, 2) == 1;  // long enough for a failover
      return stop(member, is_long ? dice.draw_time(2 * until_replaced_, 5 * until_replaced_)
                                  : dice.draw_time(50ms, until_replaced_ - 100ms));
    }
    auto harm = stop(member, dice.draw_time(500ms, 3000ms));
    harm.strike = [&member] { member.kill(); };
    // The master restarts without its data, so a replica must have replaced it first.
    harm.may_end = [this, master] { return replication_.successor_of(master).has_value(); };
    return harm;
  }
  /// Returns a manual failover, which `begin` requests. The fault ends when `is_over` returns true,
  /// or after 10 s.
  template <class IsOver>
  [[nodiscard]] static Harm fail_over(const std::string& names, std::function<void()> begin,
                                      IsOver is_over) {
    Harm harm{the_servers, names, std::move(begin)};
    harm.may_end = [is_over, give_up = steady_clock::now() + 10s] {
      return is_over() || steady_clock::now() > give_up;
    };
    return harm;
  }
  /// The replacement of a replica. Together with failovers, it replaces masters, too.
  [[nodiscard]] Harm replacement(const std::string& names, std::function<void()> replace) {
    Harm harm{the_servers, names, std::move(replace)};
    harm.due += 1s;
    harm.may_end = [this] { return is_well(); };
    return harm;
  }

  Fleet fleet_;
  Replication replication_{fleet_};

 private:
  [[nodiscard]] std::vector<std::string> plain_uris(Link) const final { return {fleet_.uri()}; }

  [[nodiscard]] static Kinds with_common(Kinds kinds) {
    kinds.all.insert(kinds.all.end(),
                     {"master-kill", "master-stop", "replica-stop", "manual-failover",
                      "replacement", "client-kill", "script-flush"});
    kinds.aimed.insert(kinds.aimed.end(), {"master-kill", "master-stop"});
    kinds.early = {"master-stop", "client-kill"};
    kinds.essential = "master-kill";
    return kinds;
  }

  const milliseconds until_replaced_;
};

}  // namespace redis_lock_test::campaign
