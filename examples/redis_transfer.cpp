// Transfers money between two accounts that are stored in Redis. The transfer is booked once and
// completely, even if a reply is lost, or if a host crashes or loses one of its two locks. The
// optional second argument is the number of the transfer, and defaults to 1.
//
// Prints:
//   transfer 1: booked
//   account 1 has 70
//   account 2 has 130
//   account 3 has 100

#include <chrono>
#include <iostream>
#include <mutex>
#include <stdexcept>
#include <string>
#include <vector>

#include <redis_lock/redis_lock.hpp>

#include "outside.hpp"
#include "redis_url.hpp"

namespace {

using namespace std::chrono_literals;

/// Moves `amount` between two accounts, once for each `id`. Returns false if the source has too
/// little. If this function throws, call it again with the same `id`.
bool transfer(const redis_lock::Client& client, const std::string& id, const std::string& from,
              const std::string& to, long long amount) {
  if (from == to) throw std::invalid_argument("transfer " + id + " needs two accounts");
  if (amount <= 0) throw std::invalid_argument("transfer " + id + " needs a positive amount");
  const std::vector<std::string> keys{client.key("balance:{bank}:" + from),
                                      client.key("balance:{bank}:" + to)};
  redis_lock::MultiLock accounts{client, {"{bank}:" + from, "{bank}:" + to}};
  const std::lock_guard guard{accounts};
  const auto old = accounts.guarded_eval("return redis.call('MGET', KEYS[1], KEYS[2])", keys);
  for (const auto i : {0U, 1U})
    if (old.elements.at(i).is_nil()) throw std::runtime_error("no such key: " + keys[i]);
  const auto source = std::stoll(old.elements.at(0).text) - amount;
  const auto target = std::stoll(old.elements.at(1).text) + amount;
  constexpr auto store = R"(
    if tonumber(ARGV[1]) < 0 then return 0 end
    redis.call('MSET', KEYS[1], ARGV[1], KEYS[2], ARGV[2])
    return 1)";
  const auto booked = accounts.guarded_once(client.key("transfer:{bank}:" + id), 7 * 24h, store,
                                            keys, {std::to_string(source), std::to_string(target)});
  return booked.integer == 1;
}

/// Returns the balances of the accounts 1 to 3. In the first call, opens each account with 100.
std::vector<redis_lock::Reply> balances(const redis_lock::Client& client) {
  constexpr auto open_and_read = R"(
    redis.call('MSETNX', KEYS[1], 100, KEYS[2], 100, KEYS[3], 100)
    return redis.call('MGET', KEYS[1], KEYS[2], KEYS[3]))";
  redis_lock::Lock bank{client, "{bank}"};
  const std::lock_guard guard{bank};
  const auto prefix = client.key("balance:{bank}:");
  return bank.guarded_eval(open_and_read, {prefix + '1', prefix + '2', prefix + '3'}).elements;
}

}  // namespace

int main(int argc, char** argv) try {
  Database db{
      "CREATE TABLE IF NOT EXISTS report(account INTEGER PRIMARY KEY, balance INTEGER);"
      "CREATE TABLE IF NOT EXISTS transfer(id INTEGER PRIMARY KEY, source INTEGER, target INTEGER,"
      " amount INTEGER);"
      "INSERT OR IGNORE INTO transfer(id, source, target, amount)"
      " VALUES (1, 1, 2, 30), (2, 3, 2, 20);"};
  const redis_lock::Client client{redis_url(argc, argv)};
  balances(client);
  const std::string id = argc > 2 ? argv[2] : "1";
  const auto [from, to, amount] =
      db.row<3>("SELECT source, target, amount FROM transfer WHERE id = ?", id);
  const bool booked = transfer(client, id, std::to_string(from), std::to_string(to), amount);
  std::cout << "transfer " << id << (booked ? ": booked\n" : ": declined\n");
  int account = 0;
  for (const auto& balance : balances(client)) {
    db.run("REPLACE INTO report(account, balance) VALUES (?, ?)", ++account, balance.text);
    std::cout << "account " << account << " has " << balance.text << '\n';
  }
} catch (const std::exception& error) {
  std::cerr << "redis_transfer: " << error.what() << '\n';
  return 1;
}
