// People stop a job by its name, its group or its tree, so that one signal reaches several of its
// processes. No step may then work beside the next holder. These tests choose the recipients as
// pkill would, but only among the processes of their own job.

#include <tuple>

#include "signalled_run.hpp"

namespace redis_lock_test {
namespace {

/// A job whose script "backup.sh" starts a step. The step survives TERM, and ends at go(). It also
/// survives HUP, which the kernel sends if a terminal closes or a stopped group becomes orphaned.
class StoppedJob : public SignalledRun {
 protected:
  StoppedJob() {
    std::ofstream{file("step.sh")} << "trap 'touch heard' TERM; trap '' HUP; echo $$ > step\n"
                                      "until [ -e go ]; do sleep 0.01; done";
  }
  ~StoppedJob() override { finish_step(); }

  /// Writes the script, which runs `prologue`, starts the step, and waits for it. Returns the
  /// arguments of redis-lock.
  [[nodiscard]] Words job_with(const std::string& prologue) const {
    for (const auto* const each : {"step", "heard", "go"}) std::filesystem::remove(file(each));
    std::ofstream{file("backup.sh")} << prologue << "\nsh step.sh & wait";
    return {"run", "--expire", "5m", "--grace", "1m", name, "--", "sh", "backup.sh"};
  }
  /// Waits until the step has started, and sets the pids of the job.
  void find_processes() {
    step = pid_in("step");
    if (step == 0) throw std::runtime_error("the job has not started: " + err());
    script = parent_of(step);
    guardian = parent_of(script);
    supervisor = parent_of(guardian);
  }
  /// Signals redis-lock and then the script. Keeps redis-lock paused until the guardian has reported
  /// the end of the script, so that redis-lock finds that report before it reads its own signal.
  void signal_both(int for_supervisor, int for_script) const {
    ASSERT_TRUE(reaches_state(supervisor, "sleeping"));
    ::kill(supervisor, SIGSTOP);
    ASSERT_TRUE(reaches_state(supervisor, "stopped"));
    ::kill(supervisor, for_supervisor);
    ::kill(script, for_script);
    EXPECT_TRUE(eventually([this] { return proc_file(script, "stat").empty(); }));
    EXPECT_TRUE(reaches_state(guardian, "sleeping"));
    ::kill(supervisor, SIGCONT);
  }
  /// Returns whether the step gets TERM while the lock is still held.
  [[nodiscard]] bool is_terminated_under_the_lock() {
    return eventually([this] { return std::filesystem::exists(file("heard")) || is_free(); }) &&
           !is_free();
  }
  void finish_step() {
    go();
    if (step != 0) (void)ends(std::exchange(step, 0));
  }

  int supervisor = 0, guardian = 0, script = 0, step = 0;
};

TEST_F(StoppedJob, EndsItsStepIfTheScriptEndsBeforeTheSignalIsRead) {
  for (const auto& [prologue, signal, status] : {std::tuple{"", SIGTERM, 128 + SIGTERM},
                                                 {"trap 'exit 0' TERM", SIGTERM, 0},
                                                 {"", SIGHUP, 128 + SIGHUP},
                                                 {"trap 'exit 129' HUP", SIGHUP, 129},
                                                 {"", SIGINT, 128 + SIGINT},
                                                 {"ulimit -c 0", SIGQUIT, 128 + SIGQUIT},
                                                 {"", SIGUSR1, 128 + SIGUSR1}}) {
    SCOPED_TRACE(prologue + (", signal " + std::to_string(signal)));
    auto job = start(job_with(prologue));
    find_processes();
    signal_both(signal, signal);
    EXPECT_TRUE(is_terminated_under_the_lock());
    finish_step();
    EXPECT_EQ(status_of(job), status);
    EXPECT_TRUE(is_free());
  }
}

TEST_F(StoppedJob, EndsItsStepAfterAnUnreadTermOnATerminal) {
  auto terminal = on_terminal(job_with("trap 'exit 3' TERM"));
  find_processes();
  signal_both(SIGTERM, SIGTERM);
  EXPECT_TRUE(is_terminated_under_the_lock());
  finish_step();
  EXPECT_EQ(terminal.exit_code(), 3);
}

TEST_F(StoppedJob, KeepsItsStepIfTheUnreadSignalHasNotEndedTheScript) {
  for (const auto& [signal, status] :
       {std::pair{SIGWINCH, 0}, {SIGHUP, 0}, {SIGCHLD, 128 + SIGCHLD}}) {
    SCOPED_TRACE(signal);
    auto job = start(job_with("trap 'exit " + std::to_string(status) + "' USR2"));
    find_processes();
    signal_both(signal, SIGUSR2);
    EXPECT_FALSE(is_terminated_under_the_lock());
    EXPECT_TRUE(is_alive(step));
    finish_step();
    EXPECT_EQ(job.exit_code(), status);
  }
}

TEST_F(StoppedJob, EndsItsStepAfterAKillByNameOrByArguments) {
  for (const auto& [shown_in, pattern] : {std::pair{"comm", "redis-lock"},
                                          {"comm", "lock"},
                                          {"cmdline", "redis-lock"},
                                          {"cmdline", "the-lock"},
                                          {"cmdline", "backup.sh"}}) {
    SCOPED_TRACE(std::string(pattern) + " in " + shown_in);
    auto job = start(job_with(""));
    find_processes();
    std::vector<int> recipients;
    for (const int pid : {supervisor, guardian, script, step}) {
      if (proc_file(pid, shown_in).contains(pattern)) recipients.push_back(pid);
    }
    for (const int pid : recipients) ::kill(pid, SIGSTOP);  // none may react before all are killed
    for (const int pid : recipients) ::kill(pid, SIGKILL);
    EXPECT_EQ(death_of(job), SIGKILL);
    ASSERT_TRUE(is_terminated_under_the_lock());
    finish_step();
    redis.command("DEL", key);
  }
}

TEST_F(StoppedJob, RenamesOnlyTheGuardianWhateverTheLengthOfItsFirstArgument) {
  using namespace std::string_literals;
  const auto command = "sh\0backup.sh\0two  words\0\0"s;
  for (const auto& first : {""s, "r"s, "redis-lock"s}) {
    SCOPED_TRACE(first);
    auto words = job_with("");
    words.insert(words.end(), {"two  words", ""});
    words.insert(words.begin(), {"-c", R"(exec -a "$0" "$@")", first, REDIS_LOCK_COMMAND});
    program = "/bin/bash";
    auto job = start(words);
    find_processes();

    EXPECT_EQ(proc_file(guardian, "comm"), "guardian\n");
    const auto shown = proc_file(guardian, "cmdline");
    EXPECT_EQ(shown.substr(0, shown.find_last_not_of('\0') + 1), "guardian");
    EXPECT_EQ(proc_file(supervisor, "comm"), "redis-lock\n");
    EXPECT_THAT(proc_file(supervisor, "cmdline"),
                AllOf(StartsWith(first + "\0run\0"s), ::testing::EndsWith(command)));
    EXPECT_EQ(proc_file(script, "cmdline"), command);
    EXPECT_THAT(proc_file(script, "environ"), StartsWith(proc_file(supervisor, "environ")));
    finish_step();
    EXPECT_EQ(job.exit_code(), 0);
  }
}

}  // namespace
}  // namespace redis_lock_test
