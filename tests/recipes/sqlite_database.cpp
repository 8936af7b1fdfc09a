// The TestDatabase for programs that use the examples' own wrapper for SQLite.

#include <filesystem>
#include <memory>
#include <stdexcept>
#include <string>

#include <sqlite3.h>

#include "support/socket.hpp"
#include "test_database.hpp"

namespace redis_lock_test {
namespace {

class SqliteDatabase : public TestDatabase {
 public:
  std::string address() const override { return folder_.path() + "/database"; }

  void clear() override { std::filesystem::remove(address()); }

  std::string query(const std::string& sql) override {
    sqlite3* database = nullptr;
    sqlite3_open(address().c_str(), &database);
    const std::unique_ptr<sqlite3, decltype(&sqlite3_close)> owned{database, &sqlite3_close};
    const auto add_row = [](void* to, int count, char** values, char**) {
      auto& text = *static_cast<std::string*>(to);
      for (int i = 0; i < count; ++i)
        text.append(values[i] ? values[i] : "-").append(i + 1 < count ? " " : ";");
      return 0;
    };
    std::string rows;
    const auto statements = "PRAGMA synchronous = OFF;" + sql;
    if (sqlite3_exec(database, statements.c_str(), add_row, &rows, nullptr) != SQLITE_OK)
      throw std::runtime_error(sql + ": " + sqlite3_errmsg(database));
    return rows;
  }

  void after_update(const std::string& table, const std::string& statement) override {
    query("CREATE TRIGGER watch AFTER UPDATE ON " + table + " BEGIN " + statement + "; END");
  }

  bool is_locked() override {
    try {
      query("BEGIN EXCLUSIVE; ROLLBACK");
      return false;
    } catch (const std::runtime_error&) {
      return true;
    }
  }

 private:
  TemporaryFolder folder_;
};

}  // namespace

TestDatabase& test_database() {
  static SqliteDatabase database;
  return database;
}

}  // namespace redis_lock_test
