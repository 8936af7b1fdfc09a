// Injects faults into the programs of examples/ whose code the documents show. Each program is
// paused before each Redis command and each SQL statement. Then it is killed, another host takes
// over, a reply is lost, or Redis restarts. Afterwards, the database's own record must be the same
// as without the fault.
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
#include <memory>
#include <random>
#include <stdexcept>
#include <string>
#include <thread>
#include <vector>

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sqlite3.h>

#include <redis_lock/client.hpp>
#include <redis_lock/lock.hpp>

#include "support/eventually.hpp"
#include "support/program.hpp"
#include "support/proxy.hpp"
#include "support/redis.hpp"
#include "support/redis_server.hpp"

namespace redis_lock_test {
namespace {

const std::string key_namespace = "prod";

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
};

class Recipes : public ::testing::Test {
 protected:
  /// A program on a host of its own.
  struct Host : Program {
    bool is_first = false;
  };

  /// Expects that the program does no damage, and that it does some without each of these guards.
  void expect_no_damage_but_without(const std::vector<std::string>& guards, Recipe recipe) {
    EXPECT_EQ(damage_of(recipe), "");
    const auto program = recipe.program;
    for (const auto& guard : guards) {
      recipe.program = program + "_without_" + guard;
      // On a slow machine, renewals shift the numbers of the commands, and a round may miss the one
      // that matters.
      auto damage = damage_of(recipe);
      for (int round = 2; damage.empty() && round <= 5; ++round) damage = damage_of(recipe);
      EXPECT_THAT(damage, ::testing::HasSubstr(": the record is ")) << recipe.program;
    }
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
    std::vector<std::string> words{"env", "STOP_AT=" + std::to_string(stop_at), "DATABASE=" + file_,
                                   RECIPES + recipe_.program, uri};
    const auto& argument = recipe_.arguments.at(host.is_first ? 0 : 1);
    if (!argument.empty()) words.push_back(argument);
    host.start(words, folder_.path() + "/output");
  }
  /// Runs the program once, without any trouble. Returns whether it has succeeded.
  [[nodiscard]] bool succeeds() {
    Host host;
    start(host);
    return eventually([&] { return host.has_ended(); }) && host.exit()->code == 0;
  }
  /// Starts the program. Returns true once it has paused before `step`, or false if it has ended.
  [[nodiscard]] bool stops_at_step(Host& host, int step) {
    start(host, step);
    expect_soon([&] { return is_stopped(host) || host.has_ended(); });
    return is_stopped(host);
  }
  [[nodiscard]] static bool is_stopped(const Host& host) {
    siginfo_t state{};
    ::waitid(P_PID, static_cast<id_t>(host.pid()), &state, WSTOPPED | WNOWAIT | WNOHANG);
    return state.si_pid != 0 && state.si_code == CLD_STOPPED;
  }
  [[nodiscard]] bool has_waiter() { return redis_.info("blocked_clients") > 0; }
  /// Returns the rows, each with a semicolon behind it.
  [[nodiscard]] std::string query(const std::string& sql) const {
    sqlite3* database = nullptr;
    sqlite3_open(file_.c_str(), &database);
    const std::unique_ptr<sqlite3, decltype(&sqlite3_close)> owned{database, &sqlite3_close};
    std::string rows;
    const auto add = [](void* to, int count, char** values, char**) {
      for (int i = 0; i < count; ++i)
        static_cast<std::string*>(to)
            ->append(i == 0 ? "" : " ")
            .append(values[i] ? values[i] : "-");
      static_cast<std::string*>(to)->append(";");
      return 0;
    };
    if (sqlite3_exec(database, sql.c_str(), add, &rows, nullptr) != SQLITE_OK)
      throw std::runtime_error(sql + ": " + sqlite3_errmsg(database));
    return rows;
  }
  /// Returns a new Client in the namespace of the programs.
  [[nodiscard]] redis_lock::Client client() const {
    return server_.uri("command_timeout=1m&namespace=" + key_namespace);
  }

