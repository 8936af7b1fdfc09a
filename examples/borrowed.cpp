// Locks over the program's own hiredis connection. The lock opens no connection and starts no
// thread, and the program may use the connection between the lock's calls. The lock neither renews
// its lease nor reconnects, so the loop in borrowed_retry.hpp does both.
//
// Prints:
//   held for step 1
//   held for step 2
//   released

#include <chrono>
#include <csignal>
#include <iostream>
#include <memory>
#include <stdexcept>

#include <hiredis/hiredis.h>
#include <redis_lock/lock.hpp>

#include "borrowed_retry.hpp"
#include "redis_url.hpp"

int main(int argc, char** argv) try {
#ifdef SIGPIPE
  std::signal(SIGPIPE, SIG_IGN);  // hiredis raises it if the connection is broken
#endif
  const auto server = redis_lock::Endpoint::parse(redis_url(argc, argv));
  if (server.tls || server.sentinel || !server.cluster.empty())
    throw std::runtime_error{"this example needs a single server without TLS"};

  const std::unique_ptr<redisContext, decltype(&redisFree)> context{
      server.unix_socket.empty() ? redisConnectWithTimeout(server.host.c_str(), server.port, {5, 0})
                                 : redisConnectUnix(server.unix_socket.c_str()),
      redisFree};
  if (!context) throw std::runtime_error{"out of memory"};
  set_up(context.get(), server);

  auto options = redis_lock::Options::fixed_lease(std::chrono::seconds{10});  // outlasts one step
  if (!server.key_namespace.empty()) {  // only a Client applies the URI's namespace by itself
    for (auto* prefix : {&options.key_prefix, &options.signal_prefix, &options.fence_prefix})
      prefix->insert(0, server.key_namespace + ':');
  }

  int steps_done = 0;  // a real job reads its progress from its data
  run_job(context.get(), server, "example:borrowed", options, [&] {
    if (steps_done == 2) return false;
    std::cout << "held for step " << ++steps_done << '\n';
    return true;
  });
  std::cout << "released\n";
} catch (const std::exception& error) {
  std::cerr << "borrowed: " << error.what() << '\n';
  return 1;
}
