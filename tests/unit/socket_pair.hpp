#pragma once

#include <stdexcept>
#include <string_view>
#include <utility>

#include <redis_lock/detail/net/connection.hpp>
#include <redis_lock/detail/net/hiredis.hpp>

#include "support/socket.hpp"

namespace redis_lock_test {

/// Two sockets that are connected to each other: ours, and that of the peer.
class SocketPair {
 public:
  SocketPair() {
#ifdef _WIN32
    redis_lock::Endpoint endpoint;
    endpoint.port = 0;
    const auto listener = listen_at(endpoint);
    ours_ = connect_to(endpoint);
    peer_ = accept_at(listener);
#else
    int sockets[2];
    if (::socketpair(AF_UNIX, SOCK_STREAM, 0, sockets) != 0) detail::throw_errno("socketpair");
    ours_ = Socket{sockets[0]};
    peer_ = Socket{sockets[1]};
#endif
  }

  [[nodiscard]] system::Socket ours() const { return ours_.get(); }
  /// Somebody else closes ours from now on.
  [[nodiscard]] system::Socket give_ours_away() { return ours_.give_away(); }

  [[nodiscard]] system::Socket peer() const { return peer_.get(); }
  void peer_sends(std::string_view bytes) const {
    const auto sent = system::send(peer(), bytes.data(), bytes.size(), system::no_signal);
    if (sent != static_cast<long long>(bytes.size())) detail::throw_errno("send");
  }
  void peer_closes() { peer_ = {}; }

 private:
  Socket ours_, peer_;
};

/// A context of hiredis whose server is the other end of the pair, as connect() would leave it.
inline redis_lock::detail::Context over(SocketPair& pair) {
  redis_lock::detail::Context context{::redisConnectFd(pair.give_ours_away())};
  if (!system::uses_blocking_sockets) {
    system::set_blocking(context->fd, false);
    context->flags &= ~REDIS_BLOCK;
  }
  return context;
}

/// A Connection that does not own its context, and lets a test send and receive any bytes.
struct BareConnection : redis_lock::detail::Connection {
  explicit BareConnection(redisContext& context)
      : Connection(context, redis_lock::Endpoint{}.command_timeout,
                   redis_lock::detail::keep_alive_interval) {}

  using Connection::await_reply, Connection::read_more, Connection::send_by;
};

}  // namespace redis_lock_test
