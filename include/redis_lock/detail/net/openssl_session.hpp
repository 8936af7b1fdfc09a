#pragma once

// Encrypts and decrypts with OpenSSL, in memory.

#ifdef REDIS_LOCK_TLS

#include <hiredis/hiredis.h>
#include <openssl/ssl.h>

#include <array>
#include <cstddef>
#include <new>
#include <string>
#include <string_view>

#include <redis_lock/detail/net/hiredis.hpp>
#include <redis_lock/detail/net/openssl.hpp>
#include <redis_lock/detail/net/openssl_call.hpp>
#include <redis_lock/detail/net/socket_io.hpp>
#include <redis_lock/detail/net/tls_session.hpp>

namespace redis_lock::detail {

/// The implementation of TlsSession. TlsHandshake creates it.
class OpensslSession final : public TlsSession {
 public:
  /// Call it under an OpensslCall. If OpenSSL fails, `ssl` is null.
  explicit OpensslSession(SSL_CTX& settings) : ssl(::SSL_new(&settings)) {
    // During the handshake, OpenSSL has the socket, and a closing message could raise SIGPIPE.
    if (ssl) ::SSL_set_quiet_shutdown(ssl, 1);
  }
  ~OpensslSession() override {
    const OpensslCall no_fork;
    ::SSL_free(ssl);
  }

  /// Makes OpenSSL write to memory instead of the socket. Call it once, before encrypt(), and under
  /// an OpensslCall.
  void write_to_memory() const { ::SSL_set0_wbio(ssl, new_memory()); }
  /// Makes OpenSSL read from memory instead of the socket. Call it once, before decrypt(), and
  /// under an OpensslCall.
  void read_from_memory() const { ::SSL_set0_rbio(ssl, new_memory()); }

  SSL* const ssl;

 private:
  [[nodiscard]] static BIO* new_memory() {
    if (auto* const memory = ::BIO_new(::BIO_s_mem())) return memory;
    clear_openssl_errors();
    throw std::bad_alloc{};
  }

  std::string_view do_encrypt(redisContext& context, std::string_view bytes,
                              std::string& records) override {
    const auto part = bytes.substr(0, SSL3_RT_MAX_PLAIN_LENGTH);
    const OpensslCall no_fork;
    clear_openssl_errors();
    std::size_t count = 0;
    // OpenSSL forbids calls after an error.
    if (!context.err && ::SSL_write_ex(ssl, part.data(), part.size(), &count) != 1)
      end_after_openssl_call(context);
    if (context.err) throw failure_of(context, 0);
    auto* const output = ::SSL_get_wbio(ssl);
    const auto start = records.size();
    records.resize(start + ::BIO_ctrl_pending(output));
    ::BIO_read_ex(output, &records[start], records.size() - start, &count);
    return bytes.substr(part.size());
  }

  void do_decrypt(redisContext& context, std::string_view received) override {
    if (context.err) return;  // OpenSSL forbids calls after an error
    const OpensslCall no_fork;
    clear_openssl_errors();
    auto* const input = ::SSL_get_rbio(ssl);
    std::size_t count = 0;
    if (::BIO_write_ex(input, received.data(), received.size(), &count) != 1)
      return end_after_openssl_call(context);
    // No complete record may stay in OpenSSL, where poll() would not see it.
    std::array<char, 4096> bytes;
    while (::SSL_read_ex(ssl, bytes.data(), bytes.size(), &count) == 1) {
      feed_reader(context, {bytes.data(), count});
      if (::BIO_ctrl_pending(input) == 0 && ::SSL_has_pending(ssl) == 0) return;
    }
    if (::SSL_get_error(ssl, 0) != SSL_ERROR_WANT_READ) end_after_openssl_call(context);
  }

  void do_receive(redisContext& context, bool may_block) override {
    receive_some(context, this, may_block);
  }

  /// Ends the session with this thread's OpenSSL error; a closing message leaves none. Even after
  /// an alert, the failure is transient, because the server has accepted us before.
  static void end_after_openssl_call(redisContext& context) {
    const auto error = take_openssl_error();
    end(context, error.text.empty() ? "Server closed the connection" : "TLS: " + error.text);
  }
};

}  // namespace redis_lock::detail

#endif
