#pragma once

#include <algorithm>
#include <chrono>
#include <cstddef>
#include <cstdlib>
#include <list>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include <redis_lock/endpoint.hpp>

#include "redis.hpp"
#include "service.hpp"

namespace redis_lock_test {

/// A relay that passes every reply on in several pieces, a millisecond apart, so that the client
/// needs several reads for it. Unlike Proxy, it does not parse the protocol, so it also carries
/// push messages.
class SplittingRelay : public Service {
 public:
  explicit SplittingRelay(redis_lock::Endpoint server, Transport transport = any_transport)
      : Service(transport), server_(std::move(server)) {
    endpoint_.username = server_.username;
    endpoint_.password = server_.password;
    endpoint_.database = server_.database;
    start([this] { run(); });
  }
  ~SplittingRelay() { stop(); }

 private:
  struct Link {
    Socket client, server;
  };

  void run() {
    while (!stopping()) {
      std::vector<pollfd> watched{{wake_up_.get(), POLLIN, 0}, {listener_.get(), POLLIN, 0}};
      for (const auto& link : links_) {
        watched.push_back({link.client.get(), POLLIN, 0});
        watched.push_back({link.server.get(), POLLIN, 0});
      }
      system::poll(watched.data(), watched.size(), -1);
      auto ready = watched.begin() + 2;
      for (auto link = links_.begin(); link != links_.end(); ready += 2) {
        const bool is_open =
            (ready[0].revents == 0 || forward(link->client, link->server, false)) &&
            (ready[1].revents == 0 || forward(link->server, link->client, true));
        link = is_open ? std::next(link) : links_.erase(link);
      }
      if (watched[1].revents == 0) continue;
      Link link{accept(), connect_to(server_)};
      if (link.client.is_open() && link.server.is_open()) links_.push_back(std::move(link));
    }
  }

  /// Forwards what has arrived. If `splits`, each piece is half of the rest, but at least four
  /// bytes, which is the header of a short array. Returns false if either side has closed.
  static bool forward(const Socket& from, const Socket& to, bool splits) {
    char buffer[16384];
    const auto count = system::recv(from.get(), buffer, sizeof buffer, 0);
    if (count <= 0) return false;
    for (std::string_view rest{buffer, static_cast<std::size_t>(count)}; !rest.empty();) {
      const auto piece = splits ? rest.substr(0, std::max<std::size_t>(rest.size() / 2, 4)) : rest;
      const auto sent = system::send(to.get(), piece.data(), piece.size(), system::no_signal);
      if (sent <= 0) return false;
      rest.remove_prefix(static_cast<std::size_t>(sent));
      if (splits && !rest.empty()) std::this_thread::sleep_for(std::chrono::milliseconds{1});
    }
    return true;
  }

  const redis_lock::Endpoint server_;
  std::list<Link> links_;
};

/// Returns a context for the library to borrow. If the environment variable
/// REDIS_LOCK_TEST_SPLIT_REPLIES is set, the context is connected through a SplittingRelay, which
/// runs until the process ends. Call it in the main thread.
inline Context connect_to_lend(const redis_lock::Endpoint& server) {
  if (!std::getenv("REDIS_LOCK_TEST_SPLIT_REPLIES")) return connect_hiredis(server);
  static std::list<SplittingRelay> relays;
  return connect_hiredis(relays.emplace_back(server).endpoint());
}

}  // namespace redis_lock_test
