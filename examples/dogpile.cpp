// Caches a price that is expensive to look up. If many callers want it at once (a dogpile), one of
// them looks it up, and the others wait for the result. After the price has been changed, no new
// request gets the old price.
//
// Prints:
//   100, after 1 look-up
//   100, after 1 look-up
//   101, after 2 look-ups

#include <chrono>
#include <cstdint>
#include <iostream>
#include <string>

#include <redis_lock/redis_lock.hpp>

#include "outside.hpp"
#include "redis_url.hpp"

namespace {

using namespace std::chrono_literals;

int look_ups = 0;

std::string price_in(Database& db) {
  ++look_ups;
  return std::to_string(db.row<1>("SELECT price FROM article")[0]);
}

class Prices {
 public:
  Prices(const redis_lock::Client& client, Database& db) : cache_{client, "shop:"}, db_{db} {
    options_.expire = 5s;        // how long a crashed holder delays the other callers
    terms_.refresh_after = 45s;  // at this age, one caller refreshes the price for the others
    terms_.when_away = redis_lock::CacheTerms::WhenAway::compute;  // if Redis is unreachable
  }

  std::string get() {
    const auto look_up = [&] { return price_in(db_); };
    return cache_.get_or_create("price", 60s, look_up, options_, terms_);
  }

  /// Sets the price to `to` if the current price is `from`. After an exception, call it again.
  void change(std::int64_t from, std::int64_t to) {
    const auto update = [&] { db_.run("UPDATE article SET price = ? WHERE price = ?", to, from); };
    cache_.invalidate("price", update, options_);
  }

 private:
  redis_lock::Cache cache_;  // stores the price under client.key("shop:price")
  Database& db_;
  redis_lock::Options options_;
  redis_lock::CacheTerms terms_;
};

}  // namespace

int main(int argc, char** argv) try {
  Database db{
      "CREATE TABLE IF NOT EXISTS article(id INTEGER PRIMARY KEY, price INTEGER);"
      "INSERT OR IGNORE INTO article VALUES (1, 100);"
      "CREATE TABLE IF NOT EXISTS quote(time TEXT, told INTEGER);"};
  Prices prices{redis_lock::Client{redis_url(argc, argv)}, db};
  const auto quote = [&] {
    auto price = prices.get();
    std::cout << price << ", after " << look_ups << (look_ups == 1 ? " look-up\n" : " look-ups\n");
    return price;
  };
  quote();
  db.run("INSERT INTO quote VALUES ('before', ?)", quote());
  prices.change(100, 101);
  db.run("INSERT INTO quote VALUES ('after', ?)", quote());
} catch (const std::exception& error) {
  std::cerr << "dogpile: " << error.what() << '\n';
  return 1;
}
