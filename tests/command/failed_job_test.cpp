// After a command has failed, the lock stays held for the processes that it has left running.

#include <sys/prctl.h>
#include <sys/stat.h>

#include <algorithm>
#include <array>
#include <utility>

#include "signalled_run.hpp"

namespace redis_lock_test {
namespace {

/// A job with a step that survives TERM, INT and HUP, and ends at go().
class FailedJob : public SignalledRun {
 protected:
  FailedJob() {
    std::ofstream{file("step.sh")} << "trap 'touch heard' TERM; trap '' INT HUP; echo $$ > step\n"
                                      "while [ -e step.sh ] && ! [ -e go ]; do sleep 0.01; done";
  }

  /// Returns `words` with the lock's name, and a script that starts the step and runs `ending`.
  [[nodiscard]] Words job(Words words, const std::string& ending = "exit 3",
                          const std::string& step_line = "sh step.sh") const {
    for (const auto* const each : {"command", "step", "heard", "go"})
      std::filesystem::remove(file(each));
    words.insert(words.end(), {name, "--", "/bin/sh", "-c",
                               "echo $$ > command; " + step_line +
                                   " & until [ -s step ]; do sleep 0.01; done; " + ending});
    return words;
  }
  /// Waits until the guardian has reaped the command, and returns whether it has.
  [[nodiscard]] bool command_ends() const {
    const int command = pid_in("command");
    return command > 0 && eventually([command] { return proc_file(command, "stat").empty(); });
  }
  /// Waits for two renewals. By then, redis-lock has seen all that happened before this call.
  [[nodiscard]] bool stays_held(const std::string& lock_key) {
    int renewals = 0;
    auto ttl = redis.integer("PTTL", lock_key);
    (void)eventually([&] {
      const auto earlier = std::exchange(ttl, redis.integer("PTTL", lock_key));
      if (ttl > earlier) ++renewals;
      return renewals == 2 || ttl < 0;
    });
    return renewals == 2;
  }
  [[nodiscard]] bool step_got_term() const { return std::filesystem::exists(file("heard")); }
  [[nodiscard]] std::string step_in_message() const {
    return "sh (pid " + std::to_string(pid_in("step")) + ')';
  }
  void finish_step() const {
    go();
    EXPECT_TRUE(ends(pid_in("step")));
  }

