#pragma once

#include <optional>

#include "harm.hpp"
#include "replication.hpp"
#include "server.hpp"
#include "support/fleet.hpp"
#include "support/proxy_tls.hpp"

namespace redis_lock_test::campaign {

/// A master and its replica behind one address, as with HAProxy or a Kubernetes Service. After a
/// failover, the address leads new connections to the new master. Open connections stay with the
/// old master, which serves its stale data until it has synchronised.
class AddressServers final : public Server, private Members {
 public:
  explicit AddressServers(const Setup& setup)
      : Server(setup,
               {{"manual-failover", "master-stop", "master-kill", "client-kill", "script-flush"},
                {"manual-failover", "master-stop"},
                "manual-failover",
                {"master-stop", "client-kill"}}),
        Members(setup.password) {
    members_.push_back(new_member({}));
    members_.push_back(new_member({"--replicaof", primary().host(), port_of(primary())}));
    await_stability();
    for (auto& each : members_) each->redis().say("CONFIG SET repl-diskless-sync-delay 1");
    replication_.emplace(static_cast<Members&>(*this));
    address_.emplace(endpoint_of(primary()), Transport::tcp);
    if (setup.tls) terminate_tls(*address_, setup.tls->certificate);
  }

  [[nodiscard]] Time watched_until() const override { return replication_->watched_until(); }
  [[nodiscard]] Redis& redis(const std::string&) override { return primary().redis(); }
  [[nodiscard]] bool is_well() override { return replication_->is_well() && is_stable(); }

  [[nodiscard]] std::optional<Harm> harm(const Occasion& occasion) override {
    const auto& [kind, name, ledgers, dice, board] = occasion;
    if (!is_well()) return std::nullopt;
    auto& old = primary();
    if (kind == "client-kill") return client_kill(old.redis(), dice);
    if (kind == "script-flush") return script_flush(old.redis());
    if (is_refusal(kind)) return refuse_writes(old.redis(), kind, dice);
    Harm harm{the_servers, "*", [this, &old, what = kind] {
                if (what == "master-stop") old.freeze();
                if (what == "master-kill") old.kill();
                promote();
              }};
    const auto demote_at = harm.due + (kind == "manual-failover" ? dice.draw_time(0ms, 100ms)
                                                                 : dice.draw_time(500ms, 5000ms));
    harm.may_end = [this, &old, demote_at, is_demoted = false]() mutable {
      if (steady_clock::now() < demote_at) return false;
      if (!std::exchange(is_demoted, true)) demote(old);
      return is_well();
    };
    return harm;
  }

  [[nodiscard]] std::vector<Noticed> watch() override {
    address_->forget_commands();
    std::vector<Noticed> noticed;
    for (const auto& promotion : replication_->poll())
      noticed.push_back({"promotion", "*", promotion.span});
    return noticed;
  }

 private:
  [[nodiscard]] std::vector<std::string> plain_uris(Link) const override {
    return {address_->uri()};
  }

  [[nodiscard]] Member& primary() { return member(primary_); }
  [[nodiscard]] static std::string port_of(const Member& server) {
    return std::to_string(server.port());
  }
  [[nodiscard]] redis_lock::Endpoint endpoint_of(const Member& server) const {
    auto endpoint = redis_lock::Endpoint::parse("redis://" + server.address());
    endpoint.password = setup().password;
    return endpoint;
  }

  void promote() {
    primary_ = 1 - primary_;
    primary().redis().say("REPLICAOF NO ONE");
    address_->lead_to(endpoint_of(primary()));
  }
  void demote(Member& old) {
    old.revive();
    old.redis().command("REPLICAOF", primary().host(), primary().port());
    old.redis().say("CONFIG SET repl-diskless-sync-delay 1");  // a restart has reset it
  }

  [[nodiscard]] std::string unrest() override {
    if (!member(0).is_running() || !member(1).is_running()) return "a server does not run";
    return primary().online_replicas() == 1 ? "" : "the replica is not connected";
  }

  Index primary_ = 0;
  std::optional<Replication> replication_;
  std::optional<Proxy> address_;
};

}  // namespace redis_lock_test::campaign
