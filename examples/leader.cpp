// A scheduler that runs on several hosts, one of which is the leader. The leader assigns
// each job to one worker. If the leader crashes or loses its lock, another host takes over.
//
// Prints:
//   job 1 is for worker-1
//   job 2 is for worker-2
//   job 3 is for worker-1

#include <atomic>
#include <chrono>
#include <cstdint>
#include <iostream>
#include <stop_token>
#include <string>
#include <thread>

#include <redis_lock/redis_lock.hpp>

#include "outside.hpp"
#include "redis_url.hpp"

namespace {

using namespace std::chrono_literals;

bool is_healthy() { return true; }

/// Assigns the next job to a worker. Returns false if there is no unassigned job.
/// The workers find their jobs in the table `job`.
bool give_next_job(Database& db) {
  const auto [exists, job] =
      db.row<2>("SELECT 1, id FROM job WHERE worker IS NULL ORDER BY id LIMIT 1");
  if (!exists) return false;
  const auto worker = "worker-" + std::to_string((job + 1) % 2 + 1);
  // A paused leader may resume after another has taken over, so assign only an unassigned job.
  if (db.run("UPDATE job SET worker = ? WHERE id = ? AND worker IS NULL", worker, job) == 1)
    std::cout << "job " << job << " is for " << worker << '\n';
  return true;
}

}  // namespace

int main(int argc, char** argv) try {
  Database db{
      "CREATE TABLE IF NOT EXISTS job(id INTEGER PRIMARY KEY, worker TEXT);"
      "INSERT OR IGNORE INTO job(id) VALUES (1), (2), (3);"};
  const redis_lock::Client client{redis_url(argc, argv)};
  std::atomic<bool> is_done{false};

  redis_lock::Options options;
  options.expire = 10s;  // if the leader crashes, another instance takes over when this expires
  options.id_prefix = redis_lock::host_and_pid();
  const auto lead = [&](std::stop_token end, std::uint64_t /*term*/) {
    while (!end.stop_requested() && !is_done) is_done = !give_next_job(db);
  };
  const auto follow = [](const std::string& id) { std::cerr << id << " leads\n"; };
  redis_lock::Leader leader{client, "scheduler", lead, options, follow};
  while (!is_done) {
    leader.set_eligible(is_healthy());
    std::this_thread::sleep_for(10ms);
  }
} catch (const std::exception& error) {
  std::cerr << "leader: " << error.what() << '\n';
  return 1;
}
