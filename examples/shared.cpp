// A catalogue of two parts in Redis, which many processes read and one rebuilds. No reader uses the
// articles of one version with the prices of another, even if it was paused while it read them.
//
// Prints:
//   articles of version 0, prices of version 0
//   version 1 is built

#include <chrono>
#include <iostream>
#include <mutex>
#include <shared_mutex>
#include <string>
#include <utility>

#include <redis_lock/redis_lock.hpp>

#include "outside.hpp"
#include "redis_url.hpp"

namespace {

using namespace std::chrono_literals;

/// Returns the articles and the prices, both from the same version of the catalogue.
std::pair<std::string, std::string> read(redis_lock::SharedLock& catalogue,
                                         redis_lock::Cache& data) {
  for (;;) {
    const std::shared_lock reading{catalogue};  // others read at the same time
    auto articles = data.get("articles").value_or("0");
    auto prices = data.get("prices").value_or("0");
    try {
      catalogue.throw_if_lost();  // after the last read, and before you use the data
      return {articles, prices};
    } catch (const redis_lock::Error&) {  // a writer may have run between the reads, so read again
    }
  }
}

/// Stores both parts in one script, so that a crash cannot leave one old part and one new part.
void build(const redis_lock::Client& client, redis_lock::SharedLock& catalogue,
           redis_lock::Cache& data) {
  const std::unique_lock writing{catalogue};  // excludes all readers and other writers
  const int version = std::stoi(data.get("articles").value_or("0")) + 1;
  catalogue.guarded_eval("redis.call('MSET', KEYS[1], ARGV[1], KEYS[2], ARGV[1])",
                         {client.key("catalogue:articles"), client.key("catalogue:prices")},
                         {std::to_string(version)});
  std::cout << "version " << version << " is built\n";
}

}  // namespace

int main(int argc, char** argv) try {
  Database shown{"CREATE TABLE IF NOT EXISTS shown(articles INTEGER, prices INTEGER);"};
  const redis_lock::Client client{redis_url(argc, argv)};

  redis_lock::Options options;
  options.expire = 500ms;  // how long a crashed reader or writer delays the others
  redis_lock::SharedLock catalogue{client, "catalogue", options};
  // data.get("prices") reads the key client.key("catalogue:prices").
  redis_lock::Cache data{client, "catalogue:"};
  const auto [articles, prices] = read(catalogue, data);
  shown.run("INSERT INTO shown(articles, prices) VALUES (?, ?)", articles, prices);
  std::cout << "articles of version " << articles << ", prices of version " << prices << '\n';
  build(client, catalogue, data);
} catch (const std::exception& error) {
  std::cerr << "shared: " << error.what() << '\n';
  return 1;
}
