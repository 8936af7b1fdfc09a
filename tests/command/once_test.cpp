// redis-lock once: what it adds to `run`, which run_test.cpp and signals_test.cpp test.

#include "command.hpp"

namespace redis_lock_test {
namespace {

class OnceCommand : public CommandTest {
 protected:
  /// `redis-lock once … NAME -- sh -c SCRIPT`
  [[nodiscard]] Words once(const Words& options, const std::string& script) const {
    auto words = run(options, script);
    words.front() = "once";
    return words;
  }
  /// A script that counts its runs, and ends with this status.
  [[nodiscard]] std::string counting(int status = 0) const {
    return "echo x >> runs; exit " + std::to_string(status);
  }
  /// Likewise, but waits until go() is called.
  [[nodiscard]] std::string slow(int status = 0) const {
    return until_signalled() + "; " + counting(status);
  }
  [[nodiscard]] std::size_t runs() const { return content_of(file("runs")).size() / 2; }
  /// Lets the slow() job end. Returns whether its marker is then sent several times.
  [[nodiscard]] bool finishes_job_and_retries_marker(const Proxy& proxy) const {
    const auto before = proxy.seen("EVAL");
    go();
    return eventually([&] { return proxy.seen("EVAL") >= before + 3; });
  }

  const std::string marker = "once:" + name, its_lock = "lock:once:" + name;
};

TEST_F(OnceCommand, RunsOnceInAPeriod) {
  EXPECT_EQ(status_of(once({"--every", "1m"}, counting())), 0);
  EXPECT_EQ(status_of(once({"--every", "1m"}, counting())), 0);
  EXPECT_EQ(out() + err(), "") << "cron would mail it";
  EXPECT_EQ(runs(), 1U);
  EXPECT_THAT(redis.integer("PTTL", marker), AllOf(Gt(30'000), Le(60'000)));
  EXPECT_FALSE(redis.exists(its_lock));
  redis.command("DEL", marker);
  EXPECT_EQ(status_of(once({"--every", "1m"}, counting())), 0);
  EXPECT_EQ(runs(), 2U) << "another period";
}

TEST_F(OnceCommand, PeriodIncludesTheWaitAndTheRun) {
  Lock runner{Client{server.uri()}, marker};
  runner.lock();
  auto waiter = start(once({"--every", "1h"}, "sleep 0.3"));
  ASSERT_TRUE(gets_waiters());
  std::this_thread::sleep_for(300ms);
  runner.unlock();
  EXPECT_EQ(waiter.exit_code(), 0);
  EXPECT_THAT(milliseconds{redis.integer("PTTL", marker)}, AllOf(Gt(57min), Le(58min - 600ms)));
}

TEST_F(OnceCommand, PeriodIsShortenedIfTheClockIsPutForward) {
  // Returns a day of the year and a time, for the variable TZ.
  const auto rule = [](std::chrono::seconds from_now) {
    const std::time_t time = std::time(nullptr) + from_now.count();
    std::tm utc{};
    ::gmtime_r(&time, &utc);
    return std::to_string(utc.tm_yday) + '/' + std::to_string(utc.tm_hour) + ':' +
           std::to_string(utc.tm_min);
  };
  const auto soon = rule(90min), later = rule(100 * 24h);
  const auto spring = "STD0DST," + soon + ',' + later;
  struct Case {
    std::string zone, every;
    milliseconds period;
  };
  for (const auto& each : {Case{spring, "24h", 23h},
                           {spring, "121m", 61min},
                           {spring, "2h", 2h},
                           {"STD0DST-0:30," + soon + ',' + later, "24h", 23h + 30min},
                           // cron starts a job whose time was skipped just after the change.
                           {"STD0DST," + rule(-1min) + ',' + later, "24h", 23h},
                           {"STD0DST," + rule(-90min) + ',' + later, "24h", 24h},
                           {"STD1DST0," + later + ',' + rule(-1min), "24h", 24h},
                           {"STD0DST," + rule(25h) + ',' + later, "24h", 24h},
                           {"STD1DST," + later + ',' + soon, "24h", 24h}}) {
    time_zone = each.zone;
    ASSERT_EQ(status_of(once({"--every", each.every}, "true")), 0);
    EXPECT_THAT(milliseconds{redis.integer("PTTL", marker)},
                AllOf(Gt(each.period - 3min), Le(each.period - 2min)))
        << each.every << " in " << each.zone;
    redis.command("DEL", marker);
  }
}

TEST_F(OnceCommand, WithoutPeriodRunsOnceForEver) {
  EXPECT_EQ(status_of(once({}, counting())), 0);
  EXPECT_EQ(status_of(once({"-n"}, counting())), 0);
  EXPECT_EQ(runs(), 1U);
  EXPECT_EQ(redis.integer("PTTL", marker), -1);
}

TEST_F(OnceCommand, FailureStoresNoMarker) {
  EXPECT_EQ(status_of(once({}, counting(3))), 3);
  EXPECT_EQ(status_of(once({}, "kill -TERM $$")), 128 + SIGTERM);
  EXPECT_EQ(status_of({"once", name, "--", file("none")}), 127);
  EXPECT_FALSE(redis.exists(marker));
  EXPECT_FALSE(redis.exists(its_lock));
  EXPECT_EQ(status_of(once({}, counting())), 0);
  EXPECT_EQ(runs(), 2U);
}

TEST_F(OnceCommand, RunsTheJobIfTheRunItWaitedForFails) {
  for (const int status : {3, 0}) {
    auto runner = start(once({}, slow(status)));
    ASSERT_TRUE(exists("ready"));
    auto other = start(once({}, counting()));
    ASSERT_TRUE(gets_waiters());
    go();
    EXPECT_EQ(runner.exit_code(), status);
    EXPECT_EQ(other.exit_code(), 0);
    EXPECT_EQ(runs(), status == 0 ? 3U : 2U);
    for (const auto* made : {"ready", "go"}) std::filesystem::remove(file(made));
    redis.command("DEL", marker);
  }
}

TEST_F(OnceCommand, NamesTheHolderOfARunningJob) {
  auto runner = start(once({}, slow()));
  ASSERT_TRUE(exists("ready"));
  const auto host = redis_lock::host_and_pid().substr(0, redis_lock::host_and_pid().find(':'));
  EXPECT_EQ(status_of(once({"--wait", "0"}, counting())), 1);
  EXPECT_THAT(err(),
              AllOf(StartsWith("redis-lock: \"once:the-lock\" is held by "), HasSubstr(host)));
  EXPECT_EQ(status_of(once({"--wait", "50ms", "-E", "9"}, counting())), 9);
  EXPECT_EQ(status_of(once({"-n", "-E", "0"}, counting())), 0);
  EXPECT_EQ(err(), "");
  go();
  EXPECT_EQ(runner.exit_code(), 0);
  EXPECT_EQ(runs(), 1U);
}

TEST_F(OnceCommand, SetsTheSameVariablesAsRun) {
  EXPECT_EQ(status_of(once({"--fencing"}, "echo $REDIS_LOCK_NAME $REDIS_LOCK_FENCE")), 0);
  EXPECT_EQ(out(), name + " " + redis.string("GET", "lock-fence:" + marker).value() + "\n");
  EXPECT_THAT(redis.string("GET", marker).value_or(""),
              StartsWith(redis_lock::host_and_pid().substr(0, 3)));
}

TEST_F(OnceCommand, LostLockStoresNoMarker) {
  const auto script = "redis-cli -s " + server.endpoint().unix_socket + " del " + its_lock;
  EXPECT_EQ(status_of(once({}, script)), 75);
  EXPECT_THAT(err(), HasSubstr("\"once:the-lock\" was lost before the command had ended"));
  EXPECT_FALSE(redis.exists(marker));
}

TEST_F(OnceCommand, ReportsThatTheMarkerIsNotStored) {
  Proxy proxy{server.endpoint()};
  auto command = start(once({}, slow()), proxy.uri());
  ASSERT_TRUE(exists("ready"));
  redis.command("CONFIG", "SET", "maxmemory", 1);
  ASSERT_TRUE(finishes_job_and_retries_marker(proxy));
  command.kill(SIGTERM);
  EXPECT_EQ(command.exit_code(), 69);
  EXPECT_THAT(err(), HasSubstr("\"the-lock\" has run, but may run again in this period"));
  EXPECT_THAT(err(), HasSubstr("OOM"));
  EXPECT_FALSE(redis.exists(its_lock));
}

TEST_F(OnceCommand, RetriesTheMarkerWhileTheLeaseLasts) {
  Proxy proxy{server.endpoint()};
  auto command = start(once({}, slow()), proxy.uri("retry_for=0"));
  ASSERT_TRUE(exists("ready"));
  proxy.inject("EVAL", Fault::lose_request, 5);
  go();
  EXPECT_EQ(command.exit_code(), 0);
  EXPECT_TRUE(redis.exists(marker));
}

TEST_F(OnceCommand, RetriesTheMarkerAfterAFailedSnapshot) {
  Proxy proxy{server.endpoint()};
  auto command = start(once({}, slow()), proxy.uri());
  ASSERT_TRUE(exists("ready"));
  const auto data = redis.command("CONFIG", "GET", "dir").elements.at(1).text;
  std::filesystem::create_directories(data + "/dump.rdb/in the way");
  redis.command("CONFIG", "SET", "save", "3600 1");
  redis.command("BGSAVE");
  ASSERT_TRUE(eventually([&] { return redis.try_command("DEL", marker).is_error(); }));
  EXPECT_TRUE(finishes_job_and_retries_marker(proxy));
  redis.command("CONFIG", "SET", "stop-writes-on-bgsave-error", "no");
  EXPECT_EQ(command.exit_code(), 0);
  EXPECT_TRUE(redis.exists(marker));
}

TEST_F(OnceCommand, GivesUpTheMarkerAtTheEndOfTheLeaseOrOnASignal) {
  for (const bool is_signalled : {false, true}) {
    redis.command("DEL", its_lock);
    for (const auto* made : {"ready", "go"}) std::filesystem::remove(file(made));
    Proxy proxy{server.endpoint()};
    const Words lease{"--expire", is_signalled ? "1h" : "3s", "--grace", "100ms"};
    auto command = start(once(lease, slow()), proxy.uri("retry_for=0"));
    ASSERT_TRUE(exists("ready"));
    proxy.inject("EVAL", Fault::lose_request, 1000);
    go();
    ASSERT_TRUE(eventually([&] { return proxy.faults_left() < 997; }));
    if (is_signalled) {
      ::kill(command.pid(), SIGTERM);
    } else {
      proxy.refuse_connections();
      proxy.drop_connections();
    }
    EXPECT_EQ(command.exit_code(), 69);
    EXPECT_THAT(err(), HasSubstr("\"the-lock\" has run, but may run again in this period"));
  }
}

TEST_F(OnceCommand, SignalEndsItsWait) {
  auto runner = start(once({}, slow()));
  ASSERT_TRUE(exists("ready"));
  auto other = start(once({}, counting()));
  ASSERT_TRUE(gets_waiters());
  ::kill(other.pid(), SIGTERM);
  EXPECT_EQ(death_of(other), SIGTERM);
  go();
  EXPECT_EQ(runner.exit_code(), 0);
  EXPECT_EQ(runs(), 1U);
}

TEST_F(OnceCommand, JobThatIsAskedToStopStoresNoMarker) {
  for (const int signal : {SIGTERM, SIGINT, SIGHUP, SIGQUIT}) {
    std::filesystem::remove(file("ready"));
    auto runner = start(once({}, "trap 'exit 0' TERM INT HUP QUIT; " + until_signalled()));
    ASSERT_TRUE(exists("ready"));
    runner.kill(signal);
    EXPECT_EQ(runner.exit_code(), 0) << signal;
    EXPECT_THAT(err(), HasSubstr("\"the-lock\" was asked to stop by a signal: no marker"));
    ASSERT_FALSE(redis.exists(marker)) << signal;
  }
}

TEST_F(OnceCommand, JobThatCtrlCStopsStoresNoMarker) {
  auto terminal = on_terminal(once({}, "trap 'exit 0' INT; " + until_signalled()));
  ASSERT_TRUE(exists("ready"));
  terminal.type("\x03");
  EXPECT_EQ(terminal.exit_code(), 0);
  EXPECT_FALSE(redis.exists(marker));
}

TEST_F(OnceCommand, OtherSignalsAndAnIgnoredHangupKeepTheMarker) {
  auto runner = in_background([&] {
    ::signal(SIGHUP, SIG_IGN);
    return become(once({}, "trap 'touch go' USR1; " + slow()), server.uri());
  });
  ASSERT_TRUE(exists("ready"));
  runner.kill(SIGHUP);
  runner.kill(SIGUSR1);
  EXPECT_EQ(runner.exit_code(), 0);
  EXPECT_EQ(err(), "");
  EXPECT_TRUE(redis.exists(marker));
}

TEST_F(OnceCommand, ShowsAndResetsItsMarker) {
  EXPECT_EQ(status_of({"show", "--once", name}), 1);
  EXPECT_EQ(out(), "the-lock has no marker\n");
  EXPECT_EQ(status_of({"show", "--once", "--json", name}), 1);
  EXPECT_EQ(out(), "null\n");
  EXPECT_EQ(status_of({"reset", "--once", name}), 1);

  ASSERT_EQ(status_of(once({"--every", "1000s"}, "printf %s $REDIS_LOCK_ID")), 0);
  const auto id = out();
  EXPECT_EQ(status_of({"show", "--once", name}), 0);
  EXPECT_THAT(out(), StartsWith("name:      the-lock\nstored by: " + id + "\nleft:      "));
  EXPECT_THAT(out(), ::testing::ContainsRegex("(8..|900)\\.. s\n"));
  EXPECT_EQ(status_of({"show", "--once", "--json", name}), 0);
  EXPECT_THAT(out(), AllOf(HasSubstr("\"holder\": \"" + id + '"'),
                           ::testing::ContainsRegex("\"left_ms\": 8[0-9]{5},")));

  EXPECT_EQ(status_of({"reset", "--once", name}), 64) << "no terminal to ask on";
  EXPECT_EQ(status_of({"reset", "--once", "--all", "--yes"}), 64);
  EXPECT_EQ(status_of({"show", "--once", "--shared", name}), 64);
  EXPECT_TRUE(redis.exists(marker));
  EXPECT_EQ(status_of({"reset", "--once", "--yes", name}), 0);
  EXPECT_FALSE(redis.exists(marker));

  redis.command("SET", marker, "a\x1b[2J");
  EXPECT_EQ(status_of({"show", "--once", name}), 0);
  EXPECT_THAT(out(), HasSubstr("a\\x1b[2J\nleft:      no expiry\n"));
}

TEST_F(OnceCommand, ResetKeepsAMarkerThatIsStoredDuringItsQuestion) {
  for (const std::string holder : {"another", "somebody"}) {
    redis.command("SET", marker, "somebody", "PX", 60'000);
    auto terminal = on_terminal({"reset", "--once", name});
    ASSERT_TRUE(terminal.shows("which somebody has stored, so that it runs again? [y/N]"));
    redis.command("SET", marker, holder, "PX", 70'000);
    terminal.type("y\n");
    EXPECT_EQ(terminal.exit_code(), 1);
    EXPECT_TRUE(terminal.shows("the-lock has run again, and has a new marker"));
    EXPECT_EQ(redis.string("GET", marker), holder);
  }
}

TEST_F(OnceCommand, ResetNeedsOnlyTheRightsOfAnOperator) {
  auto user = words_of(rights::operators + ' ' + rights::once);
  user.insert(user.begin(), {"ACL", "SETUSER", "operator"});
  redis.send(user);
  const auto uri = server.uri_as(std::string{"operator:"} + least_password);
  for (const auto& period : {Words{}, Words{"--every", "1h"}}) {
    ASSERT_EQ(status_of(once(period, counting())), 0);
    EXPECT_EQ(status_of({"reset", "--once", "--yes", name}, uri), 0) << err();
    EXPECT_EQ(out(), "the-lock may run again\n");
  }
  EXPECT_EQ(runs(), 2U);
}

TEST_F(OnceCommand, IsMentionedIfShowOrResetFindsNothing) {
  const auto uri = server.uri("namespace=prod");
  const auto expect_hint = [&](const Words& words, const std::string& output,
                               const std::string& hint) {
    EXPECT_EQ(status_of(words, uri), 1);
    EXPECT_EQ(out(), output);
    EXPECT_EQ(err(), hint.empty() ? "" : "redis-lock: the job \"the-lock\" " + hint + '\n');
  };
  redis.command("SET", its_lock, "of another namespace");
  expect_hint({"show", name}, "the-lock is free\n", "");

  redis.command("SET", "prod:" + its_lock, "somebody");
  const std::string running = "is running: the lock \"once:the-lock\" is held by somebody";
  expect_hint({"show", name}, "the-lock is free\n", running);
  expect_hint({"show", "--json", name}, "null\n", running);
  expect_hint({"reset", "--yes", name}, "the-lock is free\n", running);
  expect_hint({"show", "--once", name}, "the-lock has no marker\n", running);
  expect_hint({"reset", "--once", name}, "the-lock has no marker\n", running);
  EXPECT_EQ(status_of({"reset", "--yes", "once:" + name}, uri), 0);

  redis.command("SET", "prod:" + marker, "somebody");
  const std::string done = "has a marker, so `once` skips it: see `show --once the-lock`";
  expect_hint({"reset", name}, "the-lock is free\n", done);
  expect_hint({"show", "once:" + name}, "once:the-lock is free\n", done);
}

TEST_F(OnceCommand, WarnsOfAMarkerThatOutlastsThePeriod) {
  redis.command("SET", marker, "somebody", "PX", 3'600'000);
  EXPECT_EQ(status_of(once({"--every", "1m"}, counting())), 0);
  EXPECT_THAT(err(), AllOf(HasSubstr("somebody lasts another 3"), HasSubstr("than --every")));
  redis.command("PERSIST", marker);
  EXPECT_EQ(status_of(once({"--every", "1m"}, counting())), 0);
  EXPECT_THAT(err(), HasSubstr("never expires, which is longer than --every"));
  EXPECT_EQ(status_of(once({}, counting())), 0);
  EXPECT_EQ(err(), "");
  EXPECT_EQ(runs(), 0U);
}

TEST_F(OnceCommand, VerboseSaysWhomItWaitsForAndWhyItSkips) {
  redis.command("SET", its_lock, "first");
  EXPECT_EQ(status_of(once({"--verbose", "-n", "-E", "0"}, counting())), 0);
  EXPECT_EQ(err(), "redis-lock: \"once:the-lock\" is held by first\n");

  auto waiter = start(once({"--verbose"}, counting()));
  ASSERT_TRUE(gets_waiters());
  redis.command("SET", its_lock, "second");
  ASSERT_TRUE(eventually([&] { return err().find("second") != std::string::npos; }));
  redis.command("SET", marker, "second");
  redis.command("DEL", its_lock);
  redis.command("LPUSH", "lock-signal:" + marker, 1);
  EXPECT_EQ(waiter.exit_code(), 0);
  EXPECT_EQ(err(),
            "redis-lock: waiting for \"once:the-lock\", which is held by first\n"
            "redis-lock: waiting for \"once:the-lock\", which is held by second\n"
            "redis-lock: \"the-lock\" is skipped, because it has already run: the marker of "
            "second never expires\n");
}

TEST_F(OnceCommand, VerboseRunNamesHoldersOnlyIfItMustWait) {
  redis.command("ZADD", "semaphore:" + name, "9e12", "one", "9e12", "two");
  EXPECT_EQ(status_of(run({"--verbose", "--slots", "3"}, "true")), 0);
  EXPECT_EQ(err(), "");
  EXPECT_EQ(status_of(run({"--verbose", "--slots", "2", "--wait", "50ms"}, "true")), 1);
  EXPECT_THAT(err(), HasSubstr("waiting for \"the-lock\", which is held by one, two\n"));
}

TEST_F(OnceCommand, BadUseIsRefused) {
  EXPECT_EQ(status_of(once({"--every", "0"}, counting())), 64);
  EXPECT_THAT(err(), HasSubstr("--every: must be positive"));
  EXPECT_EQ(status_of(once({"--every", "1x"}, counting())), 64);
  EXPECT_EQ(status_of(once({"--at-least", "1s"}, counting())), 64) << "of run only";
  EXPECT_EQ(status_of({"run", "--every", "1s", name, "--", "true"}), 64) << "of once only";
  EXPECT_EQ(status_of({"once", name, "true"}), 64);
  EXPECT_THAT(err(), HasSubstr("redis-lock once NAME -- true"));
  EXPECT_EQ(status_of({"once", "", "--", "true"}), 64);
  EXPECT_THAT(err(), HasSubstr("name must not be empty"));
  EXPECT_EQ(runs(), 0U);
}

}  // namespace
}  // namespace redis_lock_test
