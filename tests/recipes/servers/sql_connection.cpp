// The drivers for PostgreSQL and MariaDB.

#include "sql_connection.hpp"

#include <cstddef>
#include <stdexcept>

#include <libpq-fe.h>
#include <mysql.h>

namespace redis_lock_test {
namespace {

/// Replaces each "?" by what `replacement` returns for the index of that placeholder.
template <class Replacement>
std::string replace_placeholders(const std::string& sql, const Replacement& replacement) {
  std::string replaced;
  std::size_t index = 0;
  for (const char letter : sql)
    replaced += letter == '?' ? replacement(index++) : std::string{letter};
  return replaced;
}

class PostgresqlConnection : public SqlConnection {
 public:
  explicit PostgresqlConnection(const std::string& folder)
      : connection_{
            PQsetdbLogin(folder.c_str(), "5432", nullptr, nullptr, "postgres", "test", nullptr),
            &PQfinish} {
    if (PQstatus(connection_.get()) != CONNECTION_OK) fail("connect");
  }

  SqlResult run(const std::string& sql, const SqlValues& values) override {
    std::vector<std::string> texts(values.size());
    std::vector<const char*> parameters;
    const auto statement = replace_placeholders(sql, [&](std::size_t index) {
      const auto* const number = std::get_if<std::int64_t>(&values.at(index));
      texts[index] = number ? std::to_string(*number) : std::get<std::string>(values[index]);
      parameters.push_back(texts[index].c_str());
      return '$' + std::to_string(index + 1);
    });
    auto* const reply =
        PQexecParams(connection_.get(), statement.c_str(), static_cast<int>(parameters.size()),
                     nullptr, parameters.data(), nullptr, nullptr, 0);
    const std::unique_ptr<PGresult, decltype(&PQclear)> owned{reply, &PQclear};
    const auto status = PQresultStatus(reply);
    if (status != PGRES_COMMAND_OK && status != PGRES_TUPLES_OK) fail(sql);

    SqlResult result;
    if (const std::string count = PQcmdTuples(reply); !count.empty())
      result.changed = std::stoi(count);
    for (int row = 0; row < PQntuples(reply); ++row) {
      auto& fields = result.rows.emplace_back();
      for (int column = 0; column < PQnfields(reply); ++column) {
        auto& field = fields.emplace_back();
        if (!PQgetisnull(reply, row, column)) field = PQgetvalue(reply, row, column);
      }
    }
    return result;
  }

 private:
  [[noreturn]] void fail(const std::string& what) const {
    throw std::runtime_error(what + ": " + PQerrorMessage(connection_.get()));
  }

  std::unique_ptr<PGconn, decltype(&PQfinish)> connection_;
};

class MariadbConnection : public SqlConnection {
 public:
  explicit MariadbConnection(const std::string& folder) {
    const auto socket = folder + "/socket";
    if (!mysql_real_connect(connection_.get(), "localhost", "test", nullptr, "test", 0,
                            socket.c_str(), 0))
      fail("connect");
  }

  SqlResult run(const std::string& sql, const SqlValues& values) override {
    const auto statement = replace_placeholders(sql, [&](std::size_t index) {
      const auto* const number = std::get_if<std::int64_t>(&values.at(index));
      return number ? std::to_string(*number) : literal(std::get<std::string>(values[index]));
    });
    if (mysql_query(connection_.get(), statement.c_str()) != 0) fail(sql);
    auto* const reply = mysql_store_result(connection_.get());
    const std::unique_ptr<MYSQL_RES, decltype(&mysql_free_result)> owned{reply, &mysql_free_result};
    if (mysql_errno(connection_.get()) != 0) fail(sql);

    SqlResult result;
    result.changed = static_cast<int>(mysql_affected_rows(connection_.get()));
    if (!reply) return result;
    while (const auto* const row = mysql_fetch_row(reply)) {
      auto& fields = result.rows.emplace_back(mysql_num_fields(reply));
      for (std::size_t column = 0; column < fields.size(); ++column)
        if (row[column]) fields[column] = row[column];
    }
    return result;
  }

 private:
  std::string literal(const std::string& text) const {
    std::string escaped(2 * text.size() + 1, '\0');
    escaped.resize(
        mysql_real_escape_string(connection_.get(), escaped.data(), text.data(), text.size()));
    return '\'' + escaped + '\'';
  }
  [[noreturn]] void fail(const std::string& what) const {
    throw std::runtime_error(what + ": " + mysql_error(connection_.get()));
  }

  std::unique_ptr<MYSQL, decltype(&mysql_close)> connection_{mysql_init(nullptr), &mysql_close};
};

}  // namespace

std::unique_ptr<SqlConnection> SqlConnection::open(const std::string& address) {
  const auto folder = address.substr(address.find(':') + 1);
  if (is_mariadb(address)) return std::make_unique<MariadbConnection>(folder);
  return std::make_unique<PostgresqlConnection>(folder);
}

}  // namespace redis_lock_test
