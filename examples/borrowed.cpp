// Uses a lock over the program's own hiredis connection. The lock opens no connection and starts no
// thread, and the program may use the connection between the lock's calls. The lease is not
// renewed, so choose an `expire` that is longer than the work, or call extend().
//
// Prints:
//   held, lease of 10 s
//   counter: 1
//   released
//   keys removed: 1

#include <chrono>
#include <iostream>
#include <memory>
#include <mutex>
#include <stdexcept>
#include <string>

#include <hiredis/hiredis.h>
#include <redis_lock/redis_lock.hpp>

#include "redis_url.hpp"

namespace {

struct Free {
  void operator()(redisContext* context) const { redisFree(context); }
  void operator()(redisReply* reply) const { freeReplyObject(reply); }
};
using Context = std::unique_ptr<redisContext, Free>;
using Reply = std::unique_ptr<redisReply, Free>;

Context connect(const redis_lock::Endpoint& at) {
  Context context{at.unix_socket.empty() ? redisConnect(at.host.c_str(), at.port)
                                         : redisConnectUnix(at.unix_socket.c_str())};
  if (!context || context->err != 0) throw std::runtime_error{"cannot connect"};
  return context;
}

long long number(const Context& context, const char* command, const std::string& key) {
  const Reply reply{
      static_cast<redisReply*>(redisCommand(context.get(), "%s %s", command, key.c_str()))};
  if (!reply || reply->type != REDIS_REPLY_INTEGER) throw std::runtime_error{command};
  return reply->integer;
}

}  // namespace

int main(int argc, char** argv) try {
  using namespace std::chrono_literals;
  const auto endpoint = redis_lock::Endpoint::parse(redis_url(argc, argv));
  const auto context = connect(endpoint);
  const redis_lock::Client client{endpoint};  // only builds keys, and so never connects
  const auto counter = client.key("example:counter");

  auto options = redis_lock::Options::without_renewal();
  options.expire = 10s;
  options.key_prefix = client.key(options.key_prefix);
  options.signal_prefix = client.key(options.signal_prefix);
  options.fence_prefix = client.key(options.fence_prefix);
  redis_lock::Lock lock{context.get(), "example:borrowed", options};
  {
    std::lock_guard guard{lock};
    std::cout << "held, lease of 10 s\n";
    std::cout << "counter: " << number(context, "INCR", counter) << '\n';
  }
  if (!lock.locked()) std::cout << "released\n";
  std::cout << "keys removed: " << number(context, "DEL", counter) << '\n';
} catch (const std::exception& error) {
  std::cerr << "borrowed: " << error.what() << '\n';
  return 1;
}
