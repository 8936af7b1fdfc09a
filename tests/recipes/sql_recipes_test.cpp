// The recipes whose SQL the pages show. These tests run on SQLite, PostgreSQL and MariaDB.

#include "sql_recipes.hpp"

#include <string>
#include <vector>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "servers/sql_connection.hpp"

namespace redis_lock_test {
namespace {

using ::testing::HasSubstr;
using SqlRecipes = Recipes;

TEST_F(SqlRecipes, BillingChargesOnce) {
  // A primary key would refuse a second charge, and so hide a missing safeguard.
  expect_no_damage_but_without({"version", "version_first", "key", "transaction"}, billing(""));
}

TEST_F(SqlRecipes, BillingChargesBothOfTwoOverlappingNights) {
  auto recipe = billing();
  recipe.arguments = {"5", "6"};
  recipe.right = "80;80;100;6;40;";
  expect_no_damage_but_without({"version"}, recipe);
}

TEST_F(SqlRecipes, FencedLockBooksOnce) {
  expect_no_damage_but_without({"fence"}, fencing("lock"));
}

// A counter that is ahead of the server's clock counts by one, so a failover can repeat a token.
TEST_F(SqlRecipes, FencedLockBooksOnceIfTwoHoldersGetTheSameToken) {
  auto recipe = fencing("lock");
  recipe.replicated_data = "SET " + client().key("lock-fence:account:1") + " 1000000000000000";
  // Another account has the token that the first host will get.
  recipe.schema += "UPDATE account SET fence = 1000000000000001 WHERE id = 9;";
  std::vector<std::string> guards;
  // MariaDB does not count an unchanged row, so it refuses a repeated token even with "<=".
  if (!is_mariadb(database_.address())) guards.emplace_back("strict_stamp");
  expect_no_damage_but_without(guards, recipe);
}

TEST_F(SqlRecipes, FencedCallOnceBooksOnce) {
  expect_no_damage_but_without({"fence"}, fencing("once"));
}

TEST_F(SqlRecipes, LockWithTokensFromTheDatabaseBooksOnce) {
  expect_no_damage_but_without({"fence"}, fencing("count"));
}

TEST_F(SqlRecipes, TransfersToOneAccountAreBothBookedOnce) {
  expect_no_damage_but_without({"target_version"}, transfers());
}

TEST_F(SqlRecipes, TransfersFromOneAccountAreBothBookedOnce) {
  auto recipe = transfers();
  recipe.schema += "UPDATE transfer SET source = 1, target = 3 WHERE id = 2";
  recipe.right = "50;130;120;";
  expect_no_damage_but_without({"source_version"}, recipe);
}

TEST_F(SqlRecipes, InvoiceNumbersHaveNoGapsOrRepetitions) {
  expect_no_damage_but_without({}, invoices());
  expect_damage(invoices(""));
}

TEST_F(SqlRecipes, CustomersGetNoStalePrice) {
  expect_no_damage_but_without({"invalidate"}, prices());
}

TEST_F(SqlRecipes, LeaderGivesEachJobOnce) {
  expect_no_damage_but_without({"condition"}, scheduler());
}

TEST_F(SqlRecipes, LeaderGivesAJobWithTheIdZero) {
  begin(scheduler());
  query("INSERT INTO job(id) VALUES (0)");
  EXPECT_TRUE(succeeds());
  EXPECT_EQ(query("SELECT id FROM job WHERE worker IS NULL"), "");
}

TEST_F(SqlRecipes, MissedNightIsChargedOnceAfterTheNextNight) {
  begin(billing());
  for (const auto* const night : {"6", "5", "5", "6"}) {
    EXPECT_TRUE(succeeds(night));
    redis_.command("FLUSHALL");  // loses the marker
  }
  EXPECT_EQ(query(balances + "SELECT sum(amount) FROM payment"), "80;80;100;40;");
}

TEST_F(SqlRecipes, BillingPaysNothingForAnAccountThatItCannotCharge) {
  for (const auto* const change :
       {"DELETE FROM account WHERE id = 1", "UPDATE account SET version = NULL WHERE id = 1"}) {
    SCOPED_TRACE(change);
    begin(billing());
    query(change);
    EXPECT_THAT(error_of_a_run(), HasSubstr("account 1 is missing, or has no version"));
    EXPECT_EQ(query("SELECT * FROM payment"), "");
    EXPECT_EQ(redis_.integer("EXISTS", client().key("once:billing-5")), 0);
  }
}

TEST_F(SqlRecipes, BillingChargesAnAccountThatChangesDuringEachPayment) {
  auto recipe = billing();
  recipe.program = "billing_with_rival_in_payment";
  begin(recipe);
  EXPECT_TRUE(succeeds());
  EXPECT_EQ(query(recipe.query), recipe.right);
}

TEST_F(SqlRecipes, BillingGivesUpOnAnAccountThatKeepsChanging) {
  auto recipe = billing();
  recipe.program = "billing_with_rival_in_attempt";
  begin(recipe);
  EXPECT_THAT(error_of_a_run(), HasSubstr("account 1 keeps changing"));
  EXPECT_EQ(query(balances + "SELECT sum(amount) FROM payment"), "100;100;100;10;");
}

TEST_F(SqlRecipes, FencingLocksAndChangesOnlyItsOwnAccount) {
  for (const std::string way : {"lock", "once", "count"}) {
    SCOPED_TRACE(way);
    begin(fencing(way));
    Host host;
    ASSERT_TRUE(stops_at_step(host, 1));
    EXPECT_TRUE(
        redis_lock::Lock(client(), way == "once" ? "once:account:1" : "account:1").locked());
    EXPECT_EQ(status_of(host), 0);
    EXPECT_EQ(query(balances), "110;100;100;");
  }
}

TEST_F(SqlRecipes, FencingBooksATransferThatAppearsAfterAGreaterId) {
  begin(fencing("lock"));
  for (const std::string id_and_amount : {"4, 5", "3, 1000", "0, 200"}) {
    query("INSERT INTO transfer(owner, account, id, amount) VALUES (7, 1, " + id_and_amount + ")");
    EXPECT_TRUE(succeeds());
  }
  EXPECT_EQ(query(balances), "1315;100;100;");
}

TEST_F(SqlRecipes, FencingBooksAnAmountOfZero) {
  begin(fencing("lock"));
  query("UPDATE transfer SET amount = 0 WHERE id = 1");
  EXPECT_TRUE(succeeds());
  EXPECT_EQ(query(balances), "80;100;100;");
}

TEST_F(SqlRecipes, FencingStopsAtATransferThatItCannotCommit) {
  auto recipe = fencing("lock");
  recipe.program = "fencing_with_failed_commit";
  begin(recipe);
  EXPECT_THAT(error_of_a_run(), HasSubstr("cannot commit transfer 1"));
  EXPECT_EQ(query(balances + "SELECT id FROM transfer WHERE booked = 1"), "100;100;100;");
}

/// The fencing recipe on a Redis without an AOF, which returns from a crash with its last snapshot.
class FencingAfterACrash : public Recipes {
 protected:
  FencingAfterACrash() : Recipes({"--appendonly", "no"}) {}

