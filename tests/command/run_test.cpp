#include <cstdint>
#include <limits>

#include "../../tools/redis-lock/run.hpp"
#include "command.hpp"

namespace redis_lock_test {
namespace {

using RunCommand = CommandTest;

TEST_F(RunCommand, ReturnsTheCommandsStatusThoughSigchldIsIgnored) {
  Child child{[&] {
    ::signal(SIGCHLD, SIG_IGN);
    return become(run({}, "exit 3"), server.uri());
  }};
  EXPECT_EQ(child.exit_code(), 3);
}

TEST_F(RunCommand, PassesInputAndOutputThrough) {
  input = file("input");
  std::ofstream{input} << "some text\n";
  EXPECT_EQ(status_of(run({}, "cat; echo wrong >&2")), 0);
  EXPECT_EQ(out(), "some text\n");
  EXPECT_EQ(err(), "wrong\n");
}

TEST_F(RunCommand, DoesNotParseArgumentsAfterTheSeparator) {
  EXPECT_EQ(status_of({"run", name, "--", "/bin/echo", "--wait", "--", "-E", "", "a  b"}), 0);
  EXPECT_EQ(out(), "--wait -- -E  a  b\n");
}

TEST_F(RunCommand, HoldsTheLockAndDescribesItToTheCommand) {
  auto child = start(run({"--fencing"}, "env > env; " + until_signalled()));
  ASSERT_TRUE(exists("ready"));
  const auto id = redis.string("GET", key).value_or("");
  EXPECT_THAT(
      id, StartsWith(redis_lock::host_and_pid().substr(0, redis_lock::host_and_pid().find(':')) +
                     ":" + std::to_string(child.pid()) + ":"));
  const auto environment = content_of(file("env"));
  EXPECT_THAT(environment, HasSubstr("REDIS_LOCK_NAME=" + name + "\n"));
  EXPECT_THAT(environment, HasSubstr("REDIS_LOCK_ID=" + id + "\n"));
  EXPECT_THAT(
      environment,
      HasSubstr("REDIS_LOCK_FENCE=" + redis.string("GET", "lock-fence:" + name).value() + "\n"));
  go();
  EXPECT_EQ(child.exit_code(), 0);
  EXPECT_TRUE(is_free());
}

TEST_F(RunCommand, RemovesAnInheritedFencingTokenFromTheEnvironment) {
  ::setenv("REDIS_LOCK_FENCE", "7", 1);
  EXPECT_EQ(status_of(run({}, "echo fence: $REDIS_LOCK_FENCE")), 0);
  ::unsetenv("REDIS_LOCK_FENCE");
  EXPECT_EQ(out(), "fence:\n");
}

TEST_F(RunCommand, HasItsKeysUnderTheGivenPrefixes) {
  auto child = start(run({"--key-prefix", "k:", "--signal-prefix", "s:"}, until_signalled()));
  ASSERT_TRUE(eventually([&] { return redis.exists("k:" + name); }));
  EXPECT_TRUE(is_free()) << "the one with the usual prefix";
  auto signal = std::async(std::launch::async, [this] {
    return Redis{server.uri()}.command("BLPOP", "s:" + name, 60).is_nil();
  });
  ASSERT_TRUE(eventually([this] { return redis.info("blocked_clients") == 1; }));
  go();
  EXPECT_EQ(child.exit_code(), 0);
  EXPECT_FALSE(signal.get()) << "the signal of the release";
}

TEST_F(RunCommand, KeepsTheLockForTheMinimumTime) {
  EXPECT_EQ(status_of(run({"--at-least", "1m"}, "exit 3")), 3);
  EXPECT_THAT(redis.integer("PTTL", key), AllOf(Gt(50'000), Le(60'000)));
  EXPECT_EQ(status_of(run({"-n", "-E", "0"}, "touch ran")), 0);
  EXPECT_FALSE(std::filesystem::exists(file("ran")));
}

TEST_F(RunCommand, KeepsNoLockIfTheCommandCannotStart) {
  EXPECT_EQ(status_of({"run", "--at-least", "1m", name, "--", file("none")}), 127);
  EXPECT_TRUE(is_free());
}

TEST_F(RunCommand, KeepsTheFencingCounterUnderTheGivenPrefix) {
  EXPECT_EQ(status_of(run({"--fencing", "--fence-prefix", "f:"}, "printf %s $REDIS_LOCK_FENCE")),
            0);
  EXPECT_EQ(redis.string("GET", "f:" + name), out());
  EXPECT_EQ(status_of(run({"--fence-prefix", "f:"}, "exit 0")), 64) << "there is no --fencing";
  EXPECT_EQ(status_of(run({"--fencing", "--fence-prefix", "lock:f:"}, "exit 0")), 64);
  EXPECT_EQ(err(),
            "redis-lock: fence_prefix must not begin with key_prefix, or be signal_prefix\n");
}

TEST_F(RunCommand, RenewsItsLease) {
  auto child = start(run_with_short_lease({}, "sleep 2.2"));
  EXPECT_EQ(child.exit_code(), 0) << "otherwise it was lost";
}

TEST_F(RunCommand, PassesNoSocketOrBlockedSignalToTheCommand) {
  EXPECT_EQ(status_of(run({}, "ls -l /proc/self/fd; grep SigBlk /proc/self/status")), 0);
  EXPECT_THAT(out(), Not(HasSubstr("socket:")));
  EXPECT_THAT(out(), HasSubstr("SigBlk:\t0000000000000000"));
}

TEST_F(RunCommand, ReportsThatSomeoneElseHoldsTheLock) {
  held_by_somebody();
  const auto script = "touch ran";
  EXPECT_EQ(status_of(run({"--wait", "0"}, script)), 1);
  EXPECT_THAT(err(), HasSubstr("is held by somebody, whose lease has "));
  EXPECT_EQ(status_of(run({"--no-wait", "-E", "9"}, script)), 9);
  EXPECT_EQ(err(), "") << "as of flock -n";
  EXPECT_EQ(status_of(run({"--wait", "0.05"}, script)), 1);
  EXPECT_EQ(status_of(run({"--wait", "50ms", "--conflict-exit-code", "0"}, script)), 0);
  EXPECT_EQ(err(), "") << "no failure";
  EXPECT_FALSE(std::filesystem::exists(file("ran")));
  EXPECT_EQ(redis.string("GET", key), "somebody");
}

TEST_F(RunCommand, PassesSignalsOn) {
  for (const auto& [signal, word] :
       {std::pair{SIGTERM, "TERM"}, {SIGINT, "INT"}, {SIGHUP, "HUP"}, {SIGUSR1, "USR1"}}) {
    std::filesystem::remove(file("ready"));
    auto child = start(run(
        {}, std::string("trap 'exit 42' ") + word + "; touch ready; while :; do sleep 0.01; done"));
    ASSERT_TRUE(exists("ready"));
    child.kill(signal);
    EXPECT_EQ(child.exit_code(), 42) << word;
    EXPECT_TRUE(is_free());
  }
}

TEST_F(RunCommand, PassesSignalsOnToTheCommandsChildren) {
  auto child = start(run({},
                         "sh -c 'trap \"touch heard; exit\" TERM; touch ready; "
                         "while :; do sleep 0.01; done' & wait; wait"));
  ASSERT_TRUE(exists("ready"));
  child.kill(SIGTERM);
  EXPECT_EQ(death_of(child), SIGTERM);
  EXPECT_TRUE(exists("heard"));
}

TEST_F(RunCommand, StopsWaitingAtASignalAndHoldsNothing) {
  for (const int signal : {SIGTERM, SIGINT, SIGHUP}) {
    held_by_somebody();
    auto child = start(run({}, "touch ran"));
    ASSERT_TRUE(gets_waiters());
    child.kill(signal);
    EXPECT_EQ(death_of(child), signal);
    redis.command("DEL", key);
    EXPECT_TRUE(gets_waiters(0));
    EXPECT_TRUE(is_free());
  }
  EXPECT_FALSE(std::filesystem::exists(file("ran")));
}

TEST_F(RunCommand, KeepsWaitingAtHarmlessSignals) {
  held_by_somebody();
  auto child = start(run({}, "exit 3"));
  ASSERT_TRUE(gets_waiters());
  for (const int signal : {SIGWINCH, SIGCONT, SIGCHLD}) child.kill(signal);
  released_by_somebody();
  EXPECT_EQ(child.exit_code(), 3);
}

TEST_F(RunCommand, NamesTheCommandThatCannotBeExecuted) {
  auto unknown = in_background([&] {
    // A folder that this user may not search would make it 126.
    ::setenv("PATH", "/usr/bin:/bin", 1);
    return become({"run", name, "--", "no-such-command-anywhere"}, server.uri());
  });
  EXPECT_EQ(status_of(unknown), 127);
  EXPECT_THAT(err(), HasSubstr("no-such-command-anywhere: No such file"));
  EXPECT_TRUE(is_free());
  std::ofstream{file("text")} << "no program";
  EXPECT_EQ(status_of({"run", name, "--", file("text")}), 126);
  EXPECT_THAT(err(), HasSubstr("Permission denied"));
  EXPECT_EQ(status_of({"run", name, "--", folder}), 126);
  EXPECT_TRUE(is_free());
}

TEST_F(RunCommand, RunsOneCommandPerSlot) {
  auto one = start(run({"--slots", "2"}, until_signalled("one"))),
       two = start(run({"--slots", "2"}, until_signalled("two")));
  ASSERT_TRUE(exists("one"));
  ASSERT_TRUE(exists("two"));
  EXPECT_EQ(status_of(run({"--slots", "2", "--wait", "0"}, "exit 3")), 1);
  EXPECT_THAT(err(), HasSubstr("has no slot left: 2 are taken"));
  EXPECT_EQ(status_of(run({"--slots", "3", "--no-wait"}, "exit 3")), 3);
  EXPECT_EQ(status_of(run({"--no-wait"}, "exit 3")), 3) << "the lock of that name is another";
  auto third = start(run({"--slots", "2"}, "exit 4"));
  EXPECT_TRUE(gets_waiters());
  go();
  EXPECT_EQ(status_of(one), 0);
  EXPECT_EQ(status_of(two), 0);
  EXPECT_EQ(status_of(third), 4);
  EXPECT_EQ(redis.integer("EXISTS", "semaphore:" + name), 0);
}

TEST_F(RunCommand, EndsTheCommandWhenItsSlotIsLost) {
  auto child = start(run_with_short_lease({"--slots", "2"}, "touch ready; exec sleep 60"));
  ASSERT_TRUE(exists("ready"));
  redis.command("DEL", "semaphore:" + name);
  EXPECT_EQ(status_of(child), 75);
}

TEST_F(RunCommand, KeepsOthersOutUntilItsCommandHasEndedAfterARestart) {
  RedisServer restarted;
  Redis its{restarted.uri()};
  const auto job = "trap 'touch told' TERM; touch ready; until [ -e go ]; do sleep 0.01; done";
  auto child = start(run({"--grace", "15s"}, job), restarted.uri());
  ASSERT_TRUE(exists("ready"));
  restarted.restart();
  ASSERT_TRUE(exists("told"));
  EXPECT_TRUE(eventually([&] { return its.exists(key); }));
  go();
  EXPECT_EQ(status_of(child), 75);
  EXPECT_FALSE(its.exists(key));
  EXPECT_THAT(err(),
              HasSubstr("the reason: its key is gone (Redis has restarted or failed over)\n"));
}

TEST_F(RunCommand, GetsAGreaterTokenAfterARestartWithoutData) {
  RedisServer restarted;
  std::uint64_t latest = std::numeric_limits<std::uint32_t>::max();
  for (const auto* subcommand : {"run", "run", "once"}) {
    const Words words{
        subcommand, "--fencing", name, "--", "/bin/sh", "-c", "echo $REDIS_LOCK_FENCE"};
    ASSERT_EQ(status_of(words, restarted.uri()), 0) << err();
    const std::uint64_t token = std::stoull(out());
    EXPECT_GT(token, std::exchange(latest, token));
    restarted.restart();
    ASSERT_EQ(Redis{restarted.uri()}.integer("DBSIZE"), 0);
  }
}

TEST_F(RunCommand, RefusesInvalidUsesOfSlots) {
  EXPECT_EQ(status_of(run({"--slots", "0"}, "exit 0")), 64);
  EXPECT_EQ(status_of(run({"--slots", "2147483649"}, "exit 0")), 64);
  EXPECT_EQ(status_of(run({"--slots", "2", "--fencing"}, "exit 0")), 64);
  EXPECT_EQ(status_of(run({"--slots", "2", "--key-prefix", "mine:"}, "exit 0")), 64);
  EXPECT_THAT(err(), HasSubstr("key_prefix"));
}

TEST(TerminationTime, PrecedesTheEndOfTheLeaseAndDoesNotOverflowAfterALoss) {
  using std::chrono::steady_clock;
  redis_lock_command::RunOptions options;
  const auto now = steady_clock::now();
  options.grace = 1s;
  EXPECT_EQ(options.termination_time(now + 1h), now + 1h - 1s);
  options.grace = 1min;
  EXPECT_EQ(options.termination_time(now + 1h), now + 1h - 10s);
  const auto after_loss = options.termination_time(steady_clock::time_point::min());
  EXPECT_LE(after_loss, steady_clock::now());
  EXPECT_GE(after_loss, now - 10s);
}

TEST_F(RunCommand, EndsAPausedCommand) {
  // The trap needs a long grace period. With that period, the command is ended if a renewal is late
  // by a third of the lease, so the lease is long too.
  auto child =
      start(run({"--expire", "3s"}, "trap 'touch heard; exit' TERM; touch ready; kill -STOP $$"));
  ASSERT_TRUE(exists("ready"));
  redis.command("DEL", key);
  EXPECT_EQ(child.exit_code(), 75);
  EXPECT_TRUE(std::filesystem::exists(file("heard")));
  EXPECT_THAT(err(), HasSubstr("was lost"));
}

TEST_F(RunCommand, NoticesThatItWasPausedTooLong) {
  auto child = start(run_with_short_lease({}, "touch ready; sleep 60"));
  ASSERT_TRUE(exists("ready"));
  child.pause();
  EXPECT_TRUE(gets_free());
  held_by_somebody();
  child.resume();
  EXPECT_EQ(child.exit_code(), 75);
  EXPECT_EQ(redis.string("GET", key), "somebody");
}

using RunCommandWithoutRedis = CommandTest;

TEST_F(RunCommandWithoutRedis, ReportsTheFailure) {
  const auto words = run({"--no-wait"}, "touch ran");
  EXPECT_EQ(status_of(words, "unix://" + folder + "/none?retry_for=0ms"), 69);
  EXPECT_THAT(err(), StartsWith("redis-lock: "));
  EXPECT_EQ(status_of(run({"--wait", "50ms"}, "true"), "unix://" + folder + "/none?retry_for=0ms"),
            69)
      << "it was not the holder who kept it waiting";
  const FakeServer garbage{[](const auto&) { return "what?\r\n"; }};
  EXPECT_EQ(status_of(words, garbage.uri("retry_for=0ms")), 69);
  EXPECT_FALSE(std::filesystem::exists(file("ran")));
}

TEST_F(RunCommandWithoutRedis, NeverPrintsAPassword) {
  const RedisServer guarded{Transport::tcp, {"--requirepass", "right"}, "right"};
  const auto url = "redis://:s3cret@127.0.0.1:" + std::to_string(guarded.endpoint().port);
  EXPECT_EQ(status_of(run({}, "true"), url), 69);
  EXPECT_THAT(err(), Not(HasSubstr("s3cret")));
  EXPECT_EQ(status_of(run({}, "true"), url + "/what"), 64);
  EXPECT_THAT(err(), Not(HasSubstr("s3cret")));
}

TEST_F(RunCommand, LetsTheTerminalInterruptTheCommandOnce) {
  const std::string count = R"(
from signal import *
pthread_sigmask(SIG_BLOCK, [SIGINT])
print("ready", flush=True)
sigwait([SIGINT])
exit(1 if sigtimedwait([SIGINT], 0.3) is None else 2))";
  auto terminal = on_terminal({"run", name, "--", "python3", "-c", count});
  ASSERT_TRUE(terminal.shows("ready"));
  terminal.type("\x03");
  EXPECT_EQ(terminal.exit_code(), 1) << "once";
  EXPECT_TRUE(is_free());
}

}  // namespace
}  // namespace redis_lock_test
