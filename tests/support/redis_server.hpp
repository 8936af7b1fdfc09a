#pragma once

#include <cstdint>
#include <cstdlib>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include <redis_lock/endpoint.hpp>

#include "least_rights.hpp"
#include "redis.hpp"
#include "server_process.hpp"
#include "shared_tls.hpp"
#include "socket.hpp"

namespace redis_lock_test {

enum class Transport {
  unix_socket,
  tcp,
  tls,
  own_address  // TCP, at own_address()
};

/// The transport of tests to which it does not matter. Wine has no Unix sockets.
#ifdef _WIN32
inline constexpr auto any_transport = Transport::own_address;
#else
inline constexpr auto any_transport = Transport::unix_socket;
#endif

/// A private redis-server in a temporary folder, which by default saves no data. It runs from the
/// constructor until the destructor. Start it in the main thread, or in one that lives as long: see
/// ServerProcess. While paused, it accepts connections, but does not reply.
///
/// The environment variable REDIS_LOCK_TEST_SERVER names another program than redis-server. With
/// REDIS_LOCK_TEST_ACL, endpoint() and uri() name a user of the least rights, except for
/// Transport::tls: see least_rights.hpp. With REDIS_LOCK_TEST_TLS, they name a port with TLS: see
/// is_tls_forced().
class RedisServer : public ServerProcess {
 public:
  /// `arguments` are passed to the server, for example {"--requirepass", "secret"}. With TLS, they
  /// must name the certificate. `password` is used to check that the server is up. If `port` is not
  /// 0, the server also listens there.
  explicit RedisServer(Transport transport = any_transport, std::vector<std::string> arguments = {},
                       std::string password = {}, std::uint16_t port = 0)
      : arguments_(std::move(arguments)), port_(port) {
    endpoint_.password = std::move(password);
    if (as_least_user() && endpoint_.password.empty() && transport != Transport::tls) {
      const auto words = words_of_least_user();
      arguments_.insert(arguments_.end(), words.begin(), words.end());
      endpoint_.username = least_user;
      endpoint_.password = least_password;
    }
    if (is_tls_forced()) {
      start_with_shared_tls();
      return;
    }
    if (transport == Transport::unix_socket) endpoint_.unix_socket = folder_.path() + "/socket";
    if (transport == Transport::tls) endpoint_.tls.emplace();
    if (transport == Transport::own_address && port == 0) endpoint_.host = own_address();
    if (transport == Transport::unix_socket) {
      start();
      return;
    }
    despite_taken_ports([&] {
      endpoint_.port = port != 0 ? port : free_port();
      start();
    });
  }

  ~RedisServer() { kill(); }  // before its folder goes

  [[nodiscard]] const redis_lock::Endpoint& endpoint() const { return endpoint_; }

  /// Returns the Unix socket of a TLS server, for the test's own client, which has no TLS.
  [[nodiscard]] redis_lock::Endpoint without_tls() const {
    auto endpoint = for_plain_client(endpoint_);
    if (std::exchange(endpoint.tls, std::nullopt))
      endpoint.unix_socket = folder_.path() + "/socket";
    return endpoint;
  }

  /// Its path or host:port, as errors name it.
  [[nodiscard]] std::string address() const { return address_of(endpoint_); }

  [[nodiscard]] std::string uri(const std::string& parameters = {}) const {
    return uri_of(endpoint_, parameters);
  }
  /// The URI for a user, such as "name:password".
  [[nodiscard]] std::string uri_as(const std::string& user,
                                   const std::string& parameters = {}) const {
    return uri_of(endpoint_, user, parameters);
  }

  /// Restarts the server at the same address. Without persistence, it loses its data.
  void restart() {
    kill();
    start();
  }

 private:
  void start_with_shared_tls() {
    auto& shared = SharedTls::get();
    const auto words = shared.files().arguments();
    arguments_.insert(arguments_.end(), words.begin(), words.end());
    shared.apply_to(endpoint_);
    despite_taken_ports([&] {
      endpoint_.port = shared.next_port();
      start();
    });
  }

  void start() {
    const auto log = folder_.path() + "/log";
    const auto own = without_tls();
    const auto tcp_port = std::to_string(own.unix_socket.empty() ? endpoint_.port : port_);
    std::vector<std::string> words{"--save",    "",       "--appendonly", "no",
                                   "--port",    tcp_port, "--dir",        folder_.path(),
                                   "--logfile", log,      "--daemonize",  "no"};
    if (endpoint_.tls) {
      words.insert(words.end(), {"--tls-port", std::to_string(endpoint_.port)});
    }
    if (tcp_port != "0" || endpoint_.tls) words.insert(words.end(), {"--bind", endpoint_.host});
    if (!own.unix_socket.empty()) words.insert(words.end(), {"--unixsocket", own.unix_socket});
    words.insert(words.end(), arguments_.begin(), arguments_.end());
    ServerProcess::start(words, log, [&own] { return Redis{own}.string("PING") == "PONG"; });
  }

  std::vector<std::string> arguments_;
  std::uint16_t port_;
  TemporaryFolder folder_;
  redis_lock::Endpoint endpoint_;
};

/// Returns the URI of the server that tests share: REDIS_LOCK_TEST_URL, or a private server that
/// lives as long as the process. It may reply late on a busy machine. Make the first call in the
/// main thread: see RedisServer. REDIS_LOCK_TEST_TLS overrides REDIS_LOCK_TEST_URL.
inline std::string test_uri() {
  const char* const url = std::getenv("REDIS_LOCK_TEST_URL");
  if (url != nullptr && !is_tls_forced()) return url;
  static const RedisServer server;
  return server.uri("command_timeout=5s");
}

}  // namespace redis_lock_test
