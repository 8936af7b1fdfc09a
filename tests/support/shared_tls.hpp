#pragma once

// What the fixtures share if the environment variable REDIS_LOCK_TEST_TLS is set.

#include <atomic>
#include <cstdint>
#include <string>

#include <redis_lock/endpoint.hpp>

#include "certificates.hpp"
#include "socket.hpp"

namespace redis_lock_test {

/// The address and the certificate of all servers and proxies of this process: see is_tls_forced().
class SharedTls {
 public:
  /// Returns the only instance. The first call issues the certificate.
  [[nodiscard]] static SharedTls& get() {
    static SharedTls instance;
    return instance;
  }

  [[nodiscard]] const ServerTls& files() const { return files_; }

  /// Makes `endpoint` name the shared address, and trust the shared certificate.
  void apply_to(redis_lock::Endpoint& endpoint) const {
    endpoint.host = host_;
    endpoint.tls.emplace().ca_file = files_.ca_file;
  }

  /// Returns a port that no other server of this process has had. The kernel chooses only higher
  /// ports, so the port is still free when its server restarts.
  [[nodiscard]] std::uint16_t next_port() { return next_port_++; }

  /// Returns the path of the Unix socket of the server at `port`.
  [[nodiscard]] std::string socket_of(std::uint16_t port) const {
    return authority_.folder() + '/' + std::to_string(port);
  }

 private:
  SharedTls() = default;

  const std::string host_ = own_address();
  Authority authority_{"the authority of the tests"};
  const ServerTls files_{authority_.ca_file(), authority_.issue("IP:" + host_)};
  std::atomic<std::uint16_t> next_port_{23000};
};

/// Returns the endpoint at which the test's own client or a Proxy reaches `server`. Neither has
/// TLS, so they use the Unix socket of a server that REDIS_LOCK_TEST_TLS has switched to TLS.
[[nodiscard]] inline redis_lock::Endpoint for_plain_client(redis_lock::Endpoint server) {
  if (is_tls_forced() && server.tls) {
    server.tls.reset();
    server.unix_socket = SharedTls::get().socket_of(server.port);
  }
  return server;
}

}  // namespace redis_lock_test
