#include <stdexcept>

#include "address_servers.hpp"
#include "cluster_servers.hpp"
#include "durable_servers.hpp"
#include "sentinel_servers.hpp"

namespace redis_lock_test::campaign {

std::unique_ptr<Server> start_servers(const std::string& layout, const Setup& setup,
                                      const std::string& preloaded, WallClock& wall_clock) {
  if (layout == "one") return std::make_unique<OneServer>(setup, preloaded, wall_clock);
  if (layout == "address") return std::make_unique<AddressServers>(setup);
  if (layout == "sentinel") return std::make_unique<SentinelServers>(setup);
  if (layout == "cluster") return std::make_unique<ClusterServers>(setup);
  if (layout == "quorum") return std::make_unique<QuorumServers>(setup, preloaded, wall_clock);
  throw std::invalid_argument("there are no servers \"" + layout + '"');
}

}  // namespace redis_lock_test::campaign
