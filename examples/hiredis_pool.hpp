#pragma once

// The connection pool of pool.cpp. It stands for code that a program already has, and does not
// use redis_lock.

#include <cstdint>
#include <memory>
#include <mutex>
#include <stdexcept>
#include <string>
#include <utility>
#include <vector>

#include <hiredis/hiredis.h>

#include "outside.hpp"

struct PoolSettings {
  std::string host;
  std::uint16_t port = 6379;
  std::string password;
  int database = 0;
  std::string unix_socket;  // replaces the host and the port, unless it is empty
};

/// A pool of blocking hiredis connections, which threads may share.
class Pool {
 public:
  explicit Pool(PoolSettings settings) : settings_{std::move(settings)} {}

  /// Returns the number that is stored under `key`, or 0 if the key does not exist.
  std::int64_t get_number(const std::string& key) {
    const auto reply = command("GET %s", key.c_str());
    return reply->type == REDIS_REPLY_NIL ? 0 : std::stoll(reply->str);
  }

  using Reply = std::unique_ptr<redisReply, decltype(&freeReplyObject)>;

  /// Runs a command on an idle or new connection. If it fails, closes the connection and throws.
  template <class... Arguments>
  Reply command(const char* format, Arguments... arguments) {
    step();
    auto context = take();
    auto reply = run(*context, format, arguments...);
    const std::lock_guard guard{mutex_};
    idle_.push_back(std::move(context));
    return reply;
  }

 private:
  using Context = std::unique_ptr<redisContext, decltype(&redisFree)>;

  template <class... Arguments>
  static Reply run(redisContext& context, const char* format, Arguments... arguments) {
    Reply reply{static_cast<redisReply*>(redisCommand(&context, format, arguments...)),
                freeReplyObject};
    if (!reply) throw std::runtime_error{context.errstr};
    if (reply->type == REDIS_REPLY_ERROR) throw std::runtime_error{reply->str};
    return reply;
  }

  Context take() {
    if (const std::lock_guard guard{mutex_}; !idle_.empty()) {
      auto context = std::move(idle_.back());
      idle_.pop_back();
      return context;
    }
    return connect();
  }

  Context connect() const {
    const auto& [host, port, password, database, unix_socket] = settings_;
    Context context{unix_socket.empty() ? redisConnect(host.c_str(), port)
                                        : redisConnectUnix(unix_socket.c_str()),
                    redisFree};
    if (!context || context->err)
      throw std::runtime_error{context ? context->errstr : "out of memory"};
    if (!password.empty()) run(*context, "AUTH %s", password.c_str());
    if (database != 0) run(*context, "SELECT %d", database);
    return context;
  }

  const PoolSettings settings_;
  std::mutex mutex_;  // guards idle_
  std::vector<Context> idle_;
};
