#pragma once

// Injects faults into the programs of examples/ whose code the documents show. Each program is
// paused before each Redis command and each SQL statement. Then it is killed, another host takes
// over, a reply is lost, or Redis restarts. Afterwards, the database's own record must be the same
// as without the fault. On a database server, that includes the statements inside a transaction.
//
// All programs run in a namespace. A key outside that namespace counts as damage, too.
//
// The same faults must damage the data of a program that lacks one of its safeguards: see
// CMakeLists.txt.
//
// For a longer run, set REDIS_LOCK_STORMS=100. That run has more combinations of two paused hosts,
// and that many rounds of random faults in three hosts and Redis for each recipe.

#include <array>
#include <chrono>
#include <csignal>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <random>
#include <sstream>
#include <string>
#include <thread>
#include <vector>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <redis_lock/client.hpp>
#include <redis_lock/lock.hpp>

#include "support/eventually.hpp"
#include "support/program.hpp"
#include "support/proxy.hpp"
#include "support/redis.hpp"
#include "support/redis_server.hpp"
#include "test_database.hpp"

namespace redis_lock_test {

inline const std::string key_namespace = "prod";

struct Recipe {
  std::string program;
  std::string schema;  // with triggers that keep a record
  std::string query;   // of that record
  std::string right;   // the answer if there was no damage
  /// The second argument of the program, on the first host and on all others; empty: none.
  std::array<std::string, 2> arguments{};
  /// Whether a failed host is restarted, as by systemd or Kubernetes, but not by cron.
  bool is_restarted = true;
  /// Whether the recipe is safe even if a failover loses the latest writes to Redis.
  bool survives_failover = false;
  /// The lock that a paused host keeps while its other leases end. If empty, all leases end.
  std::string lock_with_longer_lease{};
  /// The arguments of TestDatabase::after_update(), for a schema that serves all databases.
  struct {
    std::string table, statement;
  } trigger{};
  /// A query for the rows that the program must not change.
  std::string other_rows{};
  /// A statement that adds work for a paused host, after another host has done all earlier work.
  std::string new_work{};
  /// A command that creates the data which Redis has at the start, and still has after a failover.
  std::string replicated_data{};
};

class Recipes : public ::testing::Test {
 protected:
  Recipes() : Recipes({"--appendonly", "yes", "--appendfsync", "no"}) {}
  explicit Recipes(const std::vector<std::string>& server_arguments)
      : server_{any_transport, server_arguments} {}

  /// A program on a host of its own.
  struct Host : Program {
    bool is_first = false;
  };

  /// Expects that the program does no damage, and that it does some without each of these guards.
  void expect_no_damage_but_without(const std::vector<std::string>& guards, Recipe recipe) {
    EXPECT_EQ(damage_of(recipe), "");
    const auto prefix = recipe.program + "_without_";
    for (const auto& guard : guards) {
      recipe.program = prefix + guard;
      expect_damage(recipe);
    }
  }
  void expect_damage(const Recipe& recipe) {
    // On a slow machine, renewals shift the numbers of the commands, and a round may miss the one
    // that matters.
    auto damage = damage_of(recipe);
    for (int round = 2; damage.empty() && round <= 5; ++round) damage = damage_of(recipe);
    EXPECT_THAT(damage, ::testing::HasSubstr(": the record is ")) << recipe.program;
  }

