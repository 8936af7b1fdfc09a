#pragma once

#include <algorithm>
#include <fstream>
#include <memory>
#include <optional>
#include <sstream>
#include <stdexcept>
#include <string>
#include <utility>
#include <vector>

#include "fleet.hpp"
#include "redis.hpp"
#include "server_process.hpp"
#include "socket.hpp"

namespace redis_lock_test {

/// The passwords of a fleet with Sentinel; empty: none.
struct FleetPasswords {
  std::string servers, sentinels;
};

inline constexpr auto sentinel_master_name = "fleet";
inline constexpr auto sentinel_down_after = 500ms;

/// What a sentinel watches over, and where it listens.
struct SentinelSettings {
  std::string master_host;
  std::uint16_t master_port;
  FleetPasswords passwords{};
  std::string host = "127.0.0.1";
  std::uint16_t port = lasting_port();
  std::chrono::milliseconds down_after = sentinel_down_after;
  std::optional<ServerTls> tls{};  ///< If set, the sentinel and its servers speak only TLS.
};

/// The process of a Redis Sentinel that watches over a master.
class SentinelServer : public ServerProcess {
 public:
  explicit SentinelServer(const SentinelSettings& settings) {
    const auto& passwords = settings.passwords;
    endpoint_.host = settings.host;
    endpoint_.port = settings.port;
    endpoint_.password = passwords.sentinels;
    const auto about_master = [](const std::string& setting, const auto& value) {
      std::ostringstream line;
      line << "\nsentinel " << setting << ' ' << sentinel_master_name << ' ' << value;
      return line.str();
    };
    std::ofstream file{configuration_};
    file << "port " << (settings.tls ? 0 : endpoint_.port) << "\nbind " << endpoint_.host
         << "\nsentinel announce-ip " << endpoint_.host << "\ndir " << folder_.path()
         << "\nlogfile " << log_
         << about_master("monitor",
                         settings.master_host + ' ' + std::to_string(settings.master_port) + " 2")
         << about_master("down-after-milliseconds", settings.down_after.count())
         << about_master("failover-timeout", 2000) << about_master("parallel-syncs", 2);
    if (!passwords.servers.empty()) file << about_master("auth-pass", passwords.servers);
    if (!passwords.sentinels.empty()) file << "\nrequirepass " << passwords.sentinels;
    if (settings.tls) {
      endpoint_.tls.emplace().ca_file = settings.tls->ca_file;
      file << "\ntls-port " << endpoint_.port << "\nunixsocket " << without_tls().unix_socket;
      const auto files = settings.tls->arguments();
      arguments_.insert(arguments_.end(), files.begin(), files.end());
    }
    file << std::endl;
    restart();
  }
  ~SentinelServer() { kill(); }  // before its folder goes

  [[nodiscard]] const redis_lock::Endpoint& endpoint() const { return endpoint_; }

  /// Returns the endpoint for the test's own client, which has no TLS.
  [[nodiscard]] redis_lock::Endpoint without_tls() const {
    auto endpoint = endpoint_;
    if (std::exchange(endpoint.tls, std::nullopt))
      endpoint.unix_socket = folder_.path() + "/socket";
    return endpoint;
  }

  void restart() {
    start(arguments_, log_, [this] { return Redis{without_tls()}.string("PING") == "PONG"; });
    // Shortens the default periods of several seconds. If the server lacks this command, the tests
    // are only slower. A broken link is reconnected after a ping-period, which must be shorter than
    // down-after. A sentinel that was frozen stays passive for a tilt-period.
    (void)Redis{without_tls()}.try_say(
        "SENTINEL DEBUG INFO-PERIOD 500 PING-PERIOD 400 ASK-PERIOD 200 PUBLISH-PERIOD 200 "
        "TILT-PERIOD 500");
  }

 private:
  TemporaryFolder folder_;
  const std::string configuration_ = folder_.path() + "/sentinel.conf",
                    log_ = folder_.path() + "/log";
  std::vector<std::string> arguments_{configuration_, "--sentinel"};
  redis_lock::Endpoint endpoint_;
};

/// One Redis Sentinel of a fleet.
class SentinelProcess : public FleetServer<SentinelServer> {
 public:
  explicit SentinelProcess(const SentinelSettings& settings) { start(settings); }

  [[nodiscard]] const redis_lock::Endpoint& endpoint() const { return server().endpoint(); }
  [[nodiscard]] std::string address() const { return address_of(endpoint()); }

