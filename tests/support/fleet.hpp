#pragma once

#include <atomic>
#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <ostream>
#include <stdexcept>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "certificates.hpp"
#include "eventually.hpp"
#include "redis.hpp"
#include "redis_server.hpp"
#include "socket.hpp"

/// What SentinelFleet and ClusterFleet have in common.
namespace redis_lock_test {

/// Some part of a fleet, by its number from 0.
using Index = std::size_t;

enum class Harm { kill, freeze };
inline void PrintTo(Harm harm, std::ostream* stream) {
  *stream << (harm == Harm::kill ? "Killed" : "Frozen");
}

/// A server of a fleet, which a test may kill or freeze. `Server` is a ServerProcess with
/// without_tls() and restart().
template <class Server>
class FleetServer {
 public:
  /// Returns the test's own client, for one thread at a time. Do not use it on a frozen server.
  [[nodiscard]] Redis& redis() { return *redis_; }
  /// Returns a new client of this server.
  [[nodiscard]] Redis client() const { return Redis{server_->without_tls()}; }

  [[nodiscard]] bool is_running() const { return state_ == State::running; }
  void kill() {
    server_->kill();
    state_ = State::killed;
  }
  void freeze() {
    server_->pause();
    state_ = State::frozen;
  }
  void suffer(Harm harm) { harm == Harm::kill ? kill() : freeze(); }
  /// Resumes a frozen server, or restarts a killed server without its data.
  void revive() {
    if (state_ == State::frozen) server_->resume();
    if (state_ == State::killed) server_->restart();
    state_ = State::running;
  }

 protected:
  FleetServer() = default;
  /// Starts the server. Each constructor must call this function.
  template <class... Arguments>
  void start(Arguments&&... arguments) {
    server_ = std::make_unique<Server>(std::forward<Arguments>(arguments)...);
    redis_.emplace(server_->without_tls());
  }
  [[nodiscard]] const Server& server() const { return *server_; }

 private:
  enum class State { running, frozen, killed };

  std::unique_ptr<Server> server_;
  std::optional<Redis> redis_;
  State state_ = State::running;
};

/// One redis-server of a fleet. It keeps its port across restarts, so that the other servers find
/// it again. If the system has Unix sockets, the test's own client uses one.
class Member : public FleetServer<RedisServer> {
 public:
  /// With `tls`, the port accepts only TLS.
  explicit Member(const std::string& password, std::vector<std::string> arguments = {},
                  const std::optional<ServerTls>& tls = {}) {
    // Replication without the pauses that spare a server with much data.
    arguments.insert(arguments.end(), {"--repl-diskless-sync", "yes", "--repl-diskless-sync-delay",
                                       "0", "--repl-ping-replica-period", "1"});
    if (!password.empty())
      arguments.insert(arguments.end(), {"--requirepass", password, "--masterauth", password});
    if (tls) {
      const auto files = tls->arguments();
      const auto port = std::to_string(port_);
      arguments.insert(arguments.end(), files.begin(), files.end());
      // From Redis 7.2 on, a cluster reports its plain ports to the test's own client. Announcing
      // the port of TLS as the plain one lets that client identify the members.
      arguments.insert(arguments.end(), {"--bind", host_, "--tls-port", port, "--tls-cluster",
                                         "yes", "--cluster-announce-port", port});
    }
    start(any_transport, std::move(arguments), password, tls ? std::uint16_t{0} : port_);
  }

  [[nodiscard]] const std::string& host() const { return host_; }
  [[nodiscard]] std::uint16_t port() const { return port_; }
  [[nodiscard]] std::string address() const { return host_ + ":" + std::to_string(port_); }

  [[nodiscard]] bool is_master() { return redis().command("ROLE").elements.at(0).text == "master"; }

  /// Keeps the master's writes from reaching this replica, until mend_replication().
  void break_replication() {
    // A master can list a replica as online before that replica has loaded the data. CLIENT KILL
    // would then find no connection, and replication would start afterwards.
    if (!eventually([this] { return redis().info_text("master_link_status") == "up"; }))
      throw std::runtime_error("the replica is not connected");
    redis().say("CONFIG SET masterauth wrong");
    redis().say("CLIENT KILL TYPE master");
    if (!eventually([this] { return redis().info_text("master_link_status") == "down"; }))
      throw std::runtime_error("the replica is still connected");
  }
  void mend_replication(const std::string& password) {
    redis().command("CONFIG", "SET", "masterauth", password);
  }