  /// Makes Redis and the database as they were before the program ran.
  void begin(const Recipe& recipe) {
    recipe_ = recipe;
    begin();
  }
  void start(Host& host, int stop_at = 0) {
    // Only a storm freezes Redis. Otherwise nothing may time out, however slow this machine is.
    const auto* const timeouts =
        is_stormy_ ? "&command_timeout=2s" : "&command_timeout=1m&connect_timeout=1m";
    const auto uri = proxy_.uri("namespace=" + key_namespace + "&retry_for=1m" + timeouts);
    std::vector<std::string> words{"env",
                                   "STOP_AT=" + std::to_string(stop_at),
                                   "DATABASE=" + database_.address(),
                                   RECIPES,
                                   recipe_.program,
                                   uri};
    const auto& argument = recipe_.arguments.at(host.is_first ? 0 : 1);
    if (!argument.empty()) words.push_back(argument);
    host.start(words, output_file_);
  }
  /// Resumes the program, and returns its exit status, or -1 if it hangs or crashes. Expects that
  /// the other rows are unchanged.
  [[nodiscard]] int status_of(Host& host) {
    host.resume();
    if (!eventually([&] { return host.has_ended(); })) return -1;
    EXPECT_EQ(query(recipe_.other_rows), other_rows_);
    return host.exit()->code;
  }
  /// Runs the program once, without any trouble. Returns whether it has succeeded.
  [[nodiscard]] bool succeeds() {
    Host host;
    start(host);
    return status_of(host) == 0;
  }
  /// Sets the program's second argument, and calls succeeds().
  [[nodiscard]] bool succeeds(const std::string& argument) {
    recipe_.arguments.fill(argument);
    return succeeds();
  }
  /// Runs the program once, expects that it fails, and returns output().
  [[nodiscard]] std::string error_of_a_run() {
    Host host;
    start(host);
    EXPECT_EQ(status_of(host), 1);
    return output();
  }
  /// Returns what the programs have printed since begin().
  [[nodiscard]] std::string output() const {
    std::ostringstream text;
    text << std::ifstream{output_file_}.rdbuf();
    return text.str();
  }
  /// Starts the program. Returns true once it has paused before `step`. Returns false if it has
  /// ended, or if it waits for another host's transaction.
  [[nodiscard]] bool stops_at_step(Host& host, int step) {
    start(host, step);
    expect_soon([&] { return is_stopped(host) || host.has_ended() || database_.has_waiter(); });
    return is_stopped(host);
  }
  [[nodiscard]] static bool is_stopped(const Host& host) {
    siginfo_t state{};
    ::waitid(P_PID, static_cast<id_t>(host.pid()), &state, WSTOPPED | WNOWAIT | WNOHANG);
    return state.si_pid != 0 && state.si_code == CLD_STOPPED;
  }
  [[nodiscard]] bool has_waiter() { return redis_.info("blocked_clients") > 0; }
  std::string query(const std::string& sql) { return database_.query(sql); }
  /// Simulates the expiry of every Lock except the one named `spared`. A SharedLock's lease must
  /// really expire, because its readers check the clock.
  void end_lease(const std::string& spared = {}) {
    const auto resetter = client();
    const auto prefix = resetter.key("lock:");
    for (const auto& key : redis_.command("KEYS", prefix + '*').elements) {
      const auto name = key.text.substr(prefix.size());
      if (name != spared) redis_lock::Lock{resetter, name}.reset();
    }
  }
  /// Returns a new Client in the namespace of the programs.
  [[nodiscard]] redis_lock::Client client() const {
    return server_.uri("command_timeout=1m&namespace=" + key_namespace);
  }

  RedisServer server_;
  Redis redis_{server_.endpoint()};
  TestDatabase& database_ = test_database();

 private:
  /// Returns the first damage that the program does in any trouble; empty: none.
  [[nodiscard]] std::string damage_of(const Recipe& recipe) {
    recipe_ = recipe;
    damage_.clear();
    is_stormy_ = false;
    for (const bool is_command : {false, true}) {
      for (int number = 1; damage_.empty() && is_troubled_at(number, is_command);) ++number;
    }
    is_stormy_ = true;
    for (unsigned storm = 1; damage_.empty() && storm <= storms_; ++storm) weather(storm);
    return damage_;
  }

  /// Injects each fault at the program's step or command with this number. Returns false if there
  /// is no such step or command.
  bool is_troubled_at(int number, bool is_command) {
    const auto place =
        " at " + std::string(is_command ? "command " : "step ") + std::to_string(number);
    const auto stops = [&](Host& host) {
      begin();
      return is_command ? stops_at_command(host, number) : stops_at_step(host, number);
    };
    {
      trouble_ = "killed" + place;
      Host first{{}, true}, second;
      if (!stops(first)) return false;
      first.kill();
      proxy_.deliver_held();
      await_last_commands();
      redis_lock::reset_all(client());  // as if its leases had ended
      run(second);
    }
    look();
    const bool is_long = storms_ > 0;
    int last = is_long ? 1 : is_command ? 0 : 2;  // a long run goes on to the other's last step
    for (int other = 0; other <= last && damage_.empty(); ++other) {
      trouble_ = "overtaken" + place + ", by another host until its step " + std::to_string(other);
      Host first{{}, true}, second;
      (void)stops(first);
      end_lease(recipe_.lock_with_longer_lease);
      if (other == 0) {
        overtake(second);
      } else if (stops_at_step(second, other) && is_long) {
        ++last;
      }
      proxy_.deliver_held();
      go_on(first);
      finish(second);
      finish(first);
      look();
    }
    if (damage_.empty() && recipe_.survives_failover && !is_command) {
      trouble_ = "a failover" + place;
      Host first{{}, true}, second;
      (void)stops(first);
      // The promoted replica has nothing of the first host: neither its lock nor its token.
      restore_replicated_data();
      proxy_.drop_connections();
      overtake(second);
      finish(first);
      finish(second);
      look();
    }
    if (damage_.empty() && (is_command || is_long)) {
      trouble_ = "Redis restarts" + place;
      Host host{{}, true};
      (void)stops(host);
      server_.restart();
      proxy_.deliver_held();
      finish(host);
      look();
    }
    if (damage_.empty() && is_command) {
      trouble_ = "no reply" + place;
      begin();
      proxy_.inject("", Fault::lose_reply, 1, number - 1);
      Host host{{}, true};
      run(host);
      proxy_.withdraw_faults();
      look();
    }
    return damage_.empty();
  }