  /// Returns the master's address according to this sentinel.
  [[nodiscard]] std::string named_master() { return named_master(redis()); }
  static std::string named_master(Redis& redis) {
    const auto reply = redis.command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", sentinel_master_name);
    if (reply.elements.size() != 2) throw std::runtime_error("the sentinel knows no master");
    return reply.elements[0].text + ":" + reply.elements[1].text;
  }

  /// Returns one field of this sentinel's report on the master, such as "flags".
  [[nodiscard]] std::string about_master(const std::string& field) {
    return word(redis().command("SENTINEL", "MASTER", sentinel_master_name), field);
  }
  [[nodiscard]] std::vector<std::string> flags_of(const std::string& kind) {
    std::vector<std::string> flags;
    for (const auto& one : redis().command("SENTINEL", kind, sentinel_master_name).elements)
      flags.push_back(word(one, "flags"));
    return flags;
  }

 private:
  static std::string word(const Reply& fields, const std::string& field) {
    for (std::size_t i = 0; i + 1 < fields.elements.size(); i += 2) {
      if (fields.elements[i].text == field) return fields.elements[i + 1].text;
    }
    return {};
  }
};

/// A master with two replicas and three sentinels. All are up and know each other when the
/// constructor returns.
class SentinelFleet final : public Members {
 public:
  /// With `tls`, servers and sentinels accept only TLS, and a URI needs the parameter `ca_file`.
  explicit SentinelFleet(FleetPasswords passwords = {}, std::optional<ServerTls> tls = {})
      : Members(passwords.servers, std::move(tls)), passwords_(std::move(passwords)) {
    members_.push_back(new_member({}));
    auto& first = *members_.front();
    while (size() < 3) members_.push_back(new_replica_of(first));
    // A sentinel that has not heard of the replicas could not fail over to them.
    require_soon("replicas", [&] { return first.online_replicas() == 2 ? "" : "not connected"; });
    while (sentinels_.size() < 3)
      sentinels_.push_back(despite_taken_ports([&] {
        SentinelSettings settings{first.host(), first.port(), passwords_};
        settings.tls = tls_;
        return std::make_unique<SentinelProcess>(settings);
      }));
    await_stability();
  }

  [[nodiscard]] const FleetPasswords& passwords() const { return passwords_; }

  /// redis+sentinel://… with all sentinels, or those in this order.
  [[nodiscard]] std::string uri(const std::string& parameters = {},
                                const std::vector<Index>& sentinels = {0, 1, 2}) const {
    std::string addresses;
    for (const auto i : sentinels)
      addresses += (addresses.empty() ? "" : ",") + sentinels_.at(i)->address();
    return uri_by_way_of(addresses, parameters);
  }
  /// Returns a redis+sentinel:// URI with these sentinels, given as "host:port,…".
  [[nodiscard]] std::string uri_by_way_of(const std::string& addresses,
                                          const std::string& parameters) const {
    const auto user = passwords_.servers.empty() ? "" : ':' + passwords_.servers + '@';
    auto query = passwords_.sentinels.empty() ? "" : "?sentinel_password=" + passwords_.sentinels;
    if (!parameters.empty()) query += (query.empty() ? '?' : '&') + parameters;
    const auto* const scheme = tls_ ? "rediss+sentinel://" : "redis+sentinel://";
    return scheme + user + addresses + '/' + sentinel_master_name + query;
  }

  [[nodiscard]] SentinelProcess& sentinel(Index index) { return *sentinels_.at(index); }

  /// Returns the current master, according to the sentinel with the latest configuration.
  [[nodiscard]] Index master_index() {
    std::optional<std::pair<long long, Index>> latest;
    for (auto& sentinel : sentinels_) {
      if (!sentinel->is_running()) continue;
      const auto epoch = std::stoll(sentinel->about_master("config-epoch"));
      const std::pair news{epoch, index_of(sentinel->named_master())};
      latest = std::max(latest.value_or(news), news);
    }
    if (!latest) throw std::runtime_error("no sentinel runs");
    return latest->second;
  }
  [[nodiscard]] Member& master() { return *members_.at(master_index()); }
  /// Returns the test's own client of the current master.
  [[nodiscard]] Redis& redis() { return master().redis(); }

  /// The present replicas, as far as they run.
  [[nodiscard]] std::vector<Index> replicas() {
    return members_that([master = master_index()](Index i) { return i != master; });
  }

  /// Waits until the replicas have all that was written so far.
  void replicate() {
    for (const auto replica : replicas()) members_[replica]->catch_up_with(master());
  }

  /// Applies `harm` to the current master, and returns that master's index.
  Index harm_master(Harm harm) {
    const auto index = master_index();
    members_[index]->suffer(harm);
    return index;
  }

