#pragma once

// The encryption with which a Proxy speaks TLS to its clients.

#include <array>
#include <functional>
#include <memory>
#include <optional>
#include <stdexcept>
#include <string>

#ifdef REDIS_LOCK_TLS
#include <openssl/err.h>
#include <openssl/ssl.h>
#endif

#include "certificates.hpp"

namespace redis_lock_test {

/// The server's side of one encrypted connection, without I/O. It is an interface, so that a
/// Proxy also compiles without OpenSSL.
class Encryption {
 public:
  virtual ~Encryption() = default;

  /// Decrypts `received`, and appends the result to `plain`. Returns the bytes with which the
  /// handshake continues, which may be empty. Returns nothing if the connection must be closed.
  [[nodiscard]] virtual std::optional<std::string> decrypt(const std::string& received,
                                                           std::string& plain) = 0;
  [[nodiscard]] virtual std::string encrypt(const std::string& plain) = 0;
};

/// A function that returns the Encryption for a new connection.
using MakeEncryption = std::function<std::unique_ptr<Encryption>()>;

#ifdef REDIS_LOCK_TLS

/// The server's side of a TLS session. OpenSSL reads and writes only memory, so the Proxy can delay
/// the handshake, and cut a reply in the middle of a record.
class TlsEncryption final : public Encryption {
 public:
  explicit TlsEncryption(SSL_CTX& settings) : session_(::SSL_new(&settings), ::SSL_free) {
    if (!session_) throw std::runtime_error("the proxy cannot create a TLS session");
    ::SSL_set_bio(session_.get(), ::BIO_new(::BIO_s_mem()), ::BIO_new(::BIO_s_mem()));
    ::SSL_set_accept_state(session_.get());
  }

  [[nodiscard]] std::optional<std::string> decrypt(const std::string& received,
                                                   std::string& plain) override {
    ::BIO_write(::SSL_get_rbio(session_.get()), received.data(), static_cast<int>(received.size()));
    ::ERR_clear_error();  // SSL_get_error() would see the error of another session
    std::array<char, SSL3_RT_MAX_PLAIN_LENGTH> bytes;
    int count = 0;
    while ((count = ::SSL_read(session_.get(), bytes.data(), SSL3_RT_MAX_PLAIN_LENGTH)) > 0)
      plain.append(bytes.data(), static_cast<std::size_t>(count));
    if (::SSL_get_error(session_.get(), count) != SSL_ERROR_WANT_READ) return std::nullopt;
    return take_output();
  }

  [[nodiscard]] std::string encrypt(const std::string& plain) override {
    ::SSL_write(session_.get(), plain.data(), static_cast<int>(plain.size()));
    return take_output();
  }

 private:
  [[nodiscard]] std::string take_output() {
    auto* const output = ::SSL_get_wbio(session_.get());
    std::string bytes(::BIO_ctrl_pending(output), '\0');
    ::BIO_read(output, bytes.data(), static_cast<int>(bytes.size()));
    return bytes;
  }

  const std::unique_ptr<SSL, decltype(&::SSL_free)> session_;
};

/// Returns a function that creates TLS sessions which present `certificate`.
[[nodiscard]] inline MakeEncryption encryption_with(const Certificate& certificate) {
  const std::shared_ptr<SSL_CTX> settings{::SSL_CTX_new(::TLS_server_method()), ::SSL_CTX_free};
  if (!settings ||
      ::SSL_CTX_use_certificate_chain_file(settings.get(), certificate.cert_file.c_str()) != 1 ||
      ::SSL_CTX_use_PrivateKey_file(settings.get(), certificate.key_file.c_str(),
                                    SSL_FILETYPE_PEM) != 1)
    throw std::runtime_error("the proxy cannot load " + certificate.cert_file);
  return [settings] { return std::make_unique<TlsEncryption>(*settings); };
}

#else

/// Throws std::runtime_error, because the program is built without TLS.
[[nodiscard]] inline MakeEncryption encryption_with(const Certificate& /*certificate*/) {
  throw std::runtime_error("this program is built without TLS");
}

#endif

}  // namespace redis_lock_test
