#pragma once

#include <deque>
#include <optional>
#include <set>
#include <utility>

#include <redis_lock/lock.hpp>
#include <redis_lock/semaphore.hpp>
#include <redis_lock/shared_lock.hpp>

#include "harm.hpp"
#include "server.hpp"
#include "support/proxy.hpp"
#include "support/proxy_tls.hpp"

namespace redis_lock_test::campaign {

/// A Redis that listens on a Unix socket and on TCP, with one proxy for each indirect Link. Its
/// wall clock can be moved, and its data survives a SIGKILL. With `appendfsync no`, Redis passes
/// each write to the kernel before it replies, but does not wait for the disk.
class DurableRedis {
 public:
  DurableRedis(const Setup& setup, std::string preloaded, WallClock& wall_clock)
      : preloaded_(std::move(preloaded)), wall_clock_(wall_clock), has_tls_(setup.tls.has_value()) {
    auto arguments = has_tls_ ? setup.tls->arguments() : std::vector<std::string>{};
    arguments.insert(arguments.end(),
                     {has_tls_ ? "--tls-port" : "--port", std::to_string(port_), "--bind",
                      "127.0.0.1", "--appendonly", "yes", "--appendfsync", "no",
                      "--auto-aof-rewrite-min-size", "16mb", "--requirepass", setup.password});
    const MovedClock moved{preloaded_, wall_clock_.path()};
    server_.emplace(Transport::unix_socket, std::move(arguments), setup.password);
    while (proxies_.size() < 4) {
      auto& added = proxies_.emplace_back(server_->endpoint(), Transport::tcp);
      if (has_tls_) terminate_tls(added, setup.tls->certificate);
    }
    proxies_[2].delay_requests("BLPOP", 100ms);
    proxies_[3].delay_replies(80ms);
    redis_.emplace(server_->endpoint());
  }

  /// Returns the campaign's own connection. Use it only while the server runs.
  [[nodiscard]] Redis& redis() { return *redis_; }
  /// Returns the proxy of `link`, which must not be a direct link.
  [[nodiscard]] Proxy& proxy(Link link) { return proxies_.at(index_of(link)); }
  /// Frees the memory in which the proxies log the commands.
  void forget_commands() {
    for (auto& each : proxies_) each.forget_commands();
  }
  [[nodiscard]] std::string uri(Link link) const {
    if (link == Link::unix_socket) return server_->uri();
    if (link != Link::tcp) return proxies_.at(index_of(link)).uri();
    auto endpoint = server_->endpoint();
    endpoint.unix_socket.clear();
    endpoint.port = port_;
    if (has_tls_) endpoint.tls.emplace();
    return uri_of(endpoint, "");
  }

  void pause() {
    server_->pause();
    is_running_ = false;
  }
  void resume() {
    server_->resume();
    is_running_ = true;
  }
  void kill() {
    server_->kill();
    is_running_ = false;
  }
  void restart() {
    const MovedClock moved{preloaded_, wall_clock_.path()};
    server_->restart();
    is_running_ = true;
  }
  /// Waits for one reply if the server runs, so that the caller notices a stall, as of the disk.
  void poll() {
    if (is_running_) redis_->string("INFO", "cluster");
  }

  /// Deletes the append-only file. The server must not be running.
  void forget_data() const {
    std::filesystem::remove_all(file("appendonlydir"));  // Redis 7
    std::filesystem::remove(file("appendonly.aof"));     // earlier versions
  }

  /// Makes the server write a new snapshot in the background.
  void begin_snapshot() {
    require_soon("a snapshot", [&] {
      std::filesystem::remove(file("dump.rdb"));
      const auto reply = redis_->try_command("BGSAVE", "SCHEDULE");
      return reply.is_error() ? reply.text : "";
    });
  }
  [[nodiscard]] bool has_snapshot() const { return std::filesystem::exists(file("dump.rdb")); }
  /// Replaces the data with the snapshot. The server must not be running. With an AOF, Redis
  /// ignores dump.rdb, but accepts a snapshot as the beginning of the append-only file.
  void roll_back() const {
    forget_data();
    std::filesystem::rename(file("dump.rdb"), file("appendonly.aof"));
  }

  void move_clock(std::chrono::nanoseconds by) { *wall_clock_ += by.count(); }

 private:
  [[nodiscard]] static std::size_t index_of(Link proxy) {
    return static_cast<std::size_t>(proxy) - static_cast<std::size_t>(Link::first_proxy);
  }
  /// Returns the path of a file in the server's folder.
  [[nodiscard]] std::filesystem::path file(const char* name) const {
    return std::filesystem::path{server_->endpoint().unix_socket}.replace_filename(name);
  }

