// Waits for a lock that meet an outage of Redis.

#include <deque>

#include "command.hpp"

namespace redis_lock_test {
namespace {

class WaitInOutage : public CommandTest {
 protected:
  /// Returns the arguments of each subcommand that waits, with these `options`. Its job exits with 3.
  [[nodiscard]] std::vector<Words> each_kind_of_wait(const Words& options = {}) const {
    std::vector<Words> all{{"run"}, {"run", "--slots", "1"}, {"once", "--every", "1h"}};
    for (auto& words : all) {
      words.append_range(options);
      words.insert(words.end(), {name, "--", "/bin/sh", "-c", "exit 3"});
    }
    return all;
  }

  /// Waits until the latest process has printed `text` on its standard error.
  [[nodiscard]] bool prints(const std::string& text) const {
    return eventually([&] { return err().contains(text); });
  }
  /// Lets "somebody" hold the lock of each kind of wait on `its` server.
  void hold_each_kind(Redis its) const {
    its.command("SET", key, "somebody");
    its.command("SET", "lock:once:" + name, "somebody");
    its.command("ZADD", "semaphore:" + name, "9e12", "somebody");
  }
  [[nodiscard]] bool gets_one_waiter() const {
    return eventually([&] { return Redis{failing.uri()}.info("blocked_clients") == 1; });
  }

