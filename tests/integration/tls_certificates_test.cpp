#include <fstream>

#include <redis_lock/detail/pool/pending_connection.hpp>

#include "over_tls.hpp"
#include "support/environment.hpp"

namespace redis_lock_test {
namespace {

class TlsServer : public OverTls {
 protected:
  [[nodiscard]] RedisServer showing(const Certificate& certificate) const {
    return RedisServer{Transport::tls, shows(certificate, authority)};
  }
};

TEST_F(TlsServer, WithATrustedCertificateIsAccepted) {
  expect_to_work(endpoint());
  expect_to_work("rediss://localhost:" + std::to_string(server.endpoint().port) +
                 "?connect_timeout=5s&ca_file=" + authority.ca_file());
}

TEST_F(TlsServer, OfAnotherAuthorityIsRefused) {
  const Authority stranger{"a stranger"};
  auto trusting = endpoint();
  trusting.tls->ca_file = stranger.ca_file();
  EXPECT_THAT(refusal(trusting),
              AllOf(HasSubstr("lock of \"x\""), HasSubstr("certificate"), HasSubstr("127.0.0.1"),
                    HasSubstr("refused"), HasSubstr("ca_file must contain the authority")));
}

TEST_F(TlsServer, IsCheckedAgainstSystemAuthoritiesByDefault) {
  EXPECT_THAT(
      refusal(server.endpoint()),
      AllOf(HasSubstr("set ca_file"), HasSubstr("ca_file=<path>"), HasSubstr("ca-certificates"),
            Not(HasSubstr("insecure")), Not(HasSubstr(") ("))));
  Child child{[&] {
    set_variable("SSL_CERT_FILE", authority.ca_file().c_str());
    Lock lock{server.uri("connect_timeout=5s"), "x"};
    return lock.try_lock() ? 0 : 1;
  }};
  EXPECT_EQ(child.exit_code(), 0);
}

/// Returns an authority whose certificate `root` has signed, and which is valid for `days`.
std::unique_ptr<Authority> intermediate_of(const Authority& root, const std::string& name,
                                           int days = 1) {
  auto made = std::make_unique<Authority>(name);
  const auto command =
      "cd " + made->folder() +
      " && mv ca.crt own.crt && openssl x509 -in own.crt -clrext -CAcreateserial -CA " +
      root.ca_file() + " -CAkey " + root.folder() + "/ca.key" +
      " -extfile extensions -out ca.crt 2>log -days " + std::to_string(days);
  std::ofstream{made->folder() + "/extensions"} << "basicConstraints=critical,CA:TRUE\n";
  EXPECT_EQ(std::system(command.c_str()), 0);
  return made;
}

TEST_F(TlsServer, IsAcceptedIfOnlyItsIntermediateAuthorityIsTrusted) {
  const auto issuer = intermediate_of(authority, "issuer");
  const auto trusting = [](const Authority& trusted, const RedisServer& at) {
    auto asked = at.endpoint();
    asked.tls->ca_file = trusted.ca_file();
    asked.connect_timeout = 5s;
    return asked;
  };
  const auto valid = showing(issuer->issue("IP:127.0.0.1"));
  expect_to_work(trusting(*issuer, valid));
  EXPECT_THAT(refusal(trusting(*intermediate_of(authority, "sibling"), valid)),
              HasSubstr("ca_file must contain"));
  EXPECT_THAT(refusal(trusting(*issuer, showing(issuer->issue("IP:127.0.0.2")))),
              HasSubstr("mismatch"));
  EXPECT_THAT(refusal(trusting(*issuer, showing(issuer->issue("IP:127.0.0.1", -1h)))),
              HasSubstr("expired"));
  const auto expired = intermediate_of(authority, "expired", 0);
  EXPECT_THAT(refusal(trusting(*expired, showing(expired->issue("IP:127.0.0.1")))),
              HasSubstr("expired"));
}

TEST_F(TlsServer, ExpiredForAWhileCostsNoLock) {
  const auto expired = authority.issue("DNS:localhost,IP:127.0.0.1", -1h);
  const auto valid = authority.issue("DNS:localhost,IP:127.0.0.1");
  const auto show_to_new_connections = [&](const Certificate& certificate) {
    // Before Redis 7.0, CONFIG SET takes only one setting, so the key must already match.
    std::ofstream{own.key_file} << std::ifstream{certificate.key_file}.rdbuf();
    redis.send({"CONFIG", "SET", "tls-cert-file", certificate.cert_file});
    redis.integer("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes");
  };
  std::atomic<int> refused{0}, renewed_later{0};
  auto options = renewed_for(6s);
  options.on_event = [&](const Event& event) {
    if (event.message.find("expired") != event.message.npos) ++refused;
    if (event.kind == Event::Kind::renewed && refused > 0) ++renewed_later;
  };
  const Client client{endpoint()};
  Lock lock{client, "x", options};
  lock.lock();
  show_to_new_connections(expired);
  EXPECT_TRUE(eventually([&] { return refused > 0; }));
  Lock other{client, "other"};
  auto acquired = in_background([&] { return other.try_lock(); });
  EXPECT_EQ(acquired.wait_for(300ms), std::future_status::timeout);
  show_to_new_connections(valid);
  EXPECT_TRUE(acquired.get());
  EXPECT_TRUE(eventually([&] { return renewed_later > 0; }));
  EXPECT_TRUE(lock.owns_lock());
}

TEST_F(TlsServer, OfAnotherNameIsRefusedUnlessItIsAskedFor) {
  const auto other = showing(authority.issue("DNS:redis.example,DNS:*.wild.example,IP:127.0.0.2"));
  auto asked = endpoint_of(other);
  EXPECT_THAT(refusal(asked), HasSubstr("IP address mismatch"));
  asked.host = "localhost";
  EXPECT_THAT(refusal(asked),
              AllOf(HasSubstr("localhost"), ::testing::ContainsRegex("[Hh]ostname mismatch")));
  for (const auto* good :
       {"redis.example", "REDIS.example", "redis.example.", "a.wild.example", "127.0.0.2"}) {
    asked.tls->server_name = good;
    expect_to_work(asked);
  }
  for (const auto* bad : {"example", "sub.redis.example", "wild.example", "a.b.wild.example",
                          "127.0.0.1", "::1", "*"}) {
    asked.tls->server_name = bad;
    EXPECT_THAT(refusal(asked), AllOf(HasSubstr(bad), HasSubstr("mismatch"))) << bad;
  }
}

TEST_F(TlsServer, OfAnotherNameIsRefusedWithTheNameToAskFor) {
  const auto named = showing(authority.issue("IP:127.0.0.2,DNS:an\x1b[escape,DNS:redis.example"));
  EXPECT_THAT(refusal(endpoint_of(named)),
              AllOf(HasSubstr("set server_name"), HasSubstr("lists \"redis.example\")")));
  const auto unnamed = showing(authority.issue("IP:127.0.0.2"));
  auto asked = endpoint_of(unnamed);
  asked.host = "localhost";
  EXPECT_THAT(refusal(asked), AllOf(HasSubstr("set server_name"), Not(HasSubstr("lists"))));
}

TEST_F(TlsServer, OfAnotherNameInAClusterOrWithSentinelIsRefusedWithTheSectionToRead) {
  const auto named = showing(authority.issue("DNS:redis.example"));
  const auto single = endpoint_of(named);
  auto cluster = single, watched = single;
  cluster.cluster = {{single.host, single.port}};
  watched.sentinel = redis_lock::Sentinel{cluster.cluster, "master"};
  for (const auto& several : {cluster, watched}) {
    EXPECT_THAT(
        refusal(several),
        AllOf(HasSubstr("set server_name"), HasSubstr("\"redis.example\"; "),
              HasSubstr("\"Sentinel and clusters\" in docs/tls.md)"), Not(HasSubstr("announce"))));
  }
  EXPECT_THAT(refusal(single), Not(HasSubstr("tls.md")));
}

TEST_F(TlsServer, ThatHasSpokenTlsIsNotSuspectedOfAnotherProtocol) {
  auto asked = endpoint();
  asked.connect_timeout = 1s;
  asked.max_idle = 0;
  Lock lock{asked, "x"};
  ASSERT_TRUE(eventually([&] { return !error_of([&] { return lock.locked(); }); }));
  server.pause();
  EXPECT_THAT(message_of<Error>([&] { return lock.locked(); }),
              AllOf(HasSubstr("no answer to the handshake"), Not(HasSubstr("speak TLS"))));
}

TEST(HostName, HasNoFinalDotInACertificate) {
  EXPECT_EQ(redis_lock::detail::without_final_dot("redis.example."), "redis.example");
  EXPECT_EQ(redis_lock::detail::without_final_dot("redis.example"), "redis.example");
}

TEST_F(TlsServer, IsRefusedIfItsCertificateListsItsIpAddressAsADnsName) {
  const auto other = showing(authority.issue("DNS:127.0.0.1,DNS:localhost"));
  EXPECT_THAT(refusal(endpoint_of(other)), HasSubstr("IP address mismatch"));
}

TEST_F(TlsServer, MayBeAtAnIpv6Address) {
  const auto certificate = authority.issue("IP:::1");
  auto arguments = shows(certificate, authority);
  arguments.insert(arguments.end(), {"--bind", "127.0.0.1", "::1"});
  const RedisServer other{Transport::tls, arguments};
  auto asked = endpoint_of(other);
  asked.host = "::1";
  expect_to_work(asked);
  asked.host = "0:0::1";
  expect_to_work(asked);
}

TEST_F(TlsServer, WithAnyCertificateIsAcceptedIfInsecure) {
  Authority stranger{"a stranger"};
  const auto other = showing(stranger.issue("DNS:redis.example", -1h));
  auto endpoint = other.endpoint();
  endpoint.connect_timeout = 5s;
  EXPECT_THAT(refusal(endpoint), HasSubstr("refused")) << "not by default";
  endpoint.tls->insecure = true;
  expect_to_work(endpoint);
  expect_to_work(other.uri("connect_timeout=5s&insecure=true"));
}

class TlsClient : public OverTls {
 protected:
  /// The endpoint for a client that shows this certificate.
  [[nodiscard]] Endpoint shown(const Certificate& certificate, const RedisServer& to) const {
    auto endpoint = endpoint_of(to);
    endpoint.tls->cert_file = certificate.cert_file;
    endpoint.tls->key_file = certificate.key_file;
    return endpoint;
  }

