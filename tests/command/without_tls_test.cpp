// A redis-lock that is built without TLS gets a URI that needs TLS.

#include "command.hpp"
#include "support/fake_server.hpp"

namespace redis_lock_test {
namespace {

class CommandWithoutTls : public CommandTest {
 protected:
  CommandWithoutTls() { program = REDIS_LOCK_COMMAND_WITHOUT_TLS; }

  /// Each wait and each retry that the tests ask for would outlast the test.
  void expect_immediate_refusal(const Words& words, const std::string& url) const {
    SCOPED_TRACE(::testing::PrintToString(words) + ' ' + url);
    ASSERT_EQ(status_of(words, url), 69);
    EXPECT_THAT(err(), AllOf(StartsWith("redis-lock: TLS: this program is built without it"),
                             HasSubstr("libssl-dev"), HasSubstr("build redis-lock again")));
    EXPECT_EQ(listener.accepted(), 0);
  }

  const FakeServer listener{FakeServer::silence()};
  const std::string address = "127.0.0.1:" + std::to_string(listener.endpoint().port);
  const std::string tls_uri = "rediss://" + address + "?retry_for=1h";
};

TEST_F(CommandWithoutTls, RefusesTlsInEachSubcommand) {
  for (const auto& words :
       {run({"--wait", "1h"}, "true"), run({"--wait", "1h", "--slots", "2", "--verbose"}, "true"),
        run({}, "true"), Words{"once", "--wait", "1h", name, "--", "true"}, Words{"list"},
        Words{"show", name}, Words{"reset", "--yes", name}}) {
    ASSERT_NO_FATAL_FAILURE(expect_immediate_refusal(words, tls_uri));
  }
}

TEST_F(CommandWithoutTls, RefusesEachKindOfTlsUri) {
  for (const auto& uri : {"valkeys://" + address, "rediss+sentinel://" + address + "/master",
                          "rediss+cluster://" + address}) {
    ASSERT_NO_FATAL_FAILURE(expect_immediate_refusal(run({"--wait", "1h"}, "true"), uri));
  }
  std::ofstream{file("uri")} << tls_uri;
  expect_immediate_refusal(run({"--wait", "1h", "--uri-file", file("uri")}, "true"), server.uri());
}

TEST_F(CommandWithoutTls, LocksOverAPlainConnection) {
  EXPECT_EQ(status_of(run({"--uri", server.uri()}, "exit 3"), tls_uri), 3) << err();
}

}  // namespace
}  // namespace redis_lock_test