  RedisServer server_{any_transport, {"--appendonly", "yes", "--appendfsync", "no"}};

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
        run(second);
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
      redis_.command("FLUSHALL");
      proxy_.drop_connections();
      run(second);
      finish(first);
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
  void begin() {
    await_last_commands();
    redis_.command("FLUSHALL");
    std::filesystem::remove(file_);
    (void)query("PRAGMA synchronous = OFF;" + recipe_.schema);
  }
  [[nodiscard]] bool stops_at_command(Host& host, int command) {
    proxy_.hold(command);
    start(host);
    expect_soon([&] { return proxy_.holds() || host.has_ended(); });
    proxy_.hold(0);
    pause(host);
    return proxy_.holds();
  }
  void pause(Host& host) const {
    if (host.has_ended()) return;
    for (host.pause(); is_in_a_statement(); host.pause()) {
      host.resume();
      std::this_thread::sleep_for(1ms);
    }
  }
  /// Returns whether a program is inside an SQL statement. Pausing it there would block all other
  /// programs, which a database server would prevent.
  [[nodiscard]] bool is_in_a_statement() const {
    try {
      (void)query("BEGIN EXCLUSIVE; ROLLBACK");
      return false;
    } catch (const std::runtime_error&) {
      return true;
    }
  }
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
  /// Waits until the program has ended, or waits for a lock.
  void go_on(Host& host) {
    host.resume();
    expect_soon([&] { return host.has_ended() || has_waiter(); });
  }
  void finish(Host& host) {
    host.resume();
    expect_soon([&] {
      if (!host.has_ended()) return false;
      if (!recipe_.is_restarted || host.exit().value_or(Exit{0}).code == 0) return true;
      start(host);
      return false;
    });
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
    for (const auto& key : redis_.command("KEYS", "*").elements) {
      if (key.text.rfind(key_namespace + ':', 0) != 0)
        damage_ = trouble_ + ": the key " + key.text + " is outside the namespace";
    }
  }
  Redis redis_{server_.endpoint()};
  Proxy proxy_{server_.endpoint()};
  TemporaryFolder folder_;
  const std::string file_ = folder_.path() + "/database";
  const unsigned storms_ = [] {
    const char* const number = std::getenv("REDIS_LOCK_STORMS");
    return number ? static_cast<unsigned>(std::atoi(number)) : 0;
  }();
  Recipe recipe_;
  bool is_stormy_ = false;
  std::string trouble_, damage_;
};

TEST_F(Recipes, StockSellsOnce) {
  expect_no_damage_but_without({"once"},
                               {"stock", "", "SELECT id, sold FROM sale", "1 1;2 0;3 1;"});
}

TEST_F(Recipes, LeaderGivesEachJobOnce) {
  expect_no_damage_but_without(
      {"condition"},
      {"leader",
       "CREATE TABLE job(id INTEGER PRIMARY KEY, worker TEXT);"
       "CREATE TABLE record(job, worker);"
       "CREATE TRIGGER give AFTER UPDATE OF worker ON job"
       " BEGIN INSERT INTO record VALUES (new.id, new.worker); END;",
       "SELECT job, worker FROM record ORDER BY job", "1 worker-1;2 worker-2;3 worker-1;"});
}

const Recipe worker{"worker",
                    "CREATE TABLE file(id INTEGER PRIMARY KEY, imported INTEGER DEFAULT 0);"
                    "CREATE TABLE record(file);"
                    "CREATE TRIGGER import AFTER UPDATE OF imported ON file"
                    " BEGIN INSERT INTO record VALUES (new.id); END;",
                    "SELECT file FROM record ORDER BY file", "1;2;3;"};

TEST_F(Recipes, WorkerImportsOnce) { expect_no_damage_but_without({"condition"}, worker); }

TEST_F(Recipes, WaitingWorkerEndsOnSigterm) {
  const auto ends_within = [&](const std::string& program, std::chrono::milliseconds time) {
    begin({program, "", "", ""});
    redis_lock::Lock held{client(), "import"};
    held.lock();
    Host host;
    start(host);
    EXPECT_TRUE(eventually([&] { return has_waiter(); }));
    ::kill(host.pid(), SIGTERM);
    return eventually([&] { return host.has_ended(); }, time) && host.exit()->code == 0;
  };
  EXPECT_TRUE(ends_within("worker", patience));
  EXPECT_FALSE(ends_within("worker_without_token", 300ms));
}

Recipe fencing(const std::string& way) {
  Recipe recipe{
      "fencing",
      "CREATE TABLE account(id INTEGER PRIMARY KEY, balance INTEGER, last INTEGER, fence INTEGER);"
      "CREATE TABLE record(transfer, change);"
      "CREATE TRIGGER book AFTER UPDATE OF balance ON account"
      " BEGIN INSERT INTO record VALUES (new.last, new.balance - old.balance); END;",
      "SELECT transfer, change FROM record",
      "1 30;2 -20;",
      {way, way}};
  recipe.survives_failover = true;
  return recipe;
}

TEST_F(Recipes, FencedLockBooksOnce) {
  expect_no_damage_but_without({"fence", "strict_stamp"}, fencing("lock"));
}
TEST_F(Recipes, FencedCallOnceBooksOnce) {
  expect_no_damage_but_without({"fence"}, fencing("once"));
}
TEST_F(Recipes, LockWithTokensFromTheDatabaseBooksOnce) {
  expect_no_damage_but_without({"fence"}, fencing("count"));
}

TEST_F(Recipes, TransfersToOneAccountAreBothBookedOnce) {
  Recipe recipe{
      "transfer", "", "SELECT balance FROM account ORDER BY id", "70;150;80;", {"1", "2"}};
  recipe.survives_failover = true;
  expect_no_damage_but_without({"target_version"}, recipe);
}

TEST_F(Recipes, TransferInRedisSurvivesAPauseThatEndsBetweenItsLeases) {
  Recipe recipe{"redis_transfer",
                "",
                "SELECT balance FROM report ORDER BY account",
                "70;150;80;",
                {"1", "2"}};
  recipe.lock_with_longer_lease = "{bank}:1";
  expect_no_damage_but_without({"second_lock"}, recipe);
}

TEST_F(Recipes, ProgramWithAPoolBooksEachDepositOnce) {
  expect_no_damage_but_without({"guarded_write"},
                               {"pool", "", "SELECT balance FROM report", "20;", {"1", "2"}});
}

TEST_F(Recipes, ProgramWithAPoolHoldsTheLockAfterAcquireReturns) {
  const auto is_held_while_reading = [&](const std::string& program) {
    begin({program, "", "", ""});
    Host host;
    EXPECT_TRUE(stops_at_step(host, 1));
    return redis_lock::Lock{client(), "account"}.locked();
  };
  EXPECT_TRUE(is_held_while_reading("pool"));
  EXPECT_FALSE(is_held_while_reading("pool_without_ownership"));
}

TEST_F(Recipes, ProgramWithAPoolLocksOnThePoolsServerAndDatabase) {
  const RedisServer server{Transport::own_address, {"--requirepass", "secret"}, "secret"};
  Program program;
  program.start({RECIPES "pool", server.uri_as(":secret", "db=2&command_timeout=1m")});
  ASSERT_TRUE(eventually([&] { return program.has_ended(); }));
  EXPECT_EQ(program.exit()->code, 0);
  Redis redis{redis_lock::Endpoint::parse(server.uri_as(":secret", "db=2"))};
  EXPECT_EQ(redis.string("GET", "balance"), "10");
}

TEST_F(Recipes, InvoiceNumbersHaveNoGapsOrRepetitions) {
  expect_no_damage_but_without(
      {"unique"},
      {"invoice",
       "",
       "SELECT number FROM invoice ORDER BY number; SELECT sale FROM invoice ORDER BY sale",
       "1;2;71;72;",
       {"71", "72"}});
}

TEST_F(Recipes, CustomersGetNoStalePrice) {
  expect_no_damage_but_without(
      {"invalidate"},
      {"dogpile", "", "SELECT DISTINCT told FROM quote WHERE time = 'after'", "101;"});
}

TEST_F(Recipes, RevokedTokenIsReplaced) {
  Recipe recipe{"token", "", "SELECT DISTINCT accepted FROM outcome", "1;"};
  recipe.survives_failover = true;
  expect_no_damage_but_without({"discard"}, recipe);
}

TEST_F(Recipes, TokenIsRefreshedOnlyNearTheEndOfItsLifetime) {
  for (const int seconds : {3600, 300, 30}) {
    SCOPED_TRACE(std::to_string(seconds) + " s");
    begin({"token", "", "", "", {"", std::to_string(seconds)}});
    ASSERT_TRUE(succeeds());
    EXPECT_EQ(query("SELECT token FROM provider"), "1;");

    Redis redis{server_.endpoint()};
    const auto key = client().key("provider:token");
    EXPECT_LE(redis.integer("PTTL", key), seconds * 900) << "the entry ends before the token";
    ASSERT_EQ(redis.integer("PEXPIRE", key, seconds * 99), 1);  // less than a tenth is left
    ASSERT_TRUE(succeeds());
    EXPECT_EQ(query("SELECT token FROM provider"), "2;");
  }
}

TEST_F(Recipes, ReadersSeeNoPartialUpdate) {
  expect_no_damage_but_without(
      {"check", "script"}, {"shared", "", "SELECT DISTINCT articles = prices FROM shown", "1;"});
}

TEST_F(Recipes, ReadersSeeWhatTheWriterHasBuilt) {
  begin({"shared", "", "", ""});
  ASSERT_TRUE(succeeds());
  ASSERT_TRUE(succeeds());
  EXPECT_EQ(query("SELECT articles, prices FROM shown"), "0 0;1 1;");
}

TEST_F(Recipes, BillingChargesOnce) {
  expect_no_damage_but_without(
      {"version", "key"},
      {"billing",
       "CREATE TABLE account(id INTEGER PRIMARY KEY, balance INTEGER, charged INTEGER DEFAULT 0,"
       " version INTEGER DEFAULT 0);"
       "CREATE TABLE record(account, change);"
       "CREATE TRIGGER charge AFTER UPDATE OF balance ON account"
       " BEGIN INSERT INTO record VALUES (new.id, new.balance - old.balance); END;",
       "SELECT account, change FROM record ORDER BY account; SELECT amount FROM payment",
       "1 -10;2 -10;10;10;",
       {"20261218", "20261218"},
       false});
}

TEST_F(Recipes, FourExportsRunAtOnceDespiteARestart) {
  const auto most_at_once = [&](const std::string& program) {
    begin({program, "", "", ""});
    std::array<Host, 4> running;
    for (auto& host : running) EXPECT_TRUE(stops_at_step(host, 2));
    server_.restart();
    Host fifth;
    start(fifth);
    EXPECT_TRUE(eventually([&] { return fifth.has_ended() || has_waiter(); }));
    for (auto& host : running) host.resume();
    for (auto& host : running) EXPECT_TRUE(eventually([&] { return host.has_ended(); }));
    EXPECT_TRUE(eventually([&] { return fifth.has_ended(); }) && fifth.exit()->code == 0);
    return query("SELECT most FROM export");
  };
  EXPECT_EQ(most_at_once("exports"), "4;");
  EXPECT_EQ(most_at_once("exports_without_permit"), "5;");
}

}  // namespace
}  // namespace redis_lock_test