  /// Requests a planned failover. The old master keeps running, and is demoted later.
  void fail_over() {
    for (auto& sentinel : sentinels_) {
      if (!sentinel->is_running()) continue;
      // A sentinel refuses while another failover runs, or while it has no suitable replica.
      (void)sentinel->redis().try_command("SENTINEL", "FAILOVER", sentinel_master_name);
      return;
    }
  }

  /// Requests a failover, and returns when the first sentinel names another master. A sentinel
  /// abandons a failover if a replica replies late, as on a busy machine. The request is then
  /// repeated. All sentinels must run.
  void complete_fail_over() {
    auto& first = sentinel(0);
    const auto before = first.named_master();
    require_soon("the failover", [&] {
      const bool is_running =
          first.about_master("flags").find("failover_in_progress") != std::string::npos;
      if (first.named_master() != before) return "";
      if (!is_running) fail_over();
      return "the master has not changed";
    });
  }

  /// Ends a replica for good, and starts another one at a new address. All sentinels must run.
  void replace(Index replica) {
    auto fresh = new_replica_of(master());
    members_.at(replica) = std::move(fresh);
    // A sentinel forgets a replica only at a reset, and finds it again if the master lists it.
    require_soon("the new replica", [&] {
      const auto all = redis().string("INFO", "replication").value_or("");
      const auto is_listed = [&](Index each) {
        return all.find("port=" + std::to_string(member(each).port()) + ',') != all.npos;
      };
      const auto present = replicas();
      const bool has_two = all.find("connected_slaves:2") != all.npos;
      return has_two && std::all_of(present.begin(), present.end(), is_listed) ? "" : "not listed";
    });
    for (auto& sentinel : sentinels_)
      sentinel->redis().command("SENTINEL", "RESET", sentinel_master_name);
  }

  /// Starts watching for the time at which a running sentinel reports a new master.
  [[nodiscard]] std::unique_ptr<FirstTimeTrue> next_switch() {
    auto clients = std::make_shared<std::vector<Redis>>();
    for (auto& sentinel : sentinels_) {
      if (sentinel->is_running()) clients->push_back(sentinel->client());
    }
    const auto before = members_.at(master_index())->address();
    return std::make_unique<FirstTimeTrue>([clients, before] {
      return std::any_of(clients->begin(), clients->end(), [&](Redis& client) {
        return SentinelProcess::named_master(client) != before;
      });
    });
  }

  /// Revives all killed or frozen processes, and waits until the sentinels agree on a working
  /// master with two replicas.
  void restore() {
    const auto present = master_index();
    for (auto& sentinel : sentinels_) {
      if (!sentinel->is_running()) sentinel->revive();
    }
    // The sentinels would also demote the old master, but slowly. If they are first, they close the
    // connections to that server.
    require_soon("the old master", [&] {
      revive_members();
      const auto& master = member(present);
      for (auto& member : members_) {
        if (member.get() != &master && member->is_master())
          member->redis().command("REPLICAOF", master.host(), master.port());
      }
      return "";
    });
    await_stability();
  }

 private:
  [[nodiscard]] std::unique_ptr<Member> new_replica_of(const Member& master) {
    return new_member({"--replicaof", master.host(), std::to_string(master.port())});
  }

  [[nodiscard]] std::string unrest() override {
    std::optional<Index> named;
    for (auto& sentinel : sentinels_) {
      if (!sentinel->is_running()) return sentinel->address() + ": it does not run";
      const auto master = index_of(sentinel->named_master());
      if (named.value_or(master) != master) return "the sentinels name different masters";
      named = master;
      if (const auto flags = sentinel->about_master("flags"); flags != "master")
        return "the sentinel says of the master: " + flags;
      for (const auto& flags : sentinel->flags_of("SENTINELS")) {
        // After a failover, Valkey 9.1 keeps the flag that refers to the old master.
        if (flags != "sentinel" && flags != "sentinel,master_down")
          return "the sentinel says of a sentinel: " + flags;
      }
      const auto replicas = sentinel->flags_of("REPLICAS");
      for (const auto& flags : replicas)
        if (flags != "slave") return "the sentinel says of a replica: " + flags;
      if (sentinel->about_master("num-other-sentinels") != "2") return "a sentinel is not known";
      if (replicas.size() != 2) return "a replica is not known";
    }
    for (Index i = 0; i < members_.size(); ++i) {
      if (members_[i]->is_master() != (i == *named)) return members_[i]->address() + ": role";
    }
    if (members_[*named]->online_replicas() != 2) return "the replicas are not connected";
    return {};
  }

  const FleetPasswords passwords_;
  std::vector<std::unique_ptr<SentinelProcess>> sentinels_;
};

}  // namespace redis_lock_test
