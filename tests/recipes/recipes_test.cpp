// The recipes for which no page shows SQL. SQLite only holds their input and their results.

#include "recipes.hpp"

#include <array>
#include <chrono>
#include <csignal>
#include <string>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace redis_lock_test {
namespace {

using ::testing::HasSubstr;

TEST_F(Recipes, StockSellsOnce) {
  expect_no_damage_but_without({"once"},
                               {"stock", "", "SELECT id, sold FROM sale", "1 1;2 0;3 1;"});
}

TEST_F(Recipes, StockNamesAMissingKey) {
  begin({"stock", "", "", ""});
  Host host;
  ASSERT_TRUE(stops_at_step(host, 1));
  ASSERT_EQ(redis_.integer("DEL", "prod:stock:{screws}"), 1);
  EXPECT_EQ(status_of(host), 1);
  EXPECT_THAT(output(), HasSubstr("no such key: prod:stock:{screws}"));
  EXPECT_TRUE(succeeds()) << "the error must not be stored as the order's result";
  EXPECT_EQ(query("SELECT sold FROM sale"), "1;0;1;");
}

TEST_F(Recipes, StockRefusesAQuantityThatIsNotPositive) {
  for (const std::string pieces : {"0", "-5"}) {
    begin({"stock", "CREATE TABLE sale(id INTEGER PRIMARY KEY, pieces, sold)", "", ""});
    query("INSERT INTO sale(id, pieces) VALUES (0, " + pieces + ")");
    EXPECT_THAT(error_of_a_run(), HasSubstr("order 0 needs a positive quantity"));
    EXPECT_EQ(redis_.string("GET", "prod:stock:{screws}"), "100");
  }
}

TEST_F(Recipes, BookingTakesAllFreeSeatsAndCanBeRepeated) {
  begin({"seats", "", "", ""});
  EXPECT_TRUE(succeeds());
  EXPECT_TRUE(succeeds());
  EXPECT_EQ(output(), "booked\nbooked\n");
  for (const auto* const seat : {"seat:7", "seat:12"})
    EXPECT_EQ(redis_.string("HGET", "prod:taken", seat), "ann");
}

TEST_F(Recipes, BookingTakesNoSeatIfOneIsTaken) {
  for (const auto* const seat : {"seat:7", "seat:12"}) {
    begin({"seats", "", "", ""});
    redis_.command("HSET", "prod:taken", seat, "other");
    EXPECT_TRUE(succeeds());
    EXPECT_EQ(output(), "a seat is taken\n");
    EXPECT_EQ(redis_.string("HGET", "prod:taken", seat), "other");
    EXPECT_EQ(redis_.integer("HLEN", "prod:taken"), 1);
  }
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

TEST_F(Recipes, WorkerImportsAFileWithTheIdZero) {
  begin(worker);
  query("INSERT INTO file(id) VALUES (0)");
  EXPECT_TRUE(succeeds());
  EXPECT_EQ(query(worker.query), "0;1;2;3;");
}

TEST_F(Recipes, TransferInRedisRefusesABadAmountOrAMissingKey) {
  const auto error_of = [&](const std::string& source_target_and_amount) {
    begin({"redis_transfer",
           "CREATE TABLE transfer(id INTEGER PRIMARY KEY, source, target, amount)", "", ""});
    query("INSERT INTO transfer VALUES (1, " + source_target_and_amount + ")");
    auto error = error_of_a_run();
    EXPECT_EQ(redis_.string("GET", "prod:balance:{bank}:1"), "100");
    return error;
  };
  EXPECT_THAT(error_of("1, 2, 0"), HasSubstr("transfer 1 needs a positive amount"));
  EXPECT_THAT(error_of("1, 2, -500"), HasSubstr("transfer 1 needs a positive amount"));
  EXPECT_THAT(error_of("1, 9, 30"), HasSubstr("no such key: prod:balance:{bank}:9"));
  EXPECT_THAT(error_of("9, 1, 30"), HasSubstr("no such key: prod:balance:{bank}:9"));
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
  program.start({RECIPES, "pool", server.uri_as(":secret", "db=2&command_timeout=1m")});
  ASSERT_TRUE(eventually([&] { return program.has_ended(); }));
  EXPECT_EQ(program.exit()->code, 0);
  Redis redis{redis_lock::Endpoint::parse(server.uri_as(":secret", "db=2"))};
  EXPECT_EQ(redis.string("GET", "balance"), "10");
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

    const auto key = client().key("provider:token");
    EXPECT_LE(redis_.integer("PTTL", key), seconds * 900) << "the entry ends before the token";
    ASSERT_EQ(redis_.integer("PEXPIRE", key, seconds * 99), 1);  // less than a tenth is left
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
