// Locks over the program's own hiredis connection. The lock opens no connection and starts no
// thread, and the program may use the connection between the lock's calls. The lease is not
// renewed, so choose a lease that is longer than the work, or call extend().
//
// Prints:
//   held, lease of 10 s
//   released

#include <chrono>
#include <iostream>
#include <memory>
#include <mutex>
#include <stdexcept>

#include <hiredis/hiredis.h>
#include <redis_lock/lock.hpp>

#include "redis_url.hpp"

// Runs a command, and throws if it fails.
template <class... Arguments>
static void run(redisContext* context, const char* format, Arguments... arguments) {
  const std::unique_ptr<redisReply, decltype(&freeReplyObject)> reply{
      static_cast<redisReply*>(redisCommand(context, format, arguments...)), freeReplyObject};
  if (!reply) throw std::runtime_error{context->errstr};
  if (reply->type == REDIS_REPLY_ERROR) throw std::runtime_error{reply->str};
}

int main(int argc, char** argv) try {
  const auto server = redis_lock::Endpoint::parse(redis_url(argc, argv));
  if (server.tls || server.sentinel || !server.cluster.empty())
    throw std::runtime_error{"this example needs a single server without TLS"};

  auto* const context = server.unix_socket.empty() ? redisConnect(server.host.c_str(), server.port)
                                                   : redisConnectUnix(server.unix_socket.c_str());
  const std::unique_ptr<redisContext, decltype(&redisFree)> owner{context, redisFree};
  if (!context || context->err)
    throw std::runtime_error{context ? context->errstr : "out of memory"};
  if (!server.username.empty()) {
    run(context, "AUTH %s %s", server.username.c_str(), server.password.c_str());
  } else if (!server.password.empty()) {
    run(context, "AUTH %s", server.password.c_str());
  }
  if (server.database != 0) run(context, "SELECT %d", server.database);

  auto options = redis_lock::Options::fixed_lease(std::chrono::seconds{10});
  // Without on_error, a guard hides a failed release, and work that has outlasted the lease.
  options.on_error = [](const redis_lock::Error& error) { std::cerr << error.what() << '\n'; };
  if (!server.key_namespace.empty()) {  // only a Client applies the URI's namespace by itself
    for (auto* prefix : {&options.key_prefix, &options.signal_prefix, &options.fence_prefix})
      prefix->insert(0, server.key_namespace + ':');
  }

  redis_lock::Lock lock{context, "example:borrowed", options};
  {
    std::lock_guard guard{lock};
    std::cout << "held, lease of 10 s\n";
  }
  if (!lock.locked()) std::cout << "released\n";
} catch (const std::exception& error) {
  std::cerr << "borrowed: " << error.what() << '\n';
  return 1;
}
