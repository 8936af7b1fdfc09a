// Runs an export that puts a heavy load on a database. At most four exports run at a time, across
// all hosts.
//
// Prints:
//   exported beside 0 others

#include <iostream>
#include <mutex>

#include <redis_lock/redis_lock.hpp>

#include "outside.hpp"
#include "redis_url.hpp"

namespace {

/// Simulates the export, and records how many other exports run at the same time.
void export_orders(Database& db) {
  db.run("UPDATE export SET running = running + 1, most = max(most, running + 1) WHERE id = 1");
  const auto [running] = db.row<1>("SELECT running FROM export WHERE id = 1");
  db.run("UPDATE export SET running = running - 1 WHERE id = 1");
  std::cout << "exported beside " << running - 1 << " others\n";
}

}  // namespace

int main(int argc, char** argv) try {
  Database db{
      "CREATE TABLE IF NOT EXISTS export(id INTEGER PRIMARY KEY, running INTEGER, most INTEGER);"
      "INSERT OR IGNORE INTO export(id, running, most) VALUES (1, 0, 0);"};
  const redis_lock::Client client{redis_url(argc, argv)};

  redis_lock::Semaphore exports{client, "exports", 4};
  const std::lock_guard permit{exports};
  export_orders(db);
} catch (const std::exception& error) {
  std::cerr << "exports: " << error.what() << '\n';
  return 1;
}
