// What the host's OpenSSL allows, and what the library demands nevertheless.

#include <dlfcn.h>

#include <array>
#include <cstdio>
#include <cstdlib>
#include <fstream>
#include <string>
#include <string_view>
#include <vector>

#include <openssl/x509_vfy.h>

#include <redis_lock/detail/pool/handshake.hpp>

#include "over_tls.hpp"
#include "support/environment.hpp"

/// Imitates OpenSSL 4, which refuses this name without recording an error.
extern "C" int X509_VERIFY_PARAM_set1_host(X509_VERIFY_PARAM* param, const char* name,
                                           std::size_t namelen) {
  if (name && std::string_view{name} == "*.example") return 0;
  using Function = int(X509_VERIFY_PARAM*, const char*, std::size_t);
  return reinterpret_cast<Function*>(::dlsym(RTLD_NEXT, __func__))(param, name, namelen);
}

#ifdef SSL_OP_ENABLE_KTLS
namespace {
thread_local bool host_enables_ktls = false;
}  // namespace

/// Imitates a host whose configuration has "Options = KTLS".
extern "C" SSL_CTX* SSL_CTX_new(const SSL_METHOD* meth) {
  using Function = SSL_CTX*(const SSL_METHOD*);
  auto* const settings = reinterpret_cast<Function*>(::dlsym(RTLD_NEXT, __func__))(meth);
  if (settings && host_enables_ktls) ::SSL_CTX_set_options(settings, SSL_OP_ENABLE_KTLS);
  return settings;
}
#endif

namespace redis_lock_test {
namespace {

class TlsPolicy : public OverTls {
 protected:
  /// Returns the error of a program that locks on a host with this `policy`, or "" if it has locked.
  /// The server gets the `options`, and the URI the `parameters`. OpenSSL reads its configuration
  /// only once, so the program is a separate one.
  std::string error_under(const std::string& policy, const std::vector<std::string>& options,
                          const std::string& parameters = {}) {
    const auto configuration = authority.folder() + "/host.cnf";
    std::ofstream{configuration}
        << "openssl_conf=a\n[a]\nssl_conf=b\n[b]\nsystem_default=c\n[c]\n" + policy + '\n';
    auto arguments = shows(own, authority);
    arguments.insert(arguments.end(), options.begin(), options.end());
    // The real host's configuration may forbid the server's `options`, as that of Debian 11 does.
    const char* const inherited = std::getenv("OPENSSL_CONF");
    const std::string previous = inherited ? inherited : "";
    set_variable("OPENSSL_CONF", "/dev/null");
    const RedisServer other{Transport::tls, arguments};
    set_variable("OPENSSL_CONF", inherited ? previous.c_str() : nullptr);
    const auto uri = other.uri(parameters.empty() ? "ca_file=" + authority.ca_file() : parameters);
    const auto command = "OPENSSL_CONF=" + configuration + " " REDIS_LOCK_STATIC_CLIENT " '" + uri +
                         "&connect_timeout=10s&command_timeout=10s' </dev/null";
    auto* const program =
        ::popen(command.c_str(), "r");  // NOLINT(*-command-processor, cert-env33-c)
    std::array<char, 1000> output{};
    std::string error(output.data(), std::fread(output.data(), 1, output.size(), program));
    EXPECT_EQ(::pclose(program) == 0, error.empty());
    return error;
  }
};

TEST_F(TlsPolicy, AStricterMinimumOfTheHostApplies) {
  EXPECT_EQ(error_under("MinProtocol=TLSv1.3", {"--tls-protocols", "TLSv1.3"}), "");
  EXPECT_THAT(error_under("MinProtocol=TLSv1.3", {"--tls-protocols", "TLSv1.2"}),
              AllOf(HasSubstr("protocol version"), Not(HasSubstr("cert_file"))));
}

TEST_F(TlsPolicy, ALaxerMinimumOfTheHostDoesNotApply) {
  const std::string lax = "MinProtocol=TLSv1\nCipherString=ALL:@SECLEVEL=0";
  EXPECT_EQ(error_under(lax, {"--tls-protocols", "TLSv1.2"}), "");
  EXPECT_THAT(error_under(lax, {"--tls-protocols", "TLSv1.1", "--tls-ciphers", "ALL:@SECLEVEL=0"}),
              HasSubstr("protocol"));
}

TEST_F(TlsPolicy, AServerWithoutACertificateIsRefusedUnlessInsecure) {
  const std::string lax = "CipherString=ALL:@SECLEVEL=0";
  const std::vector<std::string> anonymous{"--tls-protocols", "TLSv1.2", "--tls-ciphers",
                                           "aNULL:@SECLEVEL=0"};
  EXPECT_THAT(error_under(lax, anonymous), HasSubstr("the server has shown no certificate"));
  EXPECT_EQ(error_under(lax, anonymous, "insecure=true"), "");
}

#ifdef SSL_OP_ENABLE_KTLS
TEST_F(TlsPolicy, TheKernelDoesNotEncryptEvenIfTheHostAllowsIt) {
  host_enables_ktls = true;
  const auto settings = redis_lock::detail::tls_settings(*endpoint().tls);
  host_enables_ktls = false;
  EXPECT_EQ(::SSL_CTX_get_options(settings.get()) & SSL_OP_ENABLE_KTLS, 0U);
}
#endif

TEST_F(TlsPolicy, ANameThatOpensslRefusesIsExplained) {
  auto asked = endpoint();
  asked.tls->server_name = "*.example";
  EXPECT_THAT(refusal(asked),
              HasSubstr("server_name \"*.example\": OpenSSL does not accept it as a host name"));
}

}  // namespace
}  // namespace redis_lock_test
