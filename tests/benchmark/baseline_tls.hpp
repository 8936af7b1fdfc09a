#pragma once

#include <array>
#include <cstddef>
#include <memory>
#include <stdexcept>
#include <string>

#include <hiredis/hiredis.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>

#include <redis_lock/endpoint.hpp>

#include "baseline.hpp"
#include "support/socket.hpp"

/// The baselines over TLS. They call OpenSSL directly, because hiredis 0.14 has no TLS.
namespace redis_lock_benchmark {

/// A server at an IP address, with the OpenSSL context that all raw connections share. Like the
/// library, the context checks the chain and the address in the server's certificate.
struct RawTlsServer {
  explicit RawTlsServer(const redis_lock::Endpoint& server) : endpoint(server) {
    if (!settings ||
        ::SSL_CTX_load_verify_locations(settings.get(), server.tls->ca_file.c_str(), nullptr) !=
            1 ||
        ::X509_VERIFY_PARAM_set1_ip_asc(::SSL_CTX_get0_param(settings.get()),
                                        server.host.c_str()) != 1)
      throw std::runtime_error("the baseline cannot set up TLS");
    ::SSL_CTX_set_verify(settings.get(), SSL_VERIFY_PEER, nullptr);
  }

  redis_lock::Endpoint endpoint;
  std::shared_ptr<SSL_CTX> settings{::SSL_CTX_new(::TLS_client_method()), ::SSL_CTX_free};
};

/// A blocking TLS connection with the interface of RawConnection. hiredis only parses the replies.
class RawTlsConnection {
 public:
  /// Connects, and runs a full handshake.
  explicit RawTlsConnection(const RawTlsServer& server)
      : socket_(redis_lock_test::connect_to(server.endpoint)),
        session_(::SSL_new(server.settings.get()), ::SSL_free) {
    if (!socket_.is_open() || !session_ || ::SSL_set_fd(session_.get(), socket_.get()) != 1 ||
        ::SSL_connect(session_.get()) != 1)
      throw std::runtime_error("the baseline cannot connect over TLS");
  }

  /// Queues a command. The next receive() sends all queued commands in one write.
  void append(const std::string& formatted) { unsent_ += formatted; }
  RawReply receive() {
    flush();
    for (;;) {
      void* reply = nullptr;
      if (::redisReaderGetReply(reader_.get(), &reply) != REDIS_OK)
        throw std::runtime_error(reader_->errstr);
      if (reply != nullptr) return {static_cast<redisReply*>(reply), freeReplyObject};
      std::array<char, SSL3_RT_MAX_PLAIN_LENGTH> bytes;
      std::size_t count = 0;
      if (::SSL_read_ex(session_.get(), bytes.data(), bytes.size(), &count) != 1)
        throw std::runtime_error("the baseline cannot read over TLS");
      ::redisReaderFeed(reader_.get(), bytes.data(), count);
    }
  }
  /// Sends a command, and does not wait for its reply.
  void send(const std::string& formatted) {
    append(formatted);
    flush();
  }
  RawReply call(const std::string& formatted) {
    append(formatted);
    return receive();
  }

 private:
  void flush() {
    if (unsent_.empty()) return;
    std::size_t count = 0;
    if (::SSL_write_ex(session_.get(), unsent_.data(), unsent_.size(), &count) != 1)
      throw std::runtime_error("the baseline cannot write over TLS");
    unsent_.clear();
  }

  redis_lock_test::Socket socket_;
  std::unique_ptr<SSL, decltype(&::SSL_free)> session_;
  std::unique_ptr<redisReader, decltype(&::redisReaderFree)> reader_{::redisReaderCreate(),
                                                                     ::redisReaderFree};
  std::string unsent_;
};

}  // namespace redis_lock_benchmark