  const std::string preloaded_;
  WallClock& wall_clock_;
  const bool has_tls_;  // on all links except the Unix socket
  const std::uint16_t port_ = lasting_port();
  std::optional<RedisServer> server_;
  std::optional<Redis> redis_;
  std::deque<Proxy> proxies_;
  bool is_running_ = true;
};

/// The base of the layouts that consist of independent DurableRedis servers.
class DurableServers : public Server {
 public:
  [[nodiscard]] Redis& redis(const std::string&) final { return nodes_.front().redis(); }
  [[nodiscard]] std::vector<Noticed> watch() final {
    for (auto& node : nodes_) node.poll();
    if (steady_clock::now() >= next_cleanup_) {
      for (auto& node : nodes_) node.forget_commands();
      next_cleanup_ = steady_clock::now() + 2s;
    }
    return {};
  }

 protected:
  DurableServers(std::size_t count, const Setup& setup, const std::string& preloaded,
                 WallClock& wall_clock, Kinds kinds)
      : Server(setup, with_common(std::move(kinds))) {
    while (nodes_.size() < count) nodes_.emplace_back(setup, preloaded, wall_clock);
  }

  /// Returns a fault that both layouts can suffer. A pause of the server lasts `longest_stop` at
  /// most.
  [[nodiscard]] static Harm harm_to(DurableRedis& redis, const std::string& kind,
                                    SeededRandom& dice, milliseconds longest_stop) {
    if (kind == "client-kill") return client_kill(redis.redis(), dice);
    if (kind == "script-flush") return script_flush(redis.redis());
    if (kind == "maxclients") return limit_clients(redis.redis(), dice);
    if (is_refusal(kind)) return refuse_writes(redis.redis(), kind, dice);
    if (kind.rfind("link-", 0) == 0) {
      const auto link = dice.draw(0, 1) == 0 ? Link::first_proxy : Link::second_proxy;
      auto harm = harm_to_link(redis.proxy(link), kind, dice);
      harm.victim = link == Link::first_proxy ? "first proxy" : "second proxy";
      for (const auto& role : roles()) {
        if (role.link == link) add_to_list(harm.names, role.all_names());
      }
      return harm;
    }
    Harm harm{the_servers, "*", {}};
    if (kind == "server-kill" || kind == "node-kill") {
      harm.due += dice.draw_time(0ms, longest_stop / 2);
      harm.strike = [&redis] { redis.kill(); };
      harm.repair = [&redis] { redis.restart(); };
    } else {
      harm.due += dice.draw_time(100ms, longest_stop);
      harm.strike = [&redis] { redis.pause(); };
      harm.repair = [&redis] { redis.resume(); };
    }
    return harm;
  }

  std::deque<DurableRedis> nodes_;

 private:
  [[nodiscard]] std::vector<std::string> plain_uris(Link link) const final {
    std::vector<std::string> all;
    for (const auto& node : nodes_) all.push_back(node.uri(link));
    return all;
  }

  [[nodiscard]] static Kinds with_common(Kinds kinds) {
    kinds.all.insert(kinds.all.end(), {"client-kill", "script-flush", "maxclients"});
    kinds.aimed.emplace_back("maxclients");
    kinds.all.insert(kinds.all.end(), link_kinds.begin(), link_kinds.end());
    return kinds;
  }

  Time next_cleanup_{};
};

/// One Redis, reached directly and through proxies.
class OneServer final : public DurableServers {
 public:
  OneServer(const Setup& setup, const std::string& preloaded, WallClock& wall_clock)
      : DurableServers(1, setup, preloaded, wall_clock,
                       {{"server-stop", "server-kill", "server-empty", "snapshot", "server-forward",
                         "server-back", "flush-all", "reset"},
                        {"reset", "server-stop"},
                        "maxclients",
                        {"server-stop", "server-kill", "client-kill"},
                        {"snapshot", "server-empty"},
                        "snapshot"}) {}

  [[nodiscard]] bool supports(const Role&) const override { return true; }
  [[nodiscard]] std::optional<Harm> harm(const Occasion& occasion) override {
    const auto& [kind, name, ledgers, dice, board] = occasion;
    auto& redis = nodes_.front();
    Harm harm{the_servers, "*", {}};
    if (kind == "snapshot") return snapshot(redis, dice.draw_time(700ms, 2500ms), board);
    if (kind == "server-rollback") {
      // The ledgers are not read here, because their entries in the snapshot would count twice.
      harm.due += dice.draw_time(0ms, 1200ms);
      harm.strike = [&redis, &board] { crash(redis, board); };
      harm.repair = [&redis] {
        redis.roll_back();
        redis.restart();
      };
    } else if (kind == "server-empty") {
      harm.due += dice.draw_time(0ms, 1200ms);
      harm.strike = [&redis, &board, &all = ledgers] {
        all.read();
        crash(redis, board);
      };
      harm.repair = [&redis] {
        redis.forget_data();
        redis.restart();
      };
    } else if (kind == "server-forward") {
      harm.strike = [&redis, by = dice.draw_time(100ms, 5000ms)] {
        redis.move_clock(by);
        (void)redis.redis().command("PING");
      };
    } else if (kind == "server-back") {
      // Leases and blocking commands last longer by the length of the jump.
      const auto by = dice.draw_time(100ms, 2000ms);
      harm.due += by;
      harm.strike = [&redis, by] { redis.move_clock(-by); };
    } else if (kind == "flush-all") {
      harm.strike = [&all = ledgers] { all.read_and_flush(); };
    } else if (kind == "reset") {
      harm.names = name;
      harm.strike = [this, freed = name] { reset(freed); };
    } else {
      return harm_to(redis, kind, dice, 2500ms);
    }
    return harm;
  }

