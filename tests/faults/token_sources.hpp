#pragma once

#include <array>
#include <atomic>
#include <cstdint>
#include <map>
#include <mutex>
#include <ostream>
#include <stop_token>
#include <string>
#include <utility>

#include "faults.hpp"

/// The parts of the library that issue fencing tokens, behind one function.
namespace redis_lock_test {

enum class TokenSource : std::uint8_t { lock, borrowed, writer, call_once, leader };

inline void PrintTo(TokenSource source, std::ostream* stream) {
  constexpr std::array names{"lock", "borrowed", "writer", "call_once", "leader"};
  *stream << names.at(std::to_underlying(source));
}

/// The sources that also work with Sentinel and on a cluster.
inline constexpr std::array token_sources_with_a_client{
    TokenSource::lock, TokenSource::writer, TokenSource::call_once, TokenSource::leader};

/// Acquires and releases `lock`, and returns the token of that acquisition.
template <class AnyLock>
std::uint64_t token_of_one_hold(AnyLock lock) {
  const std::lock_guard guard{lock};
  return lock.fencing_token();
}

/// Runs one job whose marker expires immediately, and returns the job's token.
inline std::uint64_t token_of_one_job(const Client& client, const std::string& name) {
  std::uint64_t token = 0;
  const auto job = [&](const Lock& lock) { token = lock.fencing_token(); };
  EXPECT_TRUE(eventually([&] { return redis_lock::call_once(client, name, 1ms, job, fenced()); }));
  return token;
}

/// Lets a Leader lead for one term, and returns the number of that term.
inline std::uint64_t token_of_one_term(const Client& client, const std::string& name) {
  std::atomic<std::uint64_t> token{0};
  const auto lead = [&](const std::stop_token& end, std::uint64_t term) {
    token = term;
    EXPECT_TRUE(eventually([&] { return end.stop_requested(); }));
  };
  const redis_lock::Leader leader{client, name, lead};
  EXPECT_TRUE(eventually([&] { return token != 0; }));
  return token;
}

/// Acquires and releases the lock `name` once, and returns the token. Each call opens new
/// connections, like a new process, so only the server can know the earlier tokens.
inline std::uint64_t take_token(TokenSource source, const std::string& uri,
                                const std::string& name) {
  switch (source) {
    case TokenSource::lock: return token_of_one_hold(Lock{uri, name, fenced()});
    case TokenSource::borrowed: {
      const auto context = connect_to_lend(redis_lock::Endpoint::parse(uri));
      return token_of_one_hold(Lock{context.get(), name, fenced()});
    }
    case TokenSource::writer: return token_of_one_hold(SharedLock{uri, name, fenced()});
    case TokenSource::call_once: return token_of_one_job(uri, name);
    case TokenSource::leader: return token_of_one_term(uri, name);
  }
  std::unreachable();
}

/// Holds the latest token of each source that has a Client, for one name.
class LatestTokens {
 public:
  /// Takes the first token of each source.
  LatestTokens(std::string uri, std::string name) : uri_(std::move(uri)), name_(std::move(name)) {
    expect_greater_ones();
  }

  /// Takes the next token of each source, and expects that it is greater than the last.
  void expect_greater_ones() {
    for (const auto source : token_sources_with_a_client) {
      // A Leader and a Lock with the same name would share their counter.
      const auto token = take_token(source, uri_, name_ + ::testing::PrintToString(source));
      EXPECT_GT(token, std::exchange(latest_[source], token)) << ::testing::PrintToString(source);
    }
  }

 private:
  std::string uri_, name_;
  std::map<TokenSource, std::uint64_t> latest_;
};

}  // namespace redis_lock_test
