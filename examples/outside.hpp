#pragma once

// The database that the examples change. The tests in tests/recipes pause or kill an example
// before each of its statements.

#include <array>
#include <atomic>
#include <concepts>
#include <csignal>
#include <cstddef>
#include <cstdint>
#include <cstdlib>
#include <memory>
#include <stdexcept>
#include <string>

#include <sqlite3.h>

/// Stops this process at the step whose number is $STOP_AT, until it is continued.
inline void step() {
  static const char* const number = std::getenv("STOP_AT");
  static std::atomic<int> steps{0};
  if (number && ++steps == std::atoi(number)) raise(SIGSTOP);
}

/// A small wrapper for SQLite. It opens the file $DATABASE, or by default a database in memory.
/// Only one thread may use it at a time.
class Database {
 public:
  explicit Database(const char* schema) {
    const char* const file = std::getenv("DATABASE");
    if (sqlite3_open(file ? file : ":memory:", &database_) != SQLITE_OK) fail("open");
    sqlite3_busy_timeout(database_, 60'000);
    const auto all =
        std::string("PRAGMA synchronous = OFF;") + schema;  // no power failure is tested
    if (sqlite3_exec(database_, all.c_str(), nullptr, nullptr, nullptr) != SQLITE_OK) fail(schema);
  }
  Database(const Database&) = delete;
  Database& operator=(const Database&) = delete;
  ~Database() { sqlite3_close(database_); }

  /// Runs a statement. Returns how many rows it has changed.
  template <class... Values>
  int run(const std::string& sql, const Values&... values) {
    (void)row<0>(sql, values...);
    return sqlite3_changes(database_);
  }
  /// Returns the first columns of the first row; zeros if there is none. NULL is read as 0.
  template <std::size_t columns, class... Values>
  std::array<std::int64_t, columns> row(const std::string& sql, const Values&... values) {
    // SQLite locks the file, so a pause inside a transaction would block all other programs.
    if (sqlite3_get_autocommit(database_)) step();
    sqlite3_stmt* statement = nullptr;
    if (sqlite3_prepare_v2(database_, sql.c_str(), -1, &statement, nullptr) != SQLITE_OK) fail(sql);
    [[maybe_unused]] int place = 0;
    (bind(statement, ++place, values), ...);
    std::array<std::int64_t, columns> found{};
    for (bool is_first = true; sqlite3_step(statement) == SQLITE_ROW; is_first = false) {
      for (std::size_t i = 0; is_first && i < columns; ++i)
        found[i] = sqlite3_column_int64(statement, static_cast<int>(i));
    }
    const std::unique_ptr<char, decltype(&sqlite3_free)> with_values{
        sqlite3_expanded_sql(statement), &sqlite3_free};
    if (sqlite3_finalize(statement) != SQLITE_OK) fail(with_values ? with_values.get() : sql);
    return found;
  }
  /// Calls `statements()` in a transaction. Commits and returns true if that returns true.
  /// Otherwise, or after an exception, rolls back.
  template <class Statements>
  bool transaction(const Statements& statements) {
    run("BEGIN IMMEDIATE");
    try {
      const bool is_complete = statements();
      run(is_complete ? "COMMIT" : "ROLLBACK");
      return is_complete;
    } catch (...) {
      sqlite3_exec(database_, "ROLLBACK", nullptr, nullptr, nullptr);
      throw;
    }
  }

 private:
  template <std::integral Number>
  static void bind(sqlite3_stmt* statement, int place, Number value) {
    sqlite3_bind_int64(statement, place, static_cast<sqlite3_int64>(value));
  }
  static void bind(sqlite3_stmt* statement, int place, const std::string& value) {
    sqlite3_bind_text(statement, place, value.c_str(), -1, SQLITE_TRANSIENT);
  }
  [[noreturn]] void fail(const std::string& what) const {
    throw std::runtime_error(what + ": " + sqlite3_errmsg(database_));
  }

  sqlite3* database_ = nullptr;
};
