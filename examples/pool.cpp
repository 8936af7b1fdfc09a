// A program with its own pool of hiredis connections, which acquires a lock in one function and
// releases it in another. The locks use one Client, and never a connection of the pool. Each
// deposit is booked once, even if the program is paused or crashes, or if Redis restarts.
//
// Prints:
//   after deposit 1, the balance is 10

#include <chrono>
#include <csignal>
#include <iostream>
#include <memory>
#include <stdexcept>
#include <string>
#include <system_error>
#include <utility>

#include <redis_lock/lock.hpp>

#include "hiredis_pool.hpp"
#include "outside.hpp"
#include "redis_url.hpp"

// Clang's thread-safety analysis cannot follow a held lock from one function into another.
#ifdef __clang__
#pragma clang diagnostic ignored "-Wthread-safety-analysis"
#endif

namespace {

using namespace std::chrono_literals;

/// Returns the endpoint from which to construct the program's one Client.
redis_lock::Endpoint endpoint_of(const PoolSettings& pool) {
  redis_lock::Endpoint server;
  server.host = pool.host;
  server.port = pool.port;
  server.password = pool.password;
  server.database = pool.database;
  return server;
}

/// Returns the held lock, or null if it stays busy.
std::unique_ptr<redis_lock::Lock> acquire(const redis_lock::Client& client, std::string name) {
  auto lock = std::make_unique<redis_lock::Lock>(client, std::move(name));
  if (!lock->try_lock_for(1min)) return nullptr;
  return lock;
}

void release(std::unique_ptr<redis_lock::Lock> lock) {
  std::error_code error;
  lock->unlock(error);
  if (error) std::cerr << error.message() << '\n';
}

/// After an exception or a crash, call this again with the same `id`.
void deposit(const redis_lock::Client& client, Pool& pool, const std::string& id, int amount) {
  auto lock = acquire(client, "account");
  if (!lock) throw std::runtime_error{"the account is busy"};
  const auto key = client.key("balance");
  const auto balance = std::to_string(pool.get_number(key) + amount);
  lock->guarded_once(client.key("deposit:" + id), 24h, "redis.call('SET', KEYS[1], ARGV[1])", {key},
                     {balance});
  release(std::move(lock));
}

}  // namespace

int main(int argc, char** argv) try {
  std::signal(SIGPIPE, SIG_IGN);  // hiredis raises it if a connection of the pool is broken

  // The URI takes the place of the program's configuration file.
  const auto uri = redis_lock::Endpoint::parse(redis_url(argc, argv));
  if (uri.tls || uri.sentinel || !uri.cluster.empty() || !uri.username.empty())
    throw std::runtime_error{"this example needs a single server without TLS or a user name"};
  const PoolSettings settings{uri.host, uri.port, uri.password, uri.database, uri.unix_socket};
  Pool pool{settings};

  auto server = endpoint_of(settings);
  server.unix_socket = uri.unix_socket;
  server.key_namespace = uri.key_namespace;
  server.command_timeout = uri.command_timeout;
  const redis_lock::Client client{server};

  const std::string id = argc > 2 ? argv[2] : "1";
  deposit(client, pool, id, 10);

  const auto balance = pool.get_number(client.key("balance"));
  // The tests of the recipes read their results from SQLite. Your program needs no such report.
  Database db{"CREATE TABLE IF NOT EXISTS report(account INTEGER PRIMARY KEY, balance INTEGER)"};
  db.run("REPLACE INTO report(account, balance) VALUES (1, ?)", balance);
  std::cout << "after deposit " << id << ", the balance is " << balance << '\n';
} catch (const std::exception& error) {
  std::cerr << "pool: " << error.what() << '\n';
  return 1;
}