  /// Runs the recipe once, and adds work for the next run. Returns the fencing counter's key.
  std::string book_first_transfers(const std::string& way) {
    const auto recipe = fencing(way);
    begin(recipe);
    EXPECT_TRUE(succeeds());
    redis_.command("DEL", client().key("once:account:1"));  // the marker's period has elapsed
    query(recipe.new_work);
    return client().key(way == "once" ? "lock-fence:once:account:1" : "lock-fence:account:1");
  }

  /// Pauses a holder that has read the account and a transfer, and then lets Redis crash.
  void crash_beside(Host& holder) {
    constexpr int step_of_transaction = 4;
    EXPECT_TRUE(stops_at_step(holder, step_of_transaction));
    server_.restart();
  }

  /// Expects that the database accepts the first token after the crash, and then refuses `former`.
  void expect_next_holder_to_replace(Host& former) {
    EXPECT_TRUE(succeeds()) << output();
    EXPECT_EQ(status_of(former), 1);
    EXPECT_THAT(output(), HasSubstr("cannot update account 1"));
    EXPECT_EQ(query(balances), "1110;100;100;");
  }
};

TEST_F(FencingAfterACrash, AcceptsOnlyTheNextHolderIfRedisReturnsEmpty) {
  for (const std::string way : {"lock", "once"}) {
    SCOPED_TRACE(way);
    const auto counter = book_first_transfers(way);
    Host former;
    crash_beside(former);
    ASSERT_FALSE(redis_.exists(counter));
    expect_next_holder_to_replace(former);
  }
}

TEST_F(FencingAfterACrash, AcceptsOnlyTheNextHolderIfRedisLoadsAnOldSnapshot) {
  for (const std::string way : {"lock", "once"}) {
    SCOPED_TRACE(way);
    const auto counter = book_first_transfers(way);
    const auto saved = redis_.string("GET", counter).value();
    redis_.command("SAVE");
    Host former;
    crash_beside(former);
    ASSERT_EQ(redis_.string("GET", counter), saved);
    expect_next_holder_to_replace(former);
  }
}

/// A statement that makes a recipe fail, and a part of the expected error.
struct BadRow {
  const char* change;
  const char* error;
};

TEST_F(SqlRecipes, FencingNamesTheRowThatItCannotUpdate) {
  for (const auto& [change, error] : {
           BadRow{"DELETE FROM account WHERE id = 1", "account 1"},
           BadRow{"UPDATE account SET fence = NULL WHERE id = 1", "account 1"},
           BadRow{"UPDATE transfer SET booked = NULL WHERE id = 1", "transfer 1"},
       }) {
    SCOPED_TRACE(change);
    begin(fencing("lock"));
    query(change);
    EXPECT_THAT(error_of_a_run(), HasSubstr(error));
    EXPECT_EQ(query("SELECT * FROM record; SELECT id FROM transfer WHERE booked = 1"), "");
  }
}

TEST_F(SqlRecipes, TransferNamesTheRowThatItRefuses) {
  for (const auto& [change, error] : {
           BadRow{"DELETE FROM account WHERE id = 2", "account 2 is missing"},
           BadRow{"UPDATE account SET version = NULL WHERE id = 3", "account 3 is missing, or has"},
           BadRow{"DELETE FROM transfer WHERE id = 2", "transfer 2 is missing"},
           BadRow{"UPDATE transfer SET booked = NULL WHERE id = 2", "cannot update transfer 2"},
           BadRow{"UPDATE transfer SET amount = 0 WHERE id = 2", "transfer 2 needs a positive"},
           BadRow{"UPDATE transfer SET amount = -1 WHERE id = 2", "transfer 2 needs a positive"},
       }) {
    SCOPED_TRACE(change);
    begin(transfers());
    query(change);
    const auto before = query(balances);
    EXPECT_THAT(error_of_a_run(), HasSubstr(error));
    EXPECT_EQ(query(balances + "SELECT id FROM transfer WHERE booked = 1"), before);
  }
}

TEST_F(SqlRecipes, InvoiceDoesNotDependOnTheOrderOfColumns) {
  begin(invoices());
  EXPECT_TRUE(succeeds("71"));
  EXPECT_EQ(query("SELECT number FROM invoice WHERE sale = 71"), "2;");
}

TEST_F(SqlRecipes, InvoiceEndsWithTheDatabasesErrorIfASaleHasNoNumber) {
  begin(invoices());
  query("INSERT INTO invoice(sale) VALUES (72)");
  EXPECT_THAT(error_of_a_run(), HasSubstr("72"));
}

TEST_F(SqlRecipes, PriceIsReadChangedAndCachedForOneArticle) {
  begin(prices());
  EXPECT_TRUE(succeeds());
  EXPECT_EQ(query("SELECT told FROM quote ORDER BY told"), "100;101;");
  EXPECT_EQ(redis_.integer("EXISTS", client().key("shop:price:1")), 1);
}

TEST_F(SqlRecipes, RepeatedPriceChangeReportsSuccess) {
  begin(prices());
  EXPECT_TRUE(succeeds());
  EXPECT_TRUE(succeeds());
  EXPECT_EQ(query("SELECT price, version FROM article WHERE id = 1"), "101 1;");
}

TEST_F(SqlRecipes, LatePriceChangeReportsThatItHasChangedNothing) {
  begin(prices());
  Host late;
  ASSERT_TRUE(stops_at_step(late, 3));  // before its UPDATE
  end_lease();
  EXPECT_TRUE(succeeds());
  query("UPDATE article SET price = 100, version = version + 1 WHERE id = 1");
  EXPECT_EQ(status_of(late), 1);
  EXPECT_THAT(output(), HasSubstr("has another version"));
  EXPECT_EQ(query("SELECT price FROM article WHERE id = 1"), "100;");
}

TEST_F(SqlRecipes, PriceChangeNamesAnArticleWithoutAVersion) {
  begin(prices());
  query("UPDATE article SET version = NULL WHERE id = 1");
  EXPECT_THAT(error_of_a_run(), HasSubstr("article 1 is missing, or has no version"));
}

TEST_F(SqlRecipes, MissingPriceIsNotCached) {
  for (const auto* const change :
       {"DELETE FROM article WHERE id = 1", "UPDATE article SET price = NULL WHERE id = 1"}) {
    SCOPED_TRACE(change);
    begin(prices());
    query(change);
    EXPECT_THAT(error_of_a_run(), HasSubstr("article 1 has no price"));
    EXPECT_EQ(redis_.integer("EXISTS", client().key("shop:price:1")), 0);
  }
}

TEST_F(SqlRecipes, MigrationStepIsRolledBackWithItsVersionExceptOnMariadb) {
  begin({"",
         "CREATE TABLE migration(version INTEGER, id INTEGER PRIMARY KEY);"
         "INSERT INTO migration(id, version) VALUES (1, 4), (2, 4)",
         "", ""});
  const auto claim = filled_in(statement_on("docs/command.md", "UPDATE "), "= n", "= 4");
  const std::string versions = "SELECT version FROM migration ORDER BY id";
  query("BEGIN;" + claim + "; CREATE TABLE added(id INTEGER); ROLLBACK");
  if (is_mariadb(database_.address())) {
    EXPECT_EQ(query(versions), "5;4;");
  } else {
    EXPECT_EQ(query(versions), "4;4;");
    query("BEGIN;" + claim + "; CREATE TABLE added(id INTEGER); COMMIT");
    EXPECT_EQ(query(versions), "5;4;");
  }
  query("UPDATE migration SET version = 6 WHERE id = 1;" + claim);  // a late holder
  EXPECT_EQ(query(versions), "6;4;");
}

}  // namespace
}  // namespace redis_lock_test