  static constexpr auto log_of_outage =
      "redis-lock: waiting for [^\n]* somebody\n"
      "redis-lock: Redis is unreachable: [^\n]+\n"
      "redis-lock: Redis is back\n";
  RedisServer failing{any_transport, {"--appendonly", "yes", "--appendfsync", "always"}};
};

TEST_F(WaitInOutage, OutlastsARestartOnceItHasFoundTheLockHeld) {
  const Client client{failing.uri("retry_for=1m&command_timeout=20s")};
  Lock lock{client, name, leased_for(1h)};
  Lock of_once{client, "once:" + name, leased_for(1h)};
  Semaphore permit{client, name, 1, leased_for(1h)};
  lock.lock();
  of_once.lock();
  permit.lock();

  std::deque<Child> standbys;
  for (const auto& words : each_kind_of_wait())
    standbys.push_back(start(words, failing.uri("client_name=retry_for=")));
  std::ofstream{file("uri")} << failing.uri("db=0&retry_for=5s");
  std::deque<Child> limited;
  limited.push_back(start(run({}, "true"), failing.uri("retry_for=5s")));
  limited.push_back(start(run({"--uri-file", file("uri")}, "true")));
  ASSERT_TRUE(eventually([&] { return Redis{failing.uri()}.info("blocked_clients") == 5; }));

  failing.kill();
  auto newcomer = start(run({}, "true"), failing.uri());
  for (auto& each : limited) EXPECT_EQ(status_of(each), 69);
  EXPECT_EQ(status_of(newcomer), 69);
  // With the default retry_for, each standby would have ended together with those three.
  const auto has_ended = [](Child& child) { return !child.running(); };
  EXPECT_FALSE(eventually([&] { return std::ranges::any_of(standbys, has_ended); }, 700ms));

  failing.restart();
  EXPECT_TRUE(eventually([&] { return Redis{failing.uri()}.info("blocked_clients") == 3; }));
  lock.unlock();
  of_once.unlock();
  permit.unlock();
  for (auto& each : standbys) EXPECT_EQ(status_of(each), 3);
}

TEST_F(WaitInOutage, IsReportedWithVerboseWhileTheLockIsStillHeld) {
  hold_each_kind(Redis{failing.uri()});
  auto waits = each_kind_of_wait({"--verbose"});
  waits.append_range(each_kind_of_wait({"--verbose", "--wait", "1h"}));
  for (const auto& words : waits) {
    SCOPED_TRACE(::testing::PrintToString(words));
    auto child = start(words, failing.uri());
    ASSERT_TRUE(gets_one_waiter() && prints("somebody"));
    failing.kill();
    ASSERT_TRUE(prints("unreachable"));
    EXPECT_FALSE(err().contains("back"));
    failing.restart();
    ASSERT_TRUE(prints("back") && gets_one_waiter());
    child.kill(SIGTERM);
    EXPECT_EQ(death_of(child), SIGTERM);
    EXPECT_THAT(err(), ::testing::MatchesRegex(log_of_outage));
  }
}

// The proxy fails each poll, but not the wait, which gets the lock before any poll succeeds.
TEST_F(WaitInOutage, IsReportedOnceAndEndsWithTheAcquisition) {
  held_by_somebody();
  std::atomic<int> polls{0};
  Proxy proxy{server.endpoint()};
  proxy.intercept([&](const Command& command) {
    const bool fails = command.front() == "GET" && ++polls > 1;
    return fails ? Treatment{.own_reply = "-LOADING the data set\r\n"} : Treatment{};
  });
  auto child = start(run({"--verbose"}, "exit 3"), proxy.uri());
  ASSERT_TRUE(eventually([&] { return polls > 3; }));
  released_by_somebody();
  EXPECT_EQ(status_of(child), 3);
  EXPECT_THAT(err(), ::testing::MatchesRegex(log_of_outage));
}

TEST_F(WaitInOutage, IsNotReportedForASlowServerOrAClosedIdleConnection) {
  held_by_somebody();
  auto child = start(run({"--verbose"}, "true"), server.uri("command_timeout=20s"));
  ASSERT_TRUE(gets_waiters() && prints("somebody"));
  redis.command("CLIENT", "KILL", "TYPE", "normal");
  redis.command("SET", key, "second");
  ASSERT_TRUE(prints("second"));
  redis.command("CLIENT", "PAUSE", 2000);
  redis.command("SET", key, "third");
  ASSERT_TRUE(prints("third"));
  EXPECT_FALSE(err().contains("Redis")) << err();
}

// The pause begins when the server first accepts a write, and so ends after the limit.
TEST_F(WaitInOutage, GetsTheLockAfterAPauseThatOutlastsItsLimit) {
  for (const auto& words : each_kind_of_wait({"--wait", "900ms"})) {
    SCOPED_TRACE(::testing::PrintToString(words));
    std::atomic<bool> is_loading{true};
    Proxy proxy{server.endpoint()};
    proxy.intercept([&](const Command& command) {
      const bool is_attempt = command.front() == "SET" || command.front() == "EVALSHA";
      return is_attempt && is_loading.exchange(false)
                 ? Treatment{.own_reply = "-LOADING the data set\r\n"}
                 : Treatment{};
    });
    const Stopwatch watch;
    EXPECT_EQ(status_of(words, proxy.uri()), 3) << err();
    EXPECT_GE(watch.elapsed(), 1s);
  }
}

TEST_F(WaitInOutage, IsSilentWithoutVerbose) {
  hold_each_kind(Redis{failing.uri()});
  auto child = start(run({}, "true"), failing.uri());
  ASSERT_TRUE(gets_one_waiter());
  failing.kill();
  EXPECT_FALSE(eventually([&] { return !err().empty(); }, 1500ms));
  failing.restart();
  ASSERT_TRUE(gets_one_waiter());
  EXPECT_EQ(err(), "");
}

TEST_F(WaitInOutage, DoesNotProlongTheReleaseOfAFormerWaiter) {
  Lock lock{failing.uri("command_timeout=20s"), name, leased_for(1h)};
  lock.lock();
  auto child = start(run({"--expire", "1h"}, until_signalled() + "; exit 3"), failing.uri());
  ASSERT_TRUE(eventually([&] { return Redis{failing.uri()}.info("blocked_clients") == 1; }));
  lock.unlock();
  ASSERT_TRUE(exists("ready"));
  failing.pause();  // a release gives up on an unresponsive server, unless its retry_for is long
  go();
  EXPECT_EQ(status_of(child), 3);
  EXPECT_THAT(err(), HasSubstr("could not be freed"));
}

TEST_F(WaitInOutage, EndsByASignalBetweenTwoAttempts) {
  for (const auto& words : each_kind_of_wait({"--wait", "1h"})) {
    SCOPED_TRACE(::testing::PrintToString(words));
    Proxy proxy{server.endpoint()};
    proxy.intercept([](const Command&) { return Treatment{.fault = Fault::lose_request}; });
    auto child = start(words, proxy.uri("retry_for=0"));
    ASSERT_TRUE(eventually([&] { return proxy.seen() > 0; }));
    std::this_thread::sleep_for(100ms);  // the pause after the failure lasts for 500 ms
    child.kill(SIGTERM);
    EXPECT_EQ(death_of(child), SIGTERM) << err();
  }
}

// The process finds the signal and the failure of its only attempt at the same time.
TEST_F(WaitInOutage, EndsByASignalThatComesTogetherWithItsFailure) {
  Proxy proxy{server.endpoint()};
  proxy.hold("SET");
  auto child = start(run({"--no-wait"}, "true"), proxy.uri("retry_for=0&command_timeout=1m"));
  ASSERT_TRUE(eventually([&] { return proxy.seen() > 0; }));
  child.pause();
  child.kill(SIGTERM);
  proxy.drop_connections();
  child.resume();
  EXPECT_EQ(death_of(child), SIGTERM) << err();
}

}  // namespace
}  // namespace redis_lock_test
