#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <variant>
#include <vector>

namespace redis_lock_test {

using SqlValues = std::vector<std::variant<std::int64_t, std::string>>;

struct SqlResult {
  /// The values of each row as text. NULL has no value.
  std::vector<std::vector<std::optional<std::string>>> rows;
  /// The number of changed rows, as the server counts them.
  int changed = 0;
};

/// A connection to PostgreSQL or MariaDB, with the default isolation and client flags.
class SqlConnection {
 public:
  /// Connects to "postgresql:<folder>" or "mariadb:<folder>", where the folder contains the socket
  /// of a private server. Throws std::runtime_error if that fails.
  static std::unique_ptr<SqlConnection> open(const std::string& address);

  SqlConnection() = default;
  SqlConnection(const SqlConnection&) = delete;
  SqlConnection& operator=(const SqlConnection&) = delete;
  virtual ~SqlConnection() = default;

  /// Runs one statement, in which only the placeholders "?" are replaced. Throws
  /// std::runtime_error with the server's message if the statement fails.
  virtual SqlResult run(const std::string& sql, const SqlValues& values) = 0;
  SqlResult run(const std::string& sql) { return run(sql, {}); }
};

inline bool is_mariadb(const std::string& address) { return address.starts_with("mariadb:"); }

}  // namespace redis_lock_test
