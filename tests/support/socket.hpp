#pragma once

#include <cerrno>
#include <cstdint>
#include <cstdlib>
#include <cstring>
#include <exception>
#include <filesystem>
#include <random>
#include <stdexcept>
#include <string>
#include <system_error>
#include <utility>

#include <unistd.h>

#include <redis_lock/detail/base/system_socket.hpp>
#include <redis_lock/endpoint.hpp>

namespace redis_lock_test {

/// The library's wrappers for socket calls, which also work on Windows.
namespace system = redis_lock::detail::system;

/// Owns a socket. The destructor shuts the socket down first, so that the peer sees the end even if
/// a forked child has a copy. A child only closes its copy.
class Socket {
 public:
  Socket() = default;
  explicit Socket(system::Socket socket) : socket_(socket) {}
  Socket(Socket&& other) noexcept
      : socket_(std::exchange(other.socket_, system::no_socket)), owner_(other.owner_) {}
  Socket& operator=(Socket&& other) noexcept {
    std::swap(socket_, other.socket_);
    std::swap(owner_, other.owner_);
    return *this;
  }
  Socket(const Socket&) = delete;
  Socket& operator=(const Socket&) = delete;
  ~Socket() { close(); }

  [[nodiscard]] system::Socket get() const { return socket_; }
  [[nodiscard]] bool is_open() const { return socket_ != system::no_socket; }

  /// Returns the socket, which the caller must close.
  [[nodiscard]] system::Socket give_away() { return std::exchange(socket_, system::no_socket); }

  void close() {
    if (!is_open()) return;
    if (owner_ == ::getpid()) system::shut_down(socket_);
    system::close_socket(give_away());
  }

