// A service in which one instance works at a time, while the others wait. On SIGTERM, as in a
// rolling update, the working instance finishes its step and releases the lock. A waiting instance
// exits immediately.
//
// Prints:
//   file 1 is imported
//   file 2 is imported
//   file 3 is imported

#include <csignal>
#include <iostream>
#include <stop_token>
#include <thread>

#include <redis_lock/redis_lock.hpp>

#include "outside.hpp"
#include "redis_url.hpp"

namespace {

/// Returns a token that is stopped by SIGTERM. Call it before any other thread starts.
std::stop_token stopped_by_sigterm() {
  sigset_t signals;
  sigemptyset(&signals);
  sigaddset(&signals, SIGTERM);
  pthread_sigmask(SIG_BLOCK, &signals, nullptr);
  std::stop_source source;
  std::thread{[signals, source]() mutable {
    int signal = 0;
    sigwait(&signals, &signal);
    source.request_stop();
  }}.detach();
  return source.get_token();
}

/// Imports the next file, unless another instance has done so. Returns false if there is none.
bool import_next(Database& db) {
  const auto [exists, file] =
      db.row<2>("SELECT 1, id FROM file WHERE imported = 0 ORDER BY id LIMIT 1");
  if (!exists) return false;
  if (db.run("UPDATE file SET imported = 1 WHERE id = ? AND imported = 0", file) == 1)
    std::cout << "file " << file << " is imported\n";
  return true;
}

/// Imports all files, one instance at a time. Returns early on `stop`, even while it waits.
void import_all(const redis_lock::Client& client, Database& db, const std::stop_token& stop) {
  redis_lock::Lock lock{client, "import"};
  if (!lock.lock(stop)) return;
  while (!stop.stop_requested() && import_next(db)) lock.throw_if_lost();
  lock.unlock();  // after an exception, ~Lock() releases the lock instead
}

}  // namespace

int main(int argc, char** argv) try {
  const auto stop = stopped_by_sigterm();
  Database db{
      "CREATE TABLE IF NOT EXISTS file(id INTEGER PRIMARY KEY,"
      " imported INTEGER NOT NULL DEFAULT 0);"
      "INSERT OR IGNORE INTO file(id) VALUES (1), (2), (3);"};
  import_all(redis_lock::Client{redis_url(argc, argv)}, db, stop);
} catch (const std::exception& error) {
  std::cerr << "worker: " << error.what() << '\n';
  return 1;
}
