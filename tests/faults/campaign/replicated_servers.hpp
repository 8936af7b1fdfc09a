#pragma once

#include <utility>

#include "harm.hpp"
#include "replication.hpp"
#include "server.hpp"

namespace redis_lock_test::campaign {

/// Masters with replicas that take their places. `Fleet` is a SentinelFleet or a ClusterFleet.
template <class Fleet>
class ReplicatedServers : public Server {
 public:
  [[nodiscard]] std::string uri(Link) const final { return fleet_.uri(); }
  [[nodiscard]] bool is_well() final { return replication_.is_well() && fleet_.is_stable(); }

 protected:
  /// `more`: kinds of faults beside those that all such servers can suffer. `until_replaced`: how long a master may be away
  /// before a replica takes its place.
  ReplicatedServers(std::vector<std::string> more, milliseconds until_replaced)
      : Server({with_common(std::move(more)), {"master-kill", "master-stop"}, "master-kill"}),
        until_replaced_(until_replaced) {}

  /// Harm to a master, which concerns the locks with these names.
  [[nodiscard]] Harm harm_master(const Server::Occasion& occasion, Index master,
                                 const std::string& names) {
    auto& member = fleet_.member(master);
    auto& dice = occasion.dice;
    if (occasion.kind == "client-kill") return client_kill(member.redis(), dice, names);
    if (occasion.kind == "script-flush") return script_flush(member.redis(), names);
    // As long as a master is missing, the others of a cluster serve nobody, either.
    if (occasion.kind == "master-stop") {
      const bool is_long = dice.draw(1, 2) == 1;  // so that another one takes its place
      return stop(member, is_long ? dice.draw_time(2 * until_replaced_, 5 * until_replaced_)
                                  : dice.draw_time(50ms, until_replaced_ - 100ms));
    }
    auto harm = stop(member, dice.draw_time(500ms, 3000ms));
    harm.strike = [&member] { member.kill(); };
    // It comes back without its data: so not before another one has them.
    harm.may_end = [this, master] { return replication_.successor_of(master).has_value(); };
    return harm;
  }
  /// A failover that is asked for. It is over when this is true, or fails.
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
  [[nodiscard]] static std::vector<std::string> with_common(std::vector<std::string> kinds) {
    kinds.insert(kinds.end(), {"master-kill", "master-stop", "replica-stop", "manual-failover",
                               "replacement", "client-kill", "script-flush"});
    return kinds;
  }

  const milliseconds until_replaced_;
};

}  // namespace redis_lock_test::campaign
