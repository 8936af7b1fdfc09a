// Several services sell from a stock that is stored in Redis. Each order is served only once, even
// if a reply from Redis is lost, or if a service crashes and another one takes over its orders.
//
// Prints:
//   order 1: sold
//   order 2: sold out
//   order 3: sold

#include <chrono>
#include <iostream>
#include <mutex>
#include <stdexcept>
#include <string>

#include <redis_lock/redis_lock.hpp>

#include "outside.hpp"
#include "redis_url.hpp"

namespace {

using namespace std::chrono_literals;

/// Takes `pieces` from the stock, once for each order. Returns false if the stock is too small.
/// If this function throws, call it again for the same order.
bool sell(const redis_lock::Client& client, redis_lock::Lock& stock, const std::string& order,
          int pieces) {
  if (pieces <= 0) throw std::invalid_argument("order " + order + " needs a positive quantity");
  constexpr auto take = R"(
    local left = redis.call('GET', KEYS[1])
    if not left then return redis.error_reply('ERR no such key: ' .. KEYS[1]) end
    if tonumber(left) < tonumber(ARGV[1]) then return 0 end
    redis.call('DECRBY', KEYS[1], ARGV[1])
    return 1)";
  const std::lock_guard guard{stock};
  const auto sold = stock.guarded_once(client.key("order:{screws}:" + order), 7 * 24h, take,
                                       {client.key("stock:{screws}")}, {std::to_string(pieces)});
  return sold.integer == 1;
}

}  // namespace

int main(int argc, char** argv) try {
  Database db{
      "CREATE TABLE IF NOT EXISTS sale(id INTEGER PRIMARY KEY, pieces INTEGER, sold INTEGER);"
      "INSERT OR IGNORE INTO sale(id, pieces) VALUES (1, 60), (2, 50), (3, 40);"};
  const redis_lock::Client client{redis_url(argc, argv)};
  redis_lock::Lock stock{client, "screws"};
  {
    const std::lock_guard guard{stock};
    stock.guarded_eval("redis.call('SET', KEYS[1], 100, 'NX')", {client.key("stock:{screws}")});
  }
  for (;;) {
    const auto [exists, order, pieces] =
        db.row<3>("SELECT 1, id, pieces FROM sale WHERE sold IS NULL ORDER BY id LIMIT 1");
    if (!exists) break;
    const bool sold = sell(client, stock, std::to_string(order), static_cast<int>(pieces));
    db.run("UPDATE sale SET sold = ? WHERE id = ?", sold ? 1 : 0, order);
    std::cout << "order " << order << (sold ? ": sold\n" : ": sold out\n");
  }
} catch (const std::exception& error) {
  std::cerr << "stock: " << error.what() << '\n';
  return 1;
}
