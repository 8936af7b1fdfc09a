// A redis-lock that is built with TLS, on a server that needs TLS and a password.

#include "command.hpp"
#include "support/certificates.hpp"

namespace redis_lock_test {
namespace {

using CommandWithTls = CommandTest;

TEST_F(CommandWithTls, LocksWithAPassword) {
  Authority authority{"test"};
  const auto certificate = authority.issue("IP:127.0.0.1");
  const RedisServer secure{
      Transport::tls,
      {"--tls-cert-file", certificate.cert_file, "--tls-key-file", certificate.key_file,
       "--tls-auth-clients", "no", "--requirepass", "right"},
      "right"};
  Redis observer{secure.without_tls()};
  const auto uri_with = [&](const std::string& password) {
    return "rediss://:" + password + '@' + secure.address() +
           "?connect_timeout=30s&command_timeout=30s&retry_for=0";
  };
  const auto trust = "&ca_file=" + authority.ca_file();

  auto job = start(run({}, until_signalled()), uri_with("right") + trust);
  ASSERT_TRUE(exists("ready")) << err();
  EXPECT_TRUE(observer.exists(key));
  go();
  EXPECT_EQ(status_of(job), 0) << err();
  EXPECT_FALSE(observer.exists(key));

  EXPECT_EQ(status_of(run({}, "true"), uri_with("wrong") + trust), 69);
  EXPECT_THAT(err(), HasSubstr("WRONGPASS"));
  EXPECT_EQ(status_of(run({}, "true"), uri_with("right")), 69);
  EXPECT_THAT(err(), HasSubstr("certificate"));
}

}  // namespace
}  // namespace redis_lock_test