  /// Waits until this replica has all that its master has written so far.
  void catch_up_with(Member& master) {
    const auto written = master.redis().info("master_repl_offset");
    const auto has_all = [&] {
      return std::stoll("0" + redis().info_text("slave_repl_offset")) >= written;
    };
    if (!eventually(has_all)) throw std::runtime_error("the replica does not catch up");
  }

  /// Returns how many replicas receive this server's writes.
  [[nodiscard]] std::size_t online_replicas() {
    std::size_t count = 0;
    const auto all = redis().string("INFO", "replication").value_or("");
    for (auto at = all.find("state=online"); at != all.npos; at = all.find("state=online", at + 1))
      ++count;
    return count;
  }

 private:
  const std::string host_ = "127.0.0.1";
  const std::uint16_t port_ = lasting_port();
};

/// Records when a condition that must be polled first becomes true.
class FirstTimeTrue {
 public:
  using Time = std::chrono::steady_clock::time_point;

  /// Polls `happened()` on a new thread, about every millisecond. An exception counts as false.
  explicit FirstTimeTrue(std::function<bool()> happened)
      : thread_{[this, happened = std::move(happened)] {
          while (!stopping_) {
            try {
              if (happened()) {
                at_ = std::chrono::steady_clock::now();
                return;
              }
            } catch (const std::exception&) {
            }
            std::this_thread::sleep_for(1ms);
          }
        }} {}
  FirstTimeTrue(const FirstTimeTrue&) = delete;
  FirstTimeTrue& operator=(const FirstTimeTrue&) = delete;
  ~FirstTimeTrue() {
    stopping_ = true;
    thread_.join();
  }

  [[nodiscard]] bool has_come() const { return at_.load() != Time{}; }

  /// Waits until the condition is true, and returns when that happened. Throws after a timeout.
  [[nodiscard]] Time wait() const {
    if (!eventually([this] { return has_come(); }, 2 * patience))
      throw std::runtime_error("what the test waits for did not happen");
    return at_;
  }

 private:
  std::atomic<Time> at_{Time{}};
  std::atomic<bool> stopping_{false};
  std::thread thread_;
};

/// Waits until `missing()` returns an empty text. After a timeout, throws its last text.
template <class Missing>
void require_soon(const std::string& what, Missing&& missing) {
  std::string reason;
  const auto is_complete = [&] {
    try {
      reason = missing();
    } catch (const std::exception& error) {
      reason = error.what();
    }
    return reason.empty();
  };
  if (!eventually(is_complete, 2 * patience)) throw std::runtime_error(what + ": " + reason);
}

/// The redis-servers of a fleet.
class Members {
 public:
  [[nodiscard]] Member& member(Index index) { return *members_.at(index); }
  [[nodiscard]] Index size() const { return members_.size(); }
  /// The member at this "host:port".
  [[nodiscard]] Index index_of(const std::string& address) const {
    for (Index i = 0; i < size(); ++i) {
      if (members_[i]->address() == address) return i;
    }
    throw std::runtime_error("no member of the fleet is at " + address);
  }

  /// Waits until the fleet could survive the failure of any master.
  void await_stability() {
    require_soon("the fleet does not get stable", [this] { return unrest(); });
  }
  /// Returns whether the fleet could survive a master's failure now. No member may be frozen.
  [[nodiscard]] bool is_stable() {
    try {
      return unrest().empty();
    } catch (const std::exception&) {
      return false;
    }
  }

 protected:
  explicit Members(std::string password, std::optional<ServerTls> tls = {})
      : password_(std::move(password)), tls_(std::move(tls)) {}
  ~Members() = default;

  /// Starts a member at a new address.
  [[nodiscard]] std::unique_ptr<Member> new_member(const std::vector<std::string>& arguments) {
    return despite_taken_ports(
        [&] { return std::make_unique<Member>(password_, arguments, tls_); });
  }
  /// Returns the running members that meet the condition.
  template <class Condition>
  [[nodiscard]] std::vector<Index> members_that(const Condition& are_so) {
    std::vector<Index> found;
    for (Index i = 0; i < size(); ++i) {
      if (members_[i]->is_running() && are_so(i)) found.push_back(i);
    }
    return found;
  }
  /// Revives all that were killed or frozen, and lets them replicate.
  void revive_members() {
    for (auto& member : members_) {
      if (!member->is_running()) member->revive();
      member->mend_replication(password_);
    }
  }
  /// Returns why the fleet is not stable yet, or an empty string if it is stable.
  [[nodiscard]] virtual std::string unrest() = 0;

  const std::string password_;
  const std::optional<ServerTls> tls_;  // empty if the members use plain TCP
  std::vector<std::unique_ptr<Member>> members_;
};

}  // namespace redis_lock_test