  const Certificate clients_own = authority.issue("DNS:client");
  const RedisServer demanding{Transport::tls, shows(own, authority, "yes")};
};

TEST_F(TlsClient, IsAcceptedOnlyWithATrustedCertificate) {
  expect_to_work(shown(clients_own, demanding));
  expect_to_work(demanding.uri("connect_timeout=5s&ca_file=" + authority.ca_file() + "&cert_file=" +
                               clients_own.cert_file + "&key_file=" + clients_own.key_file));
  Authority stranger{"a stranger"};
  EXPECT_THAT(refusal(shown(stranger.issue("DNS:client"), demanding)),
              AllOf(HasSubstr("alert unknown ca"), Not(HasSubstr("set cert_file"))));
}

TEST_F(TlsClient, WithoutItsCertificateFailsImmediately) {
  auto asked = endpoint_of(demanding);
  asked.retry_for = 0ms;
  for (int i = 0; i < 10; ++i) {
    Lock lock{asked, "x"};
    EXPECT_THAT(message_of<Error>([&] { return lock.try_lock(); }),
                HasSubstr("alert certificate required"));
  }
  EXPECT_THAT(refusal(asked), AllOf(HasSubstr("alert certificate required"),
                                    HasSubstr("set cert_file and key_file")));
}

TEST_F(TlsClient, WithoutItsCertificateIsRefusedByTls12Too) {
  auto arguments = shows(own, authority, "yes");
  arguments.insert(arguments.end(), {"--tls-protocols", "TLSv1.2"});
  const RedisServer old{Transport::tls, arguments};
  EXPECT_THAT(refusal(endpoint_of(old)),
              AllOf(HasSubstr("refused by the server"), HasSubstr("set cert_file and key_file")));
  expect_to_work(shown(clients_own, old));
}

class TlsFiles : public OverTls {
 protected:
  /// A file that holds `text`.
  std::string file(const std::string& text) {
    auto path = authority.folder() + "/file" + std::to_string(++files_);
    std::ofstream{path} << text;
    return path;
  }