 private:
  system::Socket socket_ = system::no_socket;
  pid_t owner_ = ::getpid();
};

/// Returns whether REDIS_LOCK_TEST_TLS is set. Each RedisServer and each Proxy then offers the
/// library only TLS, whatever transport the test has asked for.
inline bool is_tls_forced() { return std::getenv("REDIS_LOCK_TEST_TLS") != nullptr; }

/// The path or host:port of an endpoint, as errors name it.
inline std::string address_of(const redis_lock::Endpoint& endpoint) {
  if (!endpoint.unix_socket.empty()) return endpoint.unix_socket;
  return endpoint.host + ':' + std::to_string(endpoint.port);
}

/// Returns the URI of an endpoint, with a `user` such as "name:password", and `parameters` such as
/// "max_idle=0&…".
inline std::string uri_of(const redis_lock::Endpoint& endpoint, const std::string& user,
                          std::string parameters) {
  if (is_tls_forced() && endpoint.tls)
    parameters += (parameters.empty() ? "ca_file=" : "&ca_file=") + endpoint.tls->ca_file;
  const auto* const scheme = !endpoint.unix_socket.empty() ? "unix://"
                             : endpoint.tls                ? "rediss://"
                                                           : "redis://";
  return scheme + (user.empty() ? "" : user + '@') + address_of(endpoint) +
         (parameters.empty() ? "" : '?' + parameters);
}
inline std::string uri_of(const redis_lock::Endpoint& endpoint, const std::string& parameters) {
  const auto user = endpoint.username + ':' + endpoint.password;
  return uri_of(endpoint, endpoint.password.empty() ? "" : user, parameters);
}

namespace detail {

[[noreturn]] inline void throw_errno(const std::string& what) {
  throw std::runtime_error(what + ": " + system::message_of(errno));
}

union SocketAddress {
  sockaddr any;
  sockaddr_in tcp;
  sockaddr_un local;
};

/// Fills `address` from an endpoint with an IPv4 host or a Unix socket, and tells its length.
inline socklen_t fill(SocketAddress& address, const redis_lock::Endpoint& endpoint) {
  std::memset(&address, 0, sizeof address);
  if (!endpoint.unix_socket.empty()) {
    address.local.sun_family = AF_UNIX;
    endpoint.unix_socket.copy(address.local.sun_path, sizeof address.local.sun_path - 1);
    return sizeof address.local;
  }
  address.tcp.sin_family = AF_INET;
  address.tcp.sin_port = htons(endpoint.port);
  if (::inet_pton(AF_INET, endpoint.host.c_str(), &address.tcp.sin_addr) != 1)
    throw_errno("inet_pton");
  return sizeof address.tcp;
}

inline Socket open_socket(const redis_lock::Endpoint& endpoint) {
  system::initialize_sockets();
  Socket socket{system::open_socket(endpoint.unix_socket.empty() ? AF_INET : AF_UNIX)};
  if (!socket.is_open()) throw_errno("socket");
  return socket;
}

}  // namespace detail

/// A blocking connection to `endpoint`; not open when nobody listens there.
inline Socket connect_to(const redis_lock::Endpoint& endpoint) {
  detail::SocketAddress address;
  const auto length = detail::fill(address, endpoint);
  auto socket = detail::open_socket(endpoint);
  if (::connect(socket.get(), &address.any, length) != 0) return {};
  if (endpoint.unix_socket.empty()) system::disable_nagle(socket.get());
  return socket;
}

/// Takes the next connection; not open when there is none.
inline Socket accept_at(const Socket& listener) {
#ifdef SOCK_CLOEXEC
  Socket socket{::accept4(listener.get(), nullptr, nullptr, SOCK_CLOEXEC)};
#else
  Socket socket{::accept(listener.get(), nullptr, nullptr)};
#endif
  if (socket.is_open()) system::disable_nagle(socket.get());
  return socket;
}

/// Listens at `endpoint`. Port 0 is replaced by the port that the kernel has chosen.
inline Socket listen_at(redis_lock::Endpoint& endpoint, int backlog = 512) {
  detail::SocketAddress address;
  auto length = detail::fill(address, endpoint);
  auto socket = detail::open_socket(endpoint);
#ifndef _WIN32  // where it would let two listen at one port
  const int on = 1;
  ::setsockopt(socket.get(), SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
#endif
  if (::bind(socket.get(), &address.any, length) != 0) detail::throw_errno("bind");
  if (::listen(socket.get(), backlog) != 0) detail::throw_errno("listen");
  if (endpoint.unix_socket.empty()) {
    if (::getsockname(socket.get(), &address.any, &length) != 0) detail::throw_errno("getsockname");
    endpoint.port = ntohs(address.tcp.sin_port);
  }
  return socket;
}

/// Returns a loopback address that only this process uses. A late request to a stopped server must
/// not reach another test's server, which may have reused the port.
inline std::string own_address() {
  const auto id = static_cast<unsigned long>(redis_lock::detail::system::process_id());
  return "127." + std::to_string(1 + id / 62'500 % 250) + '.' + std::to_string(id / 250 % 250) +
         '.' + std::to_string(1 + id % 250);
}

/// A loopback port that nobody used a moment ago.
inline std::uint16_t free_port() {
  redis_lock::Endpoint endpoint;
  endpoint.port = 0;
  const auto socket = listen_at(endpoint);
  return endpoint.port;
}

/// Returns a free loopback port below the kernel's range for outgoing connections, so that it is
/// still free when its server restarts. The port of the cluster bus, 10000 higher, is free too.
inline std::uint16_t lasting_port() {
  std::random_device random;
  for (;;) {
    redis_lock::Endpoint service, bus;
    service.port = std::uniform_int_distribution<std::uint16_t>{10000, 22000}(random);
    bus.port = static_cast<std::uint16_t>(service.port + 10000);
    try {
      const auto first = listen_at(service), second = listen_at(bus);
      return service.port;
    } catch (const std::runtime_error&) {  // somebody has one of them
    }
  }
}

/// Calls `make`, and retries if that fails, because another process may have just taken its port.
template <class Make>
auto despite_taken_ports(Make&& make) {
  for (int attempt = 1;; ++attempt) {
    try {
      return make();
    } catch (const std::exception&) {
      if (attempt == 5) throw;
    }
  }
}

/// A new empty folder, with a path short enough for a Unix socket in it.
inline std::string make_temporary_folder() {
  const char* const parent = std::getenv("TMPDIR");
  const std::string beginning = parent != nullptr && std::strlen(parent) < 64 ? parent : "/tmp";
  for (std::random_device random;;) {
    const auto path = beginning + "/redis-lock-" + std::to_string(random());
    if (std::filesystem::create_directory(path)) return path;
  }
}

/// A new folder, which the destructor removes, except in a forked child.
class TemporaryFolder {
 public:
  TemporaryFolder() = default;
  TemporaryFolder(const TemporaryFolder&) = delete;
  TemporaryFolder& operator=(const TemporaryFolder&) = delete;
  ~TemporaryFolder() {
    if (owner_ != ::getpid()) return;
    std::error_code ignored;
    std::filesystem::remove_all(path_, ignored);
  }

  [[nodiscard]] const std::string& path() const { return path_; }

 private:
  std::string path_ = make_temporary_folder();
  pid_t owner_ = ::getpid();
};

/// Wakes a thread out of poll(): a socket that sends to itself.
class WakeUp {
 public:
  WakeUp() {
    redis_lock::Endpoint itself;
    itself.port = 0;
    detail::SocketAddress address;
    auto length = detail::fill(address, itself);
    system::initialize_sockets();
    socket_ = Socket{::socket(AF_INET, SOCK_DGRAM, 0)};
    if (!socket_.is_open() || ::bind(socket_.get(), &address.any, length) != 0 ||
        ::getsockname(socket_.get(), &address.any, &length) != 0 ||
        ::connect(socket_.get(), &address.any, length) != 0) {
      detail::throw_errno("a socket that sends to itself");
    }
    system::set_blocking(socket_.get(), false);
  }

  void ring() { static_cast<void>(system::send(socket_.get(), "!", 1, 0)); }
  void quiet() {
    char bytes[64];
    while (system::recv(socket_.get(), bytes, sizeof bytes, 0) > 0) {
    }
  }
  [[nodiscard]] system::Socket get() const { return socket_.get(); }

 private:
  Socket socket_;
};

}  // namespace redis_lock_test