  /// Injects ten random faults into three hosts and Redis, with `storm` as the seed. Then resumes
  /// all hosts, and runs one more.
  void weather(unsigned storm) {
    trouble_ = "in storm " + std::to_string(storm);
    std::mt19937 random{storm};
    const auto up_to = [&](int most) { return std::uniform_int_distribution{0, most}(random); };
    begin();
    std::array<Host, 3> hosts;
    hosts[0].is_first = true;
    for (auto& host : hosts) start(host);
    for (int i = 0; i < 10; ++i) {
      auto& host = hosts.at(static_cast<std::size_t>(up_to(2)));
      std::this_thread::sleep_for(std::chrono::milliseconds{up_to(20)});
      switch (up_to(5)) {
        case 0: start(host); break;  // kills it first
        case 1: pause(host); break;
        case 2: host.resume(); break;
        case 3: end_lease(); break;
        case 4: proxy_.drop_connections(); break;
        default:
          server_.pause();
          std::this_thread::sleep_for(std::chrono::milliseconds{up_to(2500)});
          if (up_to(1) == 0) server_.restart();
          server_.resume();
      }
    }
    end_lease();  // of those that were killed
    for (auto& host : hosts) host.resume();
    for (auto& host : hosts) finish(host);
    Host last{{}, true};
    run(last);
    look();
  }

  /// Waits until Redis has run all that the hosts have sent before they ended.
  void await_last_commands() {
    expect_soon([&] { return proxy_.open() == 0 && redis_.info("connected_clients") == 1; });
  }
  void restore_replicated_data() {
    redis_.command("FLUSHALL");
    if (!recipe_.replicated_data.empty()) redis_.say(recipe_.replicated_data);
  }
  void begin() {
    await_last_commands();
    restore_replicated_data();
    std::filesystem::remove(output_file_);
    database_.clear();
    query(recipe_.schema);
    if (const auto& [table, statement] = recipe_.trigger; !table.empty())
      database_.after_update(table, statement);
    other_rows_ = query(recipe_.other_rows);
  }
  [[nodiscard]] bool stops_at_command(Host& host, int command) {
    proxy_.hold(command);
    start(host);
    expect_soon([&] { return proxy_.holds() || host.has_ended(); });
    proxy_.hold(0);
    pause(host);
    return proxy_.holds();
  }
  /// Pauses the program, but not while it blocks all others by its lock on the whole database.
  void pause(Host& host) const {
    if (host.has_ended()) return;
    for (host.pause(); database_.is_locked(); host.pause()) {
      host.resume();
      std::this_thread::sleep_for(1ms);
    }
  }
  /// Waits until the program has ended, or waits for a lock or a transaction.
  void go_on(Host& host) {
    host.resume();
    expect_soon([&] { return host.has_ended() || has_waiter() || database_.has_waiter(); });
  }
  /// Returns whether the host has nothing more to do. Resumes its program if that is paused, and
  /// restarts it after a failure if the recipe says so.
  [[nodiscard]] bool advance(Host& host) {
    host.resume();
    if (!host.has_ended()) return false;
    if (!recipe_.is_restarted || host.exit().value_or(Exit{0}).code == 0) return true;
    start(host);
    return false;
  }
  void finish(Host& host) {
    expect_soon([&] { return advance(host); });
  }
  /// Runs the program until it has finished, or waits for the transaction of a paused host.
  void overtake(Host& host) {
    start(host);
    expect_soon([&] { return advance(host) || database_.has_waiter(); });
    query(recipe_.new_work);
  }
  void run(Host& host) {
    start(host);
    finish(host);
  }

  /// Waits for longer than a lease: what a restarted server has not heard of stays until then.
  template <class Condition>
  void expect_soon(const Condition& condition) {
    if (damage_.empty() && !eventually(condition, 2 * patience))
      damage_ = trouble_ + ": a program hangs, or keeps failing";
  }
  void look() {
    for (const bool is_first : {true, false}) {
      Host host{{}, is_first};
      if (recipe_.arguments[0] != recipe_.arguments[1]) run(host);  // no host does the other's work
    }
    if (!damage_.empty()) return;
    const auto record = query(recipe_.query);
    if (record != recipe_.right) damage_ = trouble_ + ": the record is " + record;
    if (const auto rows = query(recipe_.other_rows); rows != other_rows_)
      damage_ = trouble_ + ": the other rows are " + rows;
    for (const auto& key : redis_.command("KEYS", "*").elements) {
      if (!key.text.starts_with(key_namespace + ':'))
        damage_ = trouble_ + ": the key " + key.text + " is outside the namespace";
    }
  }

  Proxy proxy_{server_.endpoint()};
  TemporaryFolder folder_;
  const std::string output_file_ = folder_.path() + "/output";
  const unsigned storms_ = [] {
    const char* const number = std::getenv("REDIS_LOCK_STORMS");
    return number ? static_cast<unsigned>(std::stoi(number)) : 0;
  }();
  Recipe recipe_;
  std::string other_rows_;  // the result of Recipe::other_rows before any program has run
  bool is_stormy_ = false;
  std::string trouble_, damage_;
};

}  // namespace redis_lock_test
