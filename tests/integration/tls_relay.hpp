#pragma once

#include <poll.h>

#include <array>
#include <atomic>
#include <csignal>
#include <functional>
#include <list>
#include <memory>
#include <string_view>
#include <thread>
#include <utility>

#include <openssl/ssl.h>

#include "support/certificates.hpp"
#include "support/socket.hpp"

namespace redis_lock_test {

/// A TLS server in front of a plain Redis. A test decides when handshakes are answered, and how the
/// encrypted stream is cut up or ends. Each connection has its own thread.
class TlsRelay {
 public:
  /// The relay's end of one TLS connection.
  struct Stream {
    SSL* ssl;
    int socket;

    void write(std::string_view bytes) const {
      ::SSL_write(ssl, bytes.data(), static_cast<int>(bytes.size()));
    }
    void write_unencrypted(std::string_view bytes) const {
      (void)::send(socket, bytes.data(), bytes.size(), MSG_NOSIGNAL);
    }
  };
  /// Sends a part of a reply to the client. Returns false to close the connection.
  using Forward = std::function<bool(const Stream&, std::string_view reply)>;

  static bool unchanged(const Stream& stream, std::string_view reply) {
    stream.write(reply);
    return true;
  }

  /// `version` is the latest version of TLS that the relay accepts.
  TlsRelay(redis_lock::Endpoint redis, const Certificate& certificate, Forward forward = unchanged,
           int version = TLS1_3_VERSION)
      : redis_(std::move(redis)), forward_(std::move(forward)) {
    SSL_CTX_set_max_proto_version(settings_.get(), version);
    ::SSL_CTX_use_certificate_chain_file(settings_.get(), certificate.cert_file.c_str());
    ::SSL_CTX_use_PrivateKey_file(settings_.get(), certificate.key_file.c_str(), SSL_FILETYPE_PEM);
    ::SSL_CTX_clear_mode(settings_.get(), SSL_MODE_AUTO_RETRY);
    endpoint_.port = 0;
    listener_ = listen_at(endpoint_);
    acceptor_ = std::thread{[this] { accept_all(); }};
  }
  TlsRelay(const TlsRelay&) = delete;
  TlsRelay(TlsRelay&&) = delete;
  TlsRelay& operator=(const TlsRelay&) = delete;
  TlsRelay& operator=(TlsRelay&&) = delete;
  ~TlsRelay() {
    answer_handshakes();
    system::shut_down(listener_.get());
    acceptor_.join();
  }

  [[nodiscard]] std::uint16_t port() const { return endpoint_.port; }
  /// Returns how many TCP connections the relay has accepted.
  [[nodiscard]] int connections() const { return connections_; }
  /// Returns how many handshakes clients have started.
  [[nodiscard]] int handshakes() const { return handshakes_; }

  /// Leaves the handshakes that start from now on unanswered, until they are answered by number or
  /// all together. They are numbered from 0, in the order in which they start.
  void hold_handshakes() {
    answered_from_ = never;
    answered_below_ = handshakes_.load();
  }
  void answer_next_handshake() { ++answered_below_; }
  /// Answers the handshakes that start from now on, and continues to hold the earlier ones.
  void answer_later_handshakes() { answered_from_ = handshakes_.load(); }
  void answer_handshakes() { answered_from_ = 0; }

 private:
  static constexpr int never = 1'000'000;

  void accept_all() {
    sigset_t sigpipe;
    sigemptyset(&sigpipe);
    sigaddset(&sigpipe, SIGPIPE);
    ::pthread_sigmask(SIG_BLOCK, &sigpipe, nullptr);  // the other threads inherit the mask
    std::list<Socket> clients;
    std::list<std::thread> threads;
    while (clients.emplace_back(accept_at(listener_)).is_open()) {
      ++connections_;
      threads.emplace_back([this, socket = clients.back().get()] { serve(socket); });
    }
    for (const auto& client : clients) system::shut_down(client.get());
    for (auto& thread : threads) thread.join();
  }

  void serve(int socket) {
    if (char first = 0; ::recv(socket, &first, 1, MSG_PEEK) != 1) return;
    for (const int number = handshakes_++; number >= answered_below_ && number < answered_from_;)
      std::this_thread::sleep_for(std::chrono::milliseconds{5});
    const std::unique_ptr<SSL, decltype(&::SSL_free)> ssl{::SSL_new(settings_.get()), ::SSL_free};
    ::SSL_set_fd(ssl.get(), socket);
    if (::SSL_accept(ssl.get()) == 1) relay({ssl.get(), socket});
    system::shut_down(socket);
  }

  void relay(const Stream& stream) const {
    const auto redis = connect_to(redis_);
    std::array<pollfd, 2> polled{{{stream.socket, POLLIN, 0}, {redis.get(), POLLIN, 0}}};
    std::array<char, 65536> bytes{};
    while (::poll(polled.data(), polled.size(), -1) > 0) {
      if (polled[0].revents != 0) {
        const int size = ::SSL_read(stream.ssl, bytes.data(), bytes.size());
        if (size > 0) {
          (void)::send(redis.get(), bytes.data(), static_cast<std::size_t>(size), MSG_NOSIGNAL);
        } else if (::SSL_get_error(stream.ssl, size) != SSL_ERROR_WANT_READ) {
          return;
        }
      }
      if (polled[1].revents != 0) {
        const auto size = ::recv(redis.get(), bytes.data(), bytes.size(), 0);
        if (size <= 0 || !forward_(stream, {bytes.data(), static_cast<std::size_t>(size)})) return;
      }
    }
  }

  const redis_lock::Endpoint redis_;
  const Forward forward_;
  const std::unique_ptr<SSL_CTX, decltype(&::SSL_CTX_free)> settings_{
      ::SSL_CTX_new(::TLS_server_method()), ::SSL_CTX_free};
  redis_lock::Endpoint endpoint_;
  Socket listener_;
  std::atomic<int> connections_{0}, handshakes_{0};
  /// A handshake is answered if its number is below the first limit, or at least the second.
  std::atomic<int> answered_below_{0}, answered_from_{0};
  std::thread acceptor_;
};

}  // namespace redis_lock_test
