#pragma once

#include <string>

namespace redis_lock_test {

/// The private database in which the programs of the recipes work, as a test sees it.
class TestDatabase {
 public:
  TestDatabase() = default;
  TestDatabase(const TestDatabase&) = delete;
  TestDatabase& operator=(const TestDatabase&) = delete;
  virtual ~TestDatabase() = default;

  /// Returns the value of $DATABASE with which a program opens this database.
  [[nodiscard]] virtual std::string address() const = 0;

  /// Drops all tables.
  virtual void clear() = 0;
  /// Runs statements that are separated by semicolons, and throws std::runtime_error if one fails.
  /// Returns their rows as in "1 30;2 -;", where "-" stands for NULL.
  virtual std::string query(const std::string& sql) = 0;
  /// Adds a trigger that runs `statement` for each row of `table` that an UPDATE matches.
  virtual void after_update(const std::string& table, const std::string& statement) = 0;

  /// Returns whether a program has locked the whole database, as a statement in SQLite does.
  [[nodiscard]] virtual bool is_locked() { return false; }
  /// Returns whether a statement waits for a row that another transaction has locked.
  [[nodiscard]] virtual bool has_waiter() { return false; }
};

/// Returns the database that the tests of this process share. A test program links the definition
/// in sqlite_database.cpp, or that in servers/server_database.cpp.
TestDatabase& test_database();

}  // namespace redis_lock_test