  /// What is said of that authority, or of that certificate and key.
  std::string complaint_about_ca(const std::string& ca_file) const {
    auto asked = endpoint();
    asked.tls->ca_file = ca_file;
    return refusal(asked);
  }
  std::string complaint_about(const std::string& cert_file, const std::string& key_file) const {
    auto asked = endpoint();
    asked.tls->cert_file = cert_file;
    asked.tls->key_file = key_file;
    return refusal(asked);
  }

  const std::string missing = authority.folder() + "/missing";
  const std::string garbage = file("garbage");
  const Certificate good = authority.issue("DNS:client");

 private:
  int files_ = 0;
};

TEST_F(TlsFiles, ThatAreMissingOrGarbageAreNamed) {
  for (const auto& [bad, reason] :
       {std::pair{missing, "No such file"}, std::pair{garbage, "a file in PEM format"}}) {
    const auto says = [&path = bad, &cause = reason](const char* which) {
      return AllOf(HasSubstr(which), HasSubstr(path), HasSubstr(cause));
    };
    EXPECT_THAT(complaint_about_ca(bad), says("ca_file"));
    EXPECT_THAT(complaint_about(bad, good.key_file), says("cert_file"));
    EXPECT_THAT(complaint_about(good.cert_file, bad), says("key_file"));
  }
  EXPECT_THAT(complaint_about_ca(authority.folder()), HasSubstr("ca_file")) << "a folder";
  EXPECT_THAT(complaint_about_ca(file("")), HasSubstr("ca_file")) << "an empty file";
  EXPECT_THAT(
      complaint_about(good.cert_file, own.key_file),
      AllOf(HasSubstr("key_file"), HasSubstr("key values mismatch"), Not(HasSubstr("PEM"))));
}

TEST_F(TlsFiles, MustNotNeedAPassPhrase) {
  const auto locked_up = authority.lock_up(good);
  EXPECT_THAT(complaint_about(good.cert_file, locked_up),
              AllOf(HasSubstr("pass phrase"), HasSubstr(locked_up), Not(HasSubstr("PEM"))));
}

TEST_F(TlsFiles, AreRereadForEachConnection) {
  const auto replaced = authority.folder() + "/replaced";
  std::filesystem::copy_file(authority.ca_file(), replaced);
  auto trusting = endpoint();
  trusting.tls->ca_file = replaced;
  trusting.retry_for = 0ms;
  const Client client{trusting};
  expect_to_work(client);
  const Authority stranger{"a stranger"};
  std::filesystem::copy_file(stranger.ca_file(), replaced,
                             std::filesystem::copy_options::overwrite_existing);
  expect_to_work(client);  // on the connection that is open
  redis.integer("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes");
  Lock lock{client, "x"};
  EXPECT_EQ(error_of([&] { return lock.try_lock(); }), errc::connection_failed);
}

TEST_F(TlsFiles, AreReadAgainWhileTheyAreReplaced) {
  auto arguments = shows(own, authority);
  arguments.insert(arguments.end(), {"--cluster-enabled", "yes", "--tls-cluster", "yes"});
  RedisServer member{Transport::tls, arguments};
  Redis{member.without_tls()}.add_slots(0, 16384);
  const auto key = authority.folder() + "/key";
  const auto replace_by = [&](const std::string& other) {
    std::filesystem::copy_file(other, key, std::filesystem::copy_options::overwrite_existing);
  };
  for (const auto* const asked : {&server, &member}) {
    replace_by(good.key_file);
    auto shown = endpoint_of(*asked);
    shown.tls->cert_file = good.cert_file;
    shown.tls->key_file = key;
    shown.retry_for = 10min;
    if (asked == &member) shown.cluster = {{shown.host, shown.port}};
    const Client client{shown};
    expect_to_work(client);
    replace_by(own.key_file);  // it belongs to another certificate
    Redis{asked->without_tls()}.integer("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes");
    Lock lock{client, "x"};
    auto acquired = in_background([&] { return lock.try_lock(); });
    EXPECT_EQ(acquired.wait_for(300ms), std::future_status::timeout);
    replace_by(good.key_file);
    EXPECT_TRUE(acquired.get());
  }
}

}  // namespace
}  // namespace redis_lock_test
