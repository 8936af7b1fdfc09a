// The TestDatabase on a private server, which $REDIS_LOCK_TEST_DATABASE chooses: postgresql or
// mariadb. The server listens only on a Unix socket. Its settings differ from the defaults only in
// how it stores its files, because no test cuts the power.

#include <csignal>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <iostream>
#include <memory>
#include <sstream>
#include <stdexcept>
#include <string>
#include <utility>
#include <vector>

#include <unistd.h>

#include "recipes/test_database.hpp"
#include "sql_connection.hpp"
#include "support/eventually.hpp"
#include "support/program.hpp"
#include "support/socket.hpp"

namespace redis_lock_test {
namespace {

class ServerDatabase : public TestDatabase {
 public:
  /// Ends the server with SIGQUIT, because SIGKILL would leak the shared memory of PostgreSQL.
  ~ServerDatabase() override {
    connection_.reset();
    if (!process_.has_ended()) ::kill(process_.pid(), SIGQUIT);
    (void)eventually([&] { return process_.has_ended(); });
  }

  std::string address() const final { return product_ + ':' + folder(); }

  std::string query(const std::string& sql) final {
    std::string rows;
    std::istringstream statements{sql};
    for (std::string statement; std::getline(statements, statement, ';');) {
      for (const auto& row : connection_->run(statement).rows) {
        for (const auto& value : row) rows += value.value_or("-") + ' ';
        rows.back() = ';';
      }
    }
    return rows;
  }

 protected:
  explicit ServerDatabase(std::string product) : product_{std::move(product)} {
    // The server needs no password, so other users must not reach its socket.
    std::filesystem::permissions(folder(), std::filesystem::perms::owner_all);
    if (::geteuid() == 0 && ::chown(folder().c_str(), nobody, nobody) != 0)
      fail("cannot give its folder to the user nobody");
  }

  const std::string& folder() const { return folder_.path(); }
  SqlConnection& connection() { return *connection_; }

  /// Runs a command that prepares the server's files.
  void prepare(const std::vector<std::string>& command) {
    start(command);
    if (!eventually([&] { return process_.has_ended(); }, 3 * patience) ||
        process_.exit()->code != 0)
      fail(command.front() + " has failed");
  }

  /// Starts the server, connects to it, and prints its version.
  void serve(const std::vector<std::string>& command) {
    start(command);
    std::string refusal;
    const auto has_connected_or_ended = [&] {
      try {
        connection_ = SqlConnection::open(address());
      } catch (const std::runtime_error& error) {
        refusal = error.what();
      }
      return connection_ || process_.has_ended();
    };
    if (!eventually(has_connected_or_ended, 3 * patience) || !connection_) fail(refusal);
    std::cout << "Database server: " << query("SELECT version()") << '\n';
  }

 private:
  /// The user and group id under which root starts a server. PostgreSQL refuses to run as root.
  static constexpr id_t nobody = 65534;

  void start(const std::vector<std::string>& command) {
    std::vector<std::string> words{"setpriv", "--pdeathsig", "QUIT"};
    if (::geteuid() == 0) {
      const auto id = std::to_string(nobody);
      words.insert(words.end(), {"--reuid", id, "--regid", id, "--clear-groups"});
    }
    // Variables such as PGPORT must not configure the server.
    words.insert(words.end(), {"env", "--ignore-environment", "--chdir", folder()});
    words.insert(words.end(), command.begin(), command.end());
    process_.start(words, folder() + "/log");
  }

  [[noreturn]] void fail(const std::string& reason) const {
    std::ostringstream message;
    message << product_ << " does not start: " << reason << '\n'
            << std::ifstream{folder() + "/log"}.rdbuf();
    throw std::runtime_error(message.str());
  }

  std::string product_;
  TemporaryFolder folder_;
  Program process_;
  std::unique_ptr<SqlConnection> connection_;
};

class PostgresqlDatabase : public ServerDatabase {
 public:
  PostgresqlDatabase() : ServerDatabase{"postgresql"} {
    prepare({INITDB_PROGRAM, "--no-sync", "--username=test", "data"});
    serve({POSTGRES_PROGRAM, "-D", "data", "-k", folder(), "--listen_addresses=", "--fsync=off"});
    query("SET client_min_messages = warning");
  }

  void clear() override { query("DROP SCHEMA public CASCADE; CREATE SCHEMA public"); }

  void after_update(const std::string& table, const std::string& statement) override {
    connection().run("CREATE FUNCTION watch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN " +
                     statement + "; RETURN NULL; END $$");
    query("CREATE TRIGGER watch AFTER UPDATE ON " + table +
          " FOR EACH ROW EXECUTE FUNCTION watch()");
  }

  bool has_waiter() override {
    return !query("SELECT 1 FROM pg_locks WHERE locktype = 'transactionid' AND NOT granted")
                .empty();
  }
};

class MariadbDatabase : public ServerDatabase {
 public:
  MariadbDatabase() : ServerDatabase{"mariadb"} {
    prepare({"mkdir", "--parents", "data/test"});  // an empty database
    serve({MARIADBD_PROGRAM, "--no-defaults", "--datadir=" + folder() + "/data",
           "--tmpdir=" + folder(), "--socket=" + folder() + "/socket", "--skip-networking",
           "--skip-grant-tables", "--debug-no-sync", "--innodb-flush-method=nosync",
           "--innodb-flush-log-at-trx-commit=0", "--innodb-file-per-table=0"});
    // Lets the test's own statements quote a name as in standard SQL.
    query("SET SESSION sql_mode = concat(@@sql_mode, ',ANSI_QUOTES')");
  }

  void clear() override { query("CREATE OR REPLACE DATABASE test; USE test"); }

  void after_update(const std::string& table, const std::string& statement) override {
    query("CREATE TRIGGER watch AFTER UPDATE ON " + table + " FOR EACH ROW " + statement);
  }

  bool has_waiter() override {
    return connection().run("SHOW STATUS LIKE 'Innodb_row_lock_current_waits'").rows.at(0).at(1) !=
           "0";
  }
};

std::unique_ptr<TestDatabase> start_server() {
  const char* const variable = std::getenv("REDIS_LOCK_TEST_DATABASE");
  const std::string product = variable ? variable : "";
  if (product == "postgresql") return std::make_unique<PostgresqlDatabase>();
  if (product == "mariadb") return std::make_unique<MariadbDatabase>();
  throw std::runtime_error("set REDIS_LOCK_TEST_DATABASE to postgresql or mariadb");
}

}  // namespace

TestDatabase& test_database() {
  static const auto database = start_server();
  return *database;
}

}  // namespace redis_lock_test
