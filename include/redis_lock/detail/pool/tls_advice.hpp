#pragma once

// What a user should change after a refusal of TLS. Each function returns text to append to the
// error, or an empty string. No advice suggests `insecure`, which would hide a real attack.

#ifdef REDIS_LOCK_TLS

#include <openssl/err.h>
#include <openssl/pem.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>

#include <cstddef>
#include <memory>
#include <string>

#include <redis_lock/endpoint.hpp>

namespace redis_lock::detail {

/// Returns advice if the first error in this thread's OpenSSL queue shows that a file has no PEM
/// block of the expected kind. Leaves the queue unchanged.
[[nodiscard]] inline std::string advice_on_file() {
  const auto error = ::ERR_peek_error();
  const auto is = [error](int library, int reason) {
    return ERR_GET_LIB(error) == library && ERR_GET_REASON(error) == reason;
  };
  bool is_not_pem =
      is(ERR_LIB_PEM, PEM_R_NO_START_LINE) || is(ERR_LIB_X509, X509_R_NO_CERTIFICATE_OR_CRL_FOUND);
#ifdef ERR_LIB_OSSL_DECODER  // reads keys since OpenSSL 3.0
  is_not_pem = is_not_pem || is(ERR_LIB_OSSL_DECODER, ERR_R_UNSUPPORTED);
#endif
  if (!is_not_pem) return {};
  return " (it must be a file in PEM format, with a certificate, or for key_file a private key)";
}

/// Returns the first host name in the certificate that the server has shown, or an empty string.
/// The server chooses that text, so a name with unusual characters is skipped.
[[nodiscard]] inline std::string host_in_certificate(const SSL& session) {
  auto* const chain = ::SSL_get0_verified_chain(&session);  // is set after a refusal, too
  if (!chain) return {};
  const std::unique_ptr<GENERAL_NAMES, decltype(&::GENERAL_NAMES_free)> names{
      static_cast<GENERAL_NAMES*>(
          ::X509_get_ext_d2i(sk_X509_value(chain, 0), NID_subject_alt_name, nullptr, nullptr)),
      ::GENERAL_NAMES_free};
  for (int i = 0; i < sk_GENERAL_NAME_num(names.get()); ++i) {
    int type = 0;
    const auto* const text = static_cast<const ASN1_STRING*>(
        ::GENERAL_NAME_get0_value(sk_GENERAL_NAME_value(names.get(), i), &type));
    if (type != GEN_DNS) continue;
    std::string host(reinterpret_cast<const char*>(::ASN1_STRING_get0_data(text)),
                     static_cast<std::size_t>(::ASN1_STRING_length(text)));
    constexpr auto usual = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.-_*";
    constexpr std::size_t longest_host = 253;
    if (host.size() <= longest_host && host.find_first_not_of(usual) == host.npos) return host;
  }
  return {};
}

/// Returns the end of the advice on a wrong name, which is empty for a single server. With a
/// cluster or Sentinel, the server_name that suits one certificate can fail at the next server.
/// The advice names no server settings, because in the wrong order they harm servers in use.
[[nodiscard]] inline const char* advice_on_several_servers(const Endpoint& endpoint) {
  if (!endpoint.sentinel && endpoint.cluster.empty()) return "";
  return "; but if the certificates share no name, see \"Sentinel and clusters\" in docs/tls.md";
}

/// Returns advice on the reason for which OpenSSL has refused the server's certificate.
/// `configured` is the Client's endpoint, with its cluster nodes or sentinels.
[[nodiscard]] inline std::string advice_on_certificate(const SSL& session,
                                                       const Endpoint& configured) {
  switch (::SSL_get_verify_result(&session)) {
    case X509_V_ERR_HOSTNAME_MISMATCH:
    case X509_V_ERR_IP_ADDRESS_MISMATCH: {
      const auto host = host_in_certificate(session);
      return " (if this is the right server, set server_name to a name that its certificate "
             "covers" +
             (host.empty() ? "" : "; the certificate lists \"" + host + '"') +
             advice_on_several_servers(configured) + ')';
    }
    case X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT:
    case X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN:
    case X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT:
    case X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY:
    case X509_V_ERR_UNABLE_TO_VERIFY_LEAF_SIGNATURE:
      if (!configured.tls->ca_file.empty())
        return " (ca_file must contain the authority that has issued it)";
      return " (set ca_file to the certificate of the server's authority; in a URI, add the "
             "parameter ca_file=<path>; for a public authority, install the package "
             "ca-certificates)";
    default: return {};
  }
}

/// Returns advice on an alert, if the server has asked for a client certificate and has got none.
/// The alert itself does not show that: with TLS 1.2, it is a general "handshake failure".
[[nodiscard]] inline std::string advice_on_alert(SSL& session) {
  // A server lists signature algorithms only in its request for a certificate.
  const bool is_requested =
      ::SSL_get_sigalgs(&session, -1, nullptr, nullptr, nullptr, nullptr, nullptr) > 0;
  if (!is_requested || ::SSL_get_certificate(&session)) return {};
  return " (the server wants a client certificate: set cert_file and key_file)";
}

}  // namespace redis_lock::detail

#endif
