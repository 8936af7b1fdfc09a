#pragma once

// Replaces examples/outside.hpp, so that the unchanged examples run on a database server.

#include <array>
#include <csignal>
#include <cstddef>
#include <cstdint>
#include <cstdlib>
#include <memory>
#include <stdexcept>
#include <string>
#include <type_traits>

#include "sql_connection.hpp"

/// The examples' Database, on the server that $DATABASE names. The process pauses before the
/// statement with the number $STOP_AT. Unlike with SQLite, those inside a transaction count too.
class Database {
 public:
  /// Ignores the example's schema, which is for SQLite. The test creates the tables.
  explicit Database(const char* /*schema*/) {}

  template <class... Values>
  int run(const std::string& sql, const Values&... values) {
    return send(sql, {sql_value(values)...}).changed;
  }

  template <std::size_t columns, class... Values>
  std::array<std::int64_t, columns> row(const std::string& sql, const Values&... values) {
    const auto rows = send(sql, {sql_value(values)...}).rows;
    std::array<std::int64_t, columns> found{};
    for (std::size_t i = 0; !rows.empty() && i < columns; ++i)
      found[i] = std::stoll(rows.front().at(i).value_or("0"));
    return found;
  }

  template <class Statements>
  bool transaction(const Statements& statements) {
    run("BEGIN");
    try {
      const bool is_complete = statements();
      run(is_complete ? "COMMIT" : "ROLLBACK");
      return is_complete;
    } catch (...) {
      connection_->run("ROLLBACK");
      throw;
    }
  }

 private:
  static std::string variable(const std::string& name) {
    if (const char* const value = std::getenv(name.c_str())) return value;
    throw std::runtime_error(name + " is not set");
  }

  template <class Value>
  static redis_lock_test::SqlValues::value_type sql_value(const Value& value) {
    return static_cast<std::conditional_t<std::is_integral_v<Value>, std::int64_t, std::string>>(
        value);
  }

  redis_lock_test::SqlResult send(std::string sql, const redis_lock_test::SqlValues& values) {
    if (++steps_ == stop_at_) std::raise(SIGSTOP);
    // Only the simulated bank of billing.cpp needs a translation. No page shows its statement.
    if (sql == "INSERT OR IGNORE INTO payment(key, amount) VALUES (?, ?)") {
      sql = redis_lock_test::is_mariadb(address_)
                ? "INSERT IGNORE INTO payment(`key`, amount) VALUES (?, ?)"
                : "INSERT INTO payment(key, amount) VALUES (?, ?) ON CONFLICT DO NOTHING";
    }
    return connection_->run(sql, values);
  }

  const std::string address_ = variable("DATABASE");
  const int stop_at_ = std::stoi(variable("STOP_AT"));
  int steps_ = 0;
  std::unique_ptr<redis_lock_test::SqlConnection> connection_ =
      redis_lock_test::SqlConnection::open(address_);
};
