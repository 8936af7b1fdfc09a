// The commands and scripts that are sent. For company, tests/interop has Python processes.

#include <redis_lock/detail/net/connection.hpp>
#include <redis_lock/detail/pool/connector.hpp>
#include <redis_lock/detail/protocol/scripts.hpp>

#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

using ::testing::Pair;
using ::testing::UnorderedElementsAre;

/// The commands as they leave the client.
class OnTheWire : public ::testing::Test {
 protected:
  /// Returns what `use` sends.
  template <class Use>
  [[nodiscard]] std::vector<Command> sent_by(const Use& use) {
    proxy.forget_commands();
    use();
    auto commands = proxy.commands();
    if (commands.at(0).at(0) == "AUTH") commands.erase(commands.begin());  // as the least user
    return commands;
  }

  RedisServer server;
  Redis redis{server.endpoint()};
  Proxy proxy{server.endpoint()};
  const Client client{proxy.uri()};
};

TEST_F(OnTheWire, AReleaseCallsItsScriptByDigest) {
  Lock lock{client, "n", with(&Options::signal_expire, 2500ms)};
  lock.lock();
  redis.command("SCRIPT", "FLUSH");
  const auto first = sent_by([&] { lock.unlock(); });
  ASSERT_EQ(first.size(), 2U) << "EVALSHA, and EVAL as the server does not know the script yet";
  EXPECT_EQ(first[0][0] + first[1][0], "EVALSHAEVAL");
  EXPECT_EQ(first[1][1].find("#!"), std::string::npos);
  for (const auto& command : first) {
    EXPECT_THAT(std::vector(command.begin() + 2, command.end()),
                ElementsAre("2", "lock:n", "lock-signal:n", lock.id(), "2500"));
  }
  lock.lock();
  redis.reset_stats();
  EXPECT_EQ(sent_by([&] { lock.unlock(); }).size(), 1U) << "by then it does";
  EXPECT_THAT(redis.calls(),
              UnorderedElementsAre(Pair("evalsha", 1), Pair("get", 1), Pair("del", 2),
                                   Pair("lpush", 1), Pair("pexpire", 1)))
      << "the last four are what the script runs";
}

TEST_F(OnTheWire, OnlyScriptsThatTheServerDoesNotKnowAreSentAsText) {
  using namespace redis_lock::detail;
  redis.command("SCRIPT", "FLUSH");
  redis.command("SCRIPT", "LOAD", std::string{extend_script.text});
  Commands commands;
  add_call(commands, {&count_script, {"semaphore:n"}, {}});
  add_call(commands, {&extend_script, {"lock:n"}, {"id", "1000"}});
  commands.add({"EVAL", "return redis.error_reply('NOSCRIPT of the user')", "0"});
  add_call(commands, {&reset_script, {"lock:n", "lock-signal:n"}, {"1000", "holder", "id"}});
  Replies replies;
  const auto sent = sent_by([&] {
    const auto connector = std::make_shared<Connector>(redis_lock::Endpoint::parse(proxy.uri()),
                                                       std::make_shared<Counters>());
    replies = connector->connect(0, never)->exchange(commands);
  });
  EXPECT_EQ(sent.size(), 6U);
  ASSERT_EQ(replies.size(), 4U);
  EXPECT_EQ(replies[0].integer, 0);
  EXPECT_EQ(replies[1].integer, 3);
  EXPECT_TRUE(replies[2].is_error("NOSCRIPT"));
  EXPECT_EQ(replies[3].kind, redis_lock::Reply::Kind::integer);
}

TEST_F(OnTheWire, ABorrowedContextAsksOnceWhetherTheServerRunsScripts) {
  const auto context = connect_to_lend(server.endpoint());
  Lock lock{context.get(), "n", 30s};
  lock.lock();
  lock.unlock();
  redis.reset_stats();
  lock.lock();
  EXPECT_EQ(redis.calls_of("evalsha"), 0);
}

}  // namespace
}  // namespace redis_lock_test