  const std::string once_key = "lock:once:" + name;
};

TEST_F(FailedJob, KeepsTheLockUntilItsStepHasEnded) {
  for (const auto& [subcommand, lock_key] : {std::pair{"run", key}, {"once", once_key}}) {
    for (const auto& [ending, status] : {std::pair{"exit 3", 3}, {"kill -9 $$", 128 + SIGKILL}}) {
      auto child = start(job({subcommand, "--expire", "2s", "--grace", "1h"}, ending));
      ASSERT_TRUE(command_ends());
      EXPECT_TRUE(stays_held(lock_key)) << subcommand << ", " << ending;
      finish_step();
      EXPECT_EQ(status_of(child), status);
      EXPECT_FALSE(step_got_term());
      EXPECT_EQ(err(), "");
      EXPECT_EQ(redis.integer("EXISTS", lock_key, "once:" + name), 0);
    }
  }
}

TEST_F(FailedJob, KeepsTheLockForAStepWhoseParentHasBecomeADaemon) {
  auto child =
      start(job({"run", "--expire", "2s", "--grace", "1h"}, "exit 3",
                "(sh step.sh & exec setsid sh -c 'while [ -e step.sh ]; do sleep 0.1; done')"));
  ASSERT_TRUE(command_ends());
  EXPECT_TRUE(stays_held(key));
  finish_step();
  EXPECT_EQ(status_of(child), 3);
}

TEST_F(FailedJob, RunNamesAndLeavesAStepThatOutlastsTheGrace) {
  for (const auto* const grace : {"0", "200ms"}) {
    EXPECT_EQ(status_of(job({"run", "--grace", grace})), 3);
    EXPECT_THAT(err(), HasSubstr("continue without the lock: " + step_in_message()));
    EXPECT_TRUE(is_free());
    EXPECT_TRUE(is_alive(pid_in("step")));
    finish_step();
    EXPECT_FALSE(step_got_term());
  }
}

/// Without a grace, redis-lock can exit while the guardian is still reporting the step.
TEST_F(FailedJob, RunLeavesItsStepWhicheverProcessEndsFirst) {
  for (int run = 0; run < 300 && !HasFailure(); ++run) {
    EXPECT_EQ(status_of({"run", "--grace", "0", name, "--", "/bin/sh", "-c",
                         "sleep 60 & echo $! > step; exit 3"}),
              3);
    const int step = pid_in("step");
    ASSERT_TRUE(is_alive(step)) << "in run " << run;
    ::kill(step, SIGKILL);
  }
}

TEST_F(FailedJob, OnceNamesAndTerminatesAStepThatOutlastsTheGrace) {
  EXPECT_EQ(status_of(job({"once", "--grace", "1s"})), 3);
  EXPECT_THAT(err(), HasSubstr("are being ended: " + step_in_message()));
  EXPECT_TRUE(step_got_term());
  EXPECT_FALSE(is_alive(pid_in("step")));
  EXPECT_EQ(redis.integer("EXISTS", once_key, "once:" + name), 0);
}

TEST_F(FailedJob, NamesAtMostTenProcesses) {
  for (const auto& [count, end_of_line] : {std::pair{10, ")\n"}, {13, ") and 3 more\n"}}) {
    const auto steps = "for i in $(seq " + std::to_string(count) + "); do sleep 60 & done; exit 3";
    EXPECT_EQ(status_of({"once", "--grace", "200ms", name, "--", "/bin/sh", "-c", steps}), 3);
    const auto message = err();
    EXPECT_EQ(std::ranges::count(message, '('), 10) << message;
    EXPECT_THAT(message, ::testing::EndsWith(end_of_line));
  }
}

/// The standard error is a pipe or a terminal that redis-lock may not reopen, as after su.
class ForeignStandardError : public CommandTest {
 protected:
  /// Makes redis-lock write a line to `writer` that no pipe or terminal has room for. Nothing reads
  /// from `reader` until redis-lock has ended. Closes both descriptors.
  void expect_start_of_long_line(int reader, int writer) {
    ASSERT_EQ(::fchmod(writer, 0), 0);
    auto child = in_background([&] {
      constexpr int cap_dac_override = 1;
      ::prctl(PR_CAPBSET_DROP, cap_dac_override);  // root could reopen any file
      ::dup2(writer, STDERR_FILENO);
      return become({"run", name, "--", '/' + std::string(100'000, 'x')}, server.uri());
    });
    EXPECT_EQ(status_of(child), 126);
    EXPECT_TRUE(is_free());
    ::close(writer);
    std::string start(1000, '\0');
    EXPECT_GT(::read(reader, start.data(), start.size()), 0);
    EXPECT_THAT(start, StartsWith("redis-lock: /xxx"));
    ::close(reader);
  }
};

TEST_F(ForeignStandardError, DoesNotBlockAsAPipe) {
  std::array<int, 2> ends{};
  ASSERT_EQ(::pipe2(ends.data(), O_CLOEXEC), 0);
  expect_start_of_long_line(ends[0], ends[1]);
}

TEST_F(ForeignStandardError, DoesNotBlockAsATerminal) {
  int reader = -1, writer = -1;
  ASSERT_EQ(::openpty(&reader, &writer, nullptr, nullptr, nullptr), 0);
  expect_start_of_long_line(reader, writer);
}

TEST_F(FailedJob, IsNotAwaitedAfterASuccess) {
  for (const auto* const subcommand : {"run", "once"}) {
    EXPECT_EQ(status_of(job({subcommand, "--grace", "1h"}, "exit 0")), 0);
    EXPECT_EQ(err(), "");
    EXPECT_TRUE(is_alive(pid_in("step")));
    finish_step();
  }
}

TEST_F(FailedJob, NeitherAwaitsNorTerminatesADaemon) {
  // The second daemon leaves the session during the wait, and the third loses its parent then.
  const std::string await_command =
      "while [ -e /proc/$(cat command) ]; do sleep 0.01; done; sleep 0.3";
  for (const std::string& daemon :
       Words{"setsid sh step.sh",
             "sh -c 'echo $$ > step; " + await_command + "; exec setsid sh step.sh'",
             "(setsid sh step.sh & " + await_command + ')'}) {
    EXPECT_EQ(status_of(job({"once", "--grace", "1h"}, "exit 3", daemon)), 3) << daemon;
    EXPECT_EQ(err(), "");
    EXPECT_TRUE(is_alive(pid_in("step")));
    finish_step();
  }
}

TEST_F(FailedJob, NeedsNoSearchIfItLeavesNoProcess) {
  const std::ofstream marker{file("slow-listing")};
  program = "/usr/bin/env";
  for (const auto* const grace : {"0", "1h"}) {
    EXPECT_EQ(status_of({std::string{"LD_PRELOAD="} + REDIS_LOCK_FULL_HOST, REDIS_LOCK_COMMAND,
                         "once", "--grace", grace, name, "--", "false"}),
              1);
    EXPECT_EQ(err(), "");
  }
}

TEST_F(FailedJob, RunKeepsItsStatusAndItsStepAfterALossDuringTheWait) {
  auto child = start(job({"run", "--expire", "2s", "--grace", "1h"}));
  ASSERT_TRUE(command_ends() && stays_held(key));
  redis.command("DEL", key);
  EXPECT_EQ(status_of(child), 3);
  EXPECT_THAT(err(), AllOf(HasSubstr("was lost"), HasSubstr(step_in_message())));
  finish_step();
  EXPECT_FALSE(step_got_term());
}

TEST_F(FailedJob, OnceKeepsItsStatusAndTerminatesItsStepAfterALossDuringTheWait) {
  auto child = start(job({"once", "--expire", "2s", "--grace", "1h"}));
  ASSERT_TRUE(command_ends() && stays_held(once_key));
  redis.command("DEL", once_key);
  EXPECT_TRUE(exists("heard"));
  finish_step();
  EXPECT_EQ(status_of(child), 3);
}

TEST_F(FailedJob, OnceTerminatesItsStepBeforeALeaseThatCannotBeRenewedEnds) {
  auto child = start(job({"once", "--expire", "3s", "--grace", "1h"}));
  ASSERT_TRUE(command_ends() && stays_held(once_key));
  redis.command("ACL", "SETUSER", "default", "-@scripting");
  EXPECT_EQ(status_of(child), 3);
  EXPECT_TRUE(step_got_term());
  EXPECT_FALSE(is_alive(pid_in("step")));
}

TEST_F(FailedJob, StillReportsALossIfItLeavesNoProcess) {
  auto child = start(run({}, until_signalled() + "; exit 3"));
  ASSERT_TRUE(exists("ready"));
  redis.command("DEL", key);
  go();
  EXPECT_EQ(status_of(child), 75);
}

TEST_F(FailedJob, ReportsALossFromBeforeItsEndThoughAStepRemains) {
  const auto loses_lock = "redis-cli -s " + server.endpoint().unix_socket + " flushall; exit 3";
  for (auto words : {Words{"run"}, {"run", "--slots", "2"}, {"once"}}) {
    words.insert(words.end(), {"--expire", "1h", "--grace", "200ms"});
    EXPECT_EQ(status_of(job(words, loses_lock)), 75) << words[0] << ' ' << words[1];
    EXPECT_THAT(err(), HasSubstr("was lost before the command had ended"));
    finish_step();
  }
}

TEST_F(FailedJob, KeepsItsStatusAfterALossDuringTheWaitThatOnlyTheReleaseFinds) {
  auto child = start(job({"run", "--expire", "1h", "--grace", "1h"},
                         "until [ -e fail ]; do sleep 0.01; done; exit 3"));
  ASSERT_TRUE(exists("step"));
  redis.command("PEXPIRE", key, 600'000);
  std::ofstream{file("fail")}.close();
  ASSERT_TRUE(eventually([&] { return redis.integer("PTTL", key) > 600'000; })) << "no renewal";
  redis.command("DEL", key);
  finish_step();
  EXPECT_EQ(status_of(child), 3);
  EXPECT_THAT(err(), HasSubstr("was lost before the command's remaining processes had ended"));
}

TEST_F(FailedJob, TermDuringTheWaitTerminatesTheStepUnderTheLock) {
  auto child = start(job({"run", "--expire", "2s", "--grace", "1h"}));
  ASSERT_TRUE(command_ends() && stays_held(key));
  child.kill(SIGTERM);
  EXPECT_TRUE(exists("heard"));
  EXPECT_TRUE(stays_held(key));
  finish_step();
  EXPECT_EQ(status_of(child), 3);
}

TEST_F(FailedJob, CtrlCEndsTheWait) {
  auto terminal = on_terminal(job({"run", "--grace", "1h"}));
  ASSERT_TRUE(terminal.shows("Ctrl+C interrupts them"));
  terminal.type("\x03");
  EXPECT_TRUE(terminal.shows("continue without the lock: " + step_in_message()));
  EXPECT_EQ(terminal.exit_code(), 3);
  EXPECT_TRUE(is_free());
  finish_step();
}

TEST_F(FailedJob, TheCtrlCThatEndsTheCommandDoesNotEndTheWait) {
  auto terminal = on_terminal(
      job({"run", "--expire", "5m", "--grace", "1h"}, "trap 'exit 3' INT; touch ready; wait"));
  ASSERT_TRUE(exists("ready"));
  // While redis-lock is paused, both the signal and the end of the command arrive.
  const int guardian = parent_of(pid_in("command"));
  const int supervisor = parent_of(guardian);
  ASSERT_TRUE(reaches_state(supervisor, "sleeping"));
  ::kill(supervisor, SIGSTOP);
  ASSERT_TRUE(reaches_state(supervisor, "stopped"));
  terminal.type("\x03");
  EXPECT_TRUE(command_ends() && reaches_state(guardian, "sleeping"));
  ::kill(supervisor, SIGCONT);
  EXPECT_TRUE(terminal.shows("Ctrl+C interrupts them"));
  finish_step();
  EXPECT_EQ(terminal.exit_code(), 3);
  EXPECT_FALSE(terminal.has_shown("without the lock"));
}

TEST_F(FailedJob, ClosingTheTerminalAfterCtrlCOnlyEndsTheWait) {
  auto terminal = on_terminal(job({"run", "--grace", "1h"}, "touch ready; wait"));
  ASSERT_TRUE(exists("ready"));
  terminal.type("\x03");
  ASSERT_TRUE(terminal.shows("Ctrl+C interrupts them"));
  terminal.hang_up();
  EXPECT_TRUE(gets_free());
  EXPECT_TRUE(is_alive(pid_in("step")));
  finish_step();
  EXPECT_FALSE(step_got_term());
}

TEST_F(FailedJob, RunLeavesItsStepIfTheTerminalClosesDuringTheCleanupAfterCtrlC) {
  auto terminal = on_terminal(job({"run", "--grace", "200ms"},
                                  "trap 'trap \"exit 130\" HUP; touch cleans; wait' INT; "
                                  "touch ready; wait"));
  ASSERT_TRUE(exists("ready"));
  terminal.type("\x03");
  ASSERT_TRUE(exists("cleans"));
  terminal.hang_up();
  EXPECT_EQ(terminal.exit_code(), 130);
  EXPECT_TRUE(is_alive(pid_in("step")));
  finish_step();
  EXPECT_FALSE(step_got_term());
}

TEST_F(FailedJob, ClosingTheTerminalUnderTheCommandTerminatesAStepThatIgnoresHup) {
  auto terminal = on_terminal(job({"run", "--grace", "1h"}, "touch ready; wait"));
  ASSERT_TRUE(exists("ready"));
  terminal.hang_up();
  EXPECT_TRUE(eventually([&] { return step_got_term(); }));
  finish_step();
  EXPECT_TRUE(gets_free());
}

TEST_F(InShell, SuspendsTheWaitAfterAFailure) {
  shell.type(REDIS_LOCK_COMMAND " run --grace 1h job -- sh -c '(" + until_signalled() +
             ") & exit 3'\n");
  ASSERT_TRUE(shell.shows("Ctrl+C interrupts them"));
  shell.type("\x1a");
  EXPECT_TRUE(shell.shows("Stopped"));
  go();
  shell.type("fg; echo status $?\n");
  EXPECT_TRUE(shell.shows("status 3"));
}

}  // namespace
}  // namespace redis_lock_test
