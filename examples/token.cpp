// Shares one access token among all hosts of a service. The provider chooses the token's lifetime,
// and revokes a token when it issues the next one. A database imitates the provider.
// The optional second argument is the lifetime of its tokens in seconds, by default 3600.
//
// Prints:
//   accepted, after 1 token request
//   accepted, after 1 token request

#include <chrono>
#include <iostream>
#include <mutex>
#include <string>

#include <redis_lock/redis_lock.hpp>

#include "outside.hpp"
#include "redis_url.hpp"

namespace {

struct Grant {
  std::string token;
  std::chrono::seconds expires_in;
};

struct Provider {
  Grant request_token() {
    ++token_requests;
    const auto [token] =
        db.row<1>("UPDATE provider SET token = token + 1 WHERE id = 1 RETURNING token");
    return {std::to_string(token), lifetime};
  }
  /// Returns false if the token is not valid, like the HTTP status 401.
  bool call(const std::string& token) {
    return token == std::to_string(db.row<1>("SELECT token FROM provider WHERE id = 1")[0]);
  }

  Database& db;
  std::chrono::seconds lifetime;
  int token_requests = 0;
};

std::string get_token(redis_lock::Cache& cache, Provider& provider) {
  using std::chrono::milliseconds;
  const auto request = [&] {
    const auto grant = provider.request_token();
    const auto margin = milliseconds{grant.expires_in} / 10;
    cache.set("margin", std::to_string(margin.count()), grant.expires_in);  // for all hosts
    return redis_lock::CacheEntry{grant.token, grant.expires_in - margin};  // leaves time to use it
  };
  redis_lock::CacheTerms terms;
  terms.refresh_before = milliseconds{std::stoll(cache.get("margin").value_or("0"))};
  return cache.get_or_create("token", request, {}, terms);
}

/// Removes a rejected token from the cache, unless another caller has already replaced it.
void discard_token(redis_lock::Cache& cache, const std::string& rejected) {
  auto lock = cache.lock("token");
  const std::lock_guard guard{lock};
  if (cache.get("token") == rejected) cache.erase(lock);
}

/// Returns false if the provider keeps rejecting its own tokens.
bool call_provider(redis_lock::Cache& cache, Provider& provider) {
  for (int attempt = 0; attempt < 5; ++attempt) {
    const auto token = get_token(cache, provider);
    if (provider.call(token)) return true;
    discard_token(cache, token);
  }
  return false;
}

}  // namespace

int main(int argc, char** argv) try {
  Database db{
      "CREATE TABLE IF NOT EXISTS provider(id INTEGER PRIMARY KEY, token INTEGER);"
      "INSERT OR IGNORE INTO provider(id, token) VALUES (1, 0);"
      "CREATE TABLE IF NOT EXISTS outcome(accepted INTEGER);"};
  Provider provider{db, std::chrono::seconds{argc > 2 ? std::stoi(argv[2]) : 3600}};
  redis_lock::Cache cache{redis_lock::Client{redis_url(argc, argv)}, "provider:"};
  for (int call = 0; call < 2; ++call) {
    const bool is_accepted = call_provider(cache, provider);
    db.run("INSERT INTO outcome(accepted) VALUES (?)", is_accepted);
    std::cout << (is_accepted ? "accepted" : "rejected") << ", after " << provider.token_requests
              << (provider.token_requests == 1 ? " token request\n" : " token requests\n");
  }
} catch (const std::exception& error) {
  std::cerr << "token: " << error.what() << '\n';
  return 1;
}
