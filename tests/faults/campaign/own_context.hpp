#pragma once

#include <csignal>
#include <memory>
#include <optional>
#include <stdexcept>
#include <string>
#include <utility>

#include <hiredis/hiredis.h>

#include <redis_lock/endpoint.hpp>

namespace redis_lock_test::campaign {

/// The hiredis connection that a worker lends to its locks. Like an application, the worker also
/// sends its own commands over it, and recovers from a failure with redisReconnect().
class OwnContext {
 public:
  /// If `has_timeout` is true, the context gets the command_timeout of `endpoint`.
  OwnContext(redis_lock::Endpoint endpoint, bool has_timeout)
      : endpoint_(std::move(endpoint)),
        has_timeout_(has_timeout),
        context_(endpoint_.unix_socket.empty()
                     ? redisConnect(endpoint_.host.c_str(), endpoint_.port)
                     : redisConnectUnix(endpoint_.unix_socket.c_str()),
                 redisFree) {
    if (!context_) throw std::bad_alloc{};
    is_set_up_ = context_->err == 0 && set_up();
  }

  [[nodiscard]] redisContext* get() const { return context_.get(); }

  /// Reconnects if the context has failed, and returns whether the context works. Throws
  /// std::runtime_error if a lock has left a reply on the connection.
  [[nodiscard]] bool recover() {
    if (context_->err != 0 || !is_set_up_)
      is_set_up_ = redisReconnect(get()) == REDIS_OK && set_up();
    if (!is_set_up_) return false;
    const auto text = "own-" + std::to_string(++echoes_);
    const auto reply = command("ECHO %s", text);
    if (reply && *reply != text)
      throw std::runtime_error("the owner has read a reply that was meant for a lock: " + *reply);
    return reply.has_value();
  }

 private:
  /// Applies the settings that a new connection lacks, and returns whether that has succeeded.
  [[nodiscard]] bool set_up() {
    const auto time = endpoint_.command_timeout.count();
    timeval timeout{};
    timeout.tv_sec = static_cast<time_t>(time / 1000);
    timeout.tv_usec = static_cast<suseconds_t>(time % 1000 * 1000);
    if (has_timeout_ && redisSetTimeout(get(), timeout) != REDIS_OK) return false;
    return (endpoint_.password.empty() || command("AUTH %s", endpoint_.password)) &&
           command("SELECT %s", std::to_string(endpoint_.database)) &&
           command("CLIENT SETNAME %s", endpoint_.client_name);
  }

  /// Returns the text of the reply, or nothing after a failure or an error reply.
  [[nodiscard]] std::optional<std::string> command(const char* format,
                                                   const std::string& argument) {
    // SIGPIPE is ignored only here, because the library must protect its own writes.
    const auto handler = std::signal(SIGPIPE, SIG_IGN);
    const std::unique_ptr<redisReply, decltype(&freeReplyObject)> reply{
        static_cast<redisReply*>(redisCommand(get(), format, argument.c_str())), freeReplyObject};
    std::signal(SIGPIPE, handler);
    if (!reply || reply->type == REDIS_REPLY_ERROR) return std::nullopt;
    return reply->str ? reply->str : "";
  }

  const redis_lock::Endpoint endpoint_;
  const bool has_timeout_;
  const std::unique_ptr<redisContext, decltype(&redisFree)> context_;
  bool is_set_up_ = false;
  unsigned echoes_ = 0;
};

}  // namespace redis_lock_test::campaign
