// What only a database server can show: several transactions that are open at the same time.

#include <memory>
#include <mutex>
#include <stdexcept>
#include <string>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <redis_lock/lock.hpp>
#include <redis_lock/once.hpp>

#include "recipes/sql_recipes.hpp"
#include "sql_connection.hpp"

namespace redis_lock_test {
namespace {

using OpenTransaction = Recipes;

TEST_F(OpenTransaction, OfAKilledHolderIsRepeatedByTheNextHolder) {
  struct Case {
    Recipe recipe;
    int step_of_commit;
    std::string right_balances;
  };
  for (const auto& [recipe, step_of_commit, right_balances] : {
           Case{billing(), 7, "90;90;100;"},
           Case{fencing("lock"), 7, "110;100;100;"},
           Case{transfers(), 9, "100;120;80;"},
       }) {
    SCOPED_TRACE(recipe.program);
    begin(recipe);
    Host killed, next;
    ASSERT_TRUE(stops_at_step(killed, step_of_commit));
    end_lease();
    start(next);
    ASSERT_TRUE(eventually([&] { return database_.has_waiter(); }));
    EXPECT_EQ(query(balances), "100;100;100;");
    killed.kill();
    EXPECT_EQ(status_of(next), 0);
    EXPECT_EQ(query(balances), right_balances);
  }
}

TEST_F(OpenTransaction, ThatCommitsASmallerIdLaterIsBooked) {
  begin(fencing("lock"));
  const auto slow = SqlConnection::open(database_.address());
  slow->run("BEGIN");
  slow->run("INSERT INTO transfer(owner, id, account, amount) VALUES (7, 3, 1, 1000)");
  query("BEGIN; INSERT INTO transfer(owner, id, account, amount) VALUES (7, 4, 1, 5); COMMIT");
  EXPECT_TRUE(succeeds());
  EXPECT_EQ(query(balances), "115;100;100;");
  slow->run("COMMIT");
  EXPECT_TRUE(succeeds());
  EXPECT_EQ(query(balances), "1115;100;100;");
}

/// Rule 3 of docs/usage.md. Two workers each add 1 to a balance of 100. They read the balance only
/// under the lock, and lose no lease.
class OrderOfLockAndCommit : public Recipes {
 protected:
  struct Worker {
    int read() const {
      return std::stoi(
          db->run("SELECT balance FROM account WHERE id = 1").rows.at(0).at(0).value());
    }
    void write(int balance) const {
      db->run("UPDATE account SET balance = ? WHERE id = 1", {balance});
    }
    void add_in_the_right_order() {
      const std::lock_guard guard{lock};
      db->run("BEGIN");
      write(read() + 1);
      db->run("COMMIT");
    }

    redis_lock::Lock lock;
    std::unique_ptr<SqlConnection> db = SqlConnection::open(test_database().address());
  };

  void SetUp() override { begin(transfers()); }

  /// Completes the second worker's addition, which is based on an outdated read. With
  /// innodb_snapshot_isolation, the default of newer versions, MariaDB refuses the write. Otherwise
  /// the addition is lost without an error.
  void expect_a_missing_addition(int outdated_balance) {
    EXPECT_EQ(outdated_balance, 100);
    const auto write = [&] { second_.write(outdated_balance + 1); };
    if (is_mariadb(database_.address()) &&
        query("SHOW VARIABLES LIKE 'innodb_snapshot_isolation'") ==
            "innodb_snapshot_isolation ON;") {
      EXPECT_THAT(write, ::testing::ThrowsMessage<std::runtime_error>(
                             ::testing::HasSubstr("Record has changed")));
    } else {
      write();
    }
    second_.db->run("COMMIT");
    EXPECT_EQ(query(balances), "101;100;100;");
  }

  Worker first_{{client(), "account:1"}};
  Worker second_{{client(), "account:1"}};
};

TEST_F(OrderOfLockAndCommit, LockBeginCommitUnlockKeepsBothAdditions) {
  second_.db->run("SELECT count(*) FROM transfer");  // outside a transaction, this does no harm
  {
    const std::lock_guard guard{first_.lock};
    first_.db->run("BEGIN");
    first_.write(first_.read() + 1);
    EXPECT_FALSE(second_.lock.try_lock());
    first_.db->run("COMMIT");
  }
  second_.add_in_the_right_order();
  EXPECT_EQ(query(balances), "102;100;100;");
}

TEST_F(OrderOfLockAndCommit, UnlockBeforeTheCommitCostsAnAddition) {
  {
    const std::lock_guard guard{first_.lock};
    first_.db->run("BEGIN");
    first_.write(first_.read() + 1);
  }
  const std::lock_guard guard{second_.lock};
  second_.db->run("BEGIN");
  const int balance = second_.read();
  first_.db->run("COMMIT");
  expect_a_missing_addition(balance);
}

TEST_F(OrderOfLockAndCommit, AnyReadBeforeTheLockCostsAnAdditionOnMariadb) {
  second_.db->run("BEGIN");
  second_.db->run("SELECT count(*) FROM transfer");
  first_.add_in_the_right_order();
  const std::lock_guard guard{second_.lock};
  if (is_mariadb(database_.address())) {
    expect_a_missing_addition(second_.read());
  } else {
    EXPECT_EQ(second_.read(), 101);  // each statement has its own snapshot
  }
}

TEST_F(OrderOfLockAndCommit, JobThatReturnsBeforeItsCommitCountsAsDoneAfterACrash) {
  first_.db->run("BEGIN");
  EXPECT_TRUE(redis_lock::call_once(client(), "add", 1h, [&] { first_.write(101); }));
  first_.db.reset();
  EXPECT_FALSE(redis_lock::call_once(client(), "add", 1h, [&] { second_.write(101); }));
  EXPECT_EQ(query(balances), "100;100;100;");
}

}  // namespace
}  // namespace redis_lock_test