 private:
  /// Returns a fault that takes a snapshot, and leads to a "server-rollback" when that snapshot has
  /// reached the given `age`. The fault first waits for a holder of Workload::through_restarts that
  /// works on. The usual holds of that lock are shorter than `age`, so the snapshot lacks its id.
  [[nodiscard]] static Harm snapshot(DurableRedis& redis, milliseconds age, Board& board) {
    Harm harm{the_servers, "*", [&redis] { redis.begin_snapshot(); }};
    // After an earlier restart, a holder and then its stand-in can each keep the lock for a lease.
    const auto give_up = harm.due + age + 2 * restart_lease;
    harm.may_end = [&redis, &board, age, give_up, is_old_at = Time::max()]() mutable {
      const auto now = steady_clock::now();
      if (!redis.has_snapshot()) return false;
      is_old_at = std::min(is_old_at, now + age);
      if (now < is_old_at) return false;
      if (board.working == 0) board.work_until = Time::max();
      return (board.working > 0 && board.work_until.load() == Time::max()) || now > give_up;
    };
    harm.sequel = "server-rollback";
    return harm;
  }

  /// Kills the server. The holder of Workload::through_restarts works on for its whole lease.
  static void crash(DurableRedis& redis, Board& board) {
    board.work_until = steady_clock::now() + restart_lease;
    redis.kill();
  }

  /// Frees the lock `name` by force, as an operator would.
  void reset(const std::string& name) {
    const redis_lock::Client client{uris(Link::unix_socket, "command_timeout=20s").front()};
    const auto& role = role_of(name);
    switch (role.kind) {
      case Kind::lock: (void)redis_lock::Lock{client, name}.reset(); break;
      case Kind::shared_lock: (void)redis_lock::SharedLock{client, name}.reset(); break;
      case Kind::semaphore: (void)redis_lock::Semaphore{client, name, role.permits}.reset(); break;
    }
  }
};

/// Five nodes for QuorumLock. At most two have a fault at a time, and no node loses its data, so
/// nothing excuses two holders.
class QuorumServers final : public DurableServers {
 public:
  QuorumServers(const Setup& setup, const std::string& preloaded, WallClock& wall_clock)
      : DurableServers(2 * minority + 1, setup, preloaded, wall_clock,
                       {{"node-kill", "node-stop"},
                        {"node-kill", "node-stop"},
                        "node-stop",
                        {"node-freeze"}}) {}

  /// Only a Lock has a quorum form. A QuorumLock has no guarded writes, so the ledgers stay empty.
  [[nodiscard]] bool supports(const Role& role) const override {
    return role.kind == Kind::lock && Server::supports(role);
  }
  [[nodiscard]] std::optional<Harm> harm(const Occasion& occasion) override {
    // Waiters queue at the first node. A freeze there is long, so a pause follows in which the
    // checker can apply the rules that need undisturbed servers.
    const bool freezes = occasion.kind == "node-freeze";
    if (freezes && steady_clock::now() < next_freeze_) return std::nullopt;
    const auto number = freezes ? 0 : occasion.dice.draw(0, nodes_.size() - 1);
    if (harmed_.size() == minority || harmed_.count(number) != 0) return std::nullopt;
    auto harm = harm_to(nodes_[number], occasion.kind, occasion.dice, 5000ms);
    if (freezes) {
      harm.due += 20s;
      next_freeze_ = harm.due + 25s;
    }
    harm.victim = "node-" + std::to_string(number);
    harm.names = "*";
    harm.strike = [this, number, strike = harm.strike] {
      harmed_.insert(number);
      strike();
    };
    harm.repair = [this, number, repair = harm.repair] {
      if (repair) repair();
      harmed_.erase(number);
    };
    return harm;
  }

 private:
  static constexpr std::size_t minority = 2;

  std::set<std::size_t> harmed_;
  Time next_freeze_{};  // the earliest time of the next "node-freeze"
};

}  // namespace redis_lock_test::campaign
