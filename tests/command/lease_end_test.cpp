// No process of a job works past its lease, whatever redis-lock is doing when the renewals end.

#include <sys/stat.h>

#include <tuple>

#include "signalled_run.hpp"
#include "support/proxy.hpp"

namespace redis_lock_test {
namespace {

[[nodiscard]] bool gets_stopped(int pid) {
  return eventually([pid] { return is_stopped(pid); });
}

enum class RunPhase { running, after_term, leftovers, stopped };
enum class RenewalEnd { refused, unresponsive, killed };

/// A job without a terminal, whose grace is longer than its lease. Its step survives TERM and TSTP,
/// and appends to the file "work" until go() is called.
class LeasedJob : public SignalledRun {
 protected:
  LeasedJob() {
    std::ofstream{file("step")} << "trap 'touch signalled' TERM; trap '' TSTP; echo $$ > pid\n"
                                   "until [ -e go ]; do echo >> work || exit; sleep 0.01; done\n"
                                   "touch done";
  }
  ~LeasedJob() override { kill_job(); }

  /// Starts redis-lock, and waits for the step. The system discards TSTP for an orphaned process
  /// group, so a parent in another group waits for redis-lock, and exits with its status.
  void start_job(const std::string& script) {
    for (const auto* const each : {"pid", "supervisor", "signalled"})
      std::filesystem::remove(file(each));
    job.emplace(in_background([&] {
      Child child{[&] {
        ::setpgid(0, 0);
        std::ofstream{file("supervisor")} << ::getpid();
        ::setenv("LD_PRELOAD", preloaded, 1);
        return become(run({"--expire", "3s", "--grace", "1h"}, script), proxy.uri());
      }};
      return status_of(child);
    }));
    supervisor = pid_in("supervisor");
    step = pid_in("pid");
    if (supervisor == 0 || step == 0) throw std::runtime_error("the job has not started: " + err());
  }
  void start_job_in(RunPhase phase) {
    start_job(phase == RunPhase::leftovers ? "sh step; true" : "exec sh step");
    if (phase == RunPhase::running) return;
    if (phase == RunPhase::stopped) return stop_supervisor();
    ::kill(supervisor, SIGTERM);
    EXPECT_TRUE(exists("signalled"));
    // By the next renewal, redis-lock has seen whether the command has ended.
    EXPECT_TRUE(gets_renewed());
  }
  void stop_supervisor() const {
    ::kill(supervisor, SIGTSTP);
    EXPECT_TRUE(gets_stopped(supervisor));
  }
  void kill_job() {
    if (is_alive(step)) ::kill(step, SIGKILL);
    job.reset();
    EXPECT_TRUE(ends(supervisor));
  }
  [[nodiscard]] bool gets_renewed() {
    auto ttl = redis.integer("PTTL", key);
    return eventually([&] {
      const auto earlier = std::exchange(ttl, redis.integer("PTTL", key));
      return ttl > earlier;
    });
  }

  Proxy proxy{server.endpoint()};
  const char* preloaded = "";
  std::optional<Child> job;
  int supervisor = 0, step = 0;
};

class EndOfLease : public LeasedJob,
                   public ::testing::WithParamInterface<std::tuple<RunPhase, RenewalEnd>> {
 protected:
  /// Runs the job, and returns whether it has worked after the next holder got the lock.
  [[nodiscard]] bool overlaps_next_holder() {
    const auto [phase, end] = GetParam();
    start_job_in(phase);
    if (phase == RunPhase::stopped) {  // leave less than the guardian's own grace
      EXPECT_TRUE(eventually([this] { return redis.integer("PTTL", key) < 700; }));
    }
    switch (end) {
      case RenewalEnd::refused: redis.command("ACL", "SETUSER", "default", "-@scripting"); break;
      case RenewalEnd::unresponsive: proxy.pause(); break;
      case RenewalEnd::killed: ::kill(supervisor, SIGKILL); break;
    }
    EXPECT_TRUE(eventually([this] { return !redis.command("SET", key, "next", "NX").is_nil(); }));
    const auto work = std::filesystem::file_size(file("work"));
    std::this_thread::sleep_for(300ms);
    const bool overlaps = std::filesystem::file_size(file("work")) != work;

    kill_job();
    proxy.resume();
    redis.command("ACL", "SETUSER", "default", "+@all");
    redis.command("DEL", key);
    return overlaps;
  }
};

std::string name_of_cell(const ::testing::TestParamInfo<EndOfLease::ParamType>& cell) {
  const Words phases{"running", "after_term", "leftovers", "stopped"};
  const Words ends{"refused", "unresponsive", "killed"};
  const auto [phase, end] = cell.param;
  return phases.at(static_cast<std::size_t>(phase)) + '_' + ends.at(static_cast<std::size_t>(end));
}
INSTANTIATE_TEST_SUITE_P(
    , EndOfLease,
    ::testing::Combine(::testing::Values(RunPhase::running, RunPhase::after_term,
                                         RunPhase::leftovers, RunPhase::stopped),
                       ::testing::Values(RenewalEnd::refused, RenewalEnd::unresponsive,
                                         RenewalEnd::killed)),
    name_of_cell);

TEST_P(EndOfLease, StopsTheJobBeforeTheNextHolderBegins) {
  // The margin is 0.1 s, so a busy machine may be late. A missing safeguard fails each attempt.
  bool overlaps = true;
  for (int attempt = 0; attempt < 3 && overlaps; ++attempt) overlaps = overlaps_next_holder();
  EXPECT_FALSE(overlaps) << err();
}

TEST_F(LeasedJob, LeftoversKeepTheirGraceAndTheirLockEvenAfterTstp) {
  start_job_in(RunPhase::leftovers);
  ::kill(supervisor, SIGTSTP);
  for (int i = 0; i < 4; ++i) ASSERT_TRUE(gets_renewed());
  go();
  EXPECT_EQ(job->exit_code(), 128 + SIGTERM);
  EXPECT_TRUE(exists("done"));
}

TEST_F(LeasedJob, LeftoversKeepTheirGraceIfTheKeyIsDeleted) {
  start_job_in(RunPhase::leftovers);
  redis.command("DEL", key);
  std::this_thread::sleep_for(3s);  // the lease
  go();
  EXPECT_EQ(job->exit_code(), 75);
  EXPECT_TRUE(exists("done"));
}

TEST_F(LeasedJob, IsNotPausedAfterAShortStop) {
  start_job_in(RunPhase::stopped);
  ::kill(supervisor, SIGCONT);
  for (int i = 0; i < 4; ++i) ASSERT_TRUE(gets_renewed());
  ASSERT_TRUE(reaches_state(step, "sleeping"));
  go();
  EXPECT_EQ(job->exit_code(), 0);
}

TEST_F(LeasedJob, GetsTermIfRedisLockIsKilledDuringThePause) {
  start_job("exec nohup sh step");  // a stopped process group gets HUP when it becomes orphaned
  stop_supervisor();
  ASSERT_TRUE(gets_stopped(step));
  ::kill(supervisor, SIGKILL);
  EXPECT_TRUE(exists("signalled"));
}

TEST_F(LeasedJob, PausesAnOrphanWithoutWaitingForASearch) {
  preloaded = REDIS_LOCK_FULL_HOST;
  start_job("(sh step &); exec sleep 60");
  const std::ofstream marker{file("slow-listing")};
  stop_supervisor();
  EXPECT_TRUE(gets_stopped(step));
  std::filesystem::remove(file("slow-listing"));
}

TEST_F(LeasedJob, PausesAStepThatOnlyASearchFinds) {
  std::ofstream{file("job.py")}
      << "import subprocess, threading\n"
         "threading.Thread(target=subprocess.run, args=[['sh', 'step']]).start()\n";
  start_job("exec /usr/bin/python3 job.py");
  stop_supervisor();
  EXPECT_TRUE(gets_stopped(step));
}

TEST_F(LeasedJob, DoesNotPauseAWrapperThatStopsWithItsChild) {
  std::filesystem::create_symlink("/bin/sh", file("su"));
  start_job("trap '' TSTP; exec ./su -c 'sh step; true'");
  stop_supervisor();
  ASSERT_TRUE(gets_stopped(step));
  EXPECT_TRUE(reaches_state(parent_of(step), "sleeping"));
}

TEST_F(LeasedJob, PausesAWrapperThatHasNoChildYet) {
  std::filesystem::create_symlink("/bin/sh", file("su"));
  ASSERT_EQ(::mkfifo(file("login").c_str(), 0600), 0);
  start_job("trap '' TSTP; exec ./su -c 'echo $$ > pid; read line < login; sh step; true'");
  const int wrapper = step;
  stop_supervisor();
  EXPECT_TRUE(gets_stopped(wrapper));
  ::kill(supervisor, SIGCONT);
  EXPECT_EQ(job->exit_code(), 75);
}

/// A job on a terminal. Its steps have sessions of their own, as under su(1), so that neither
/// Ctrl+Z nor a signal for the job's process group reaches them.
class StepsInOtherSessions : public InShell {
 protected:
  StepsInOtherSessions() {
    std::ofstream{file("step")} << "echo $$ > $1; while [ -e step ]; do sleep 0.01; done";
  }
  ~StepsInOtherSessions() override {
    if (group > 0) ::kill(-group, SIGKILL);
    for (const int step : steps_) {
      if (is_alive(step)) ::kill(step, SIGKILL);
    }
  }

  /// Starts a script as the job, and returns the pid of the step that it calls "first".
  [[nodiscard]] int start_script(const std::string& script) {
    std::ofstream{file("job")} << "echo $$ > command; " << script;
    shell.type("LD_PRELOAD=" REDIS_LOCK_FULL_HOST " " REDIS_LOCK_COMMAND
               " run --expire 3s job -- sh job\n");
    const int command = pid_in("command");
    if (command == 0) throw std::runtime_error("the job has not started");
    group = ::getpgid(command);
    return await_step("first");
  }
  [[nodiscard]] int await_step(const std::string& step) {
    return steps_.emplace_back(pid_in(step));
  }

  int group = 0;

 private:
  std::vector<int> steps_;
};

TEST_F(StepsInOtherSessions, DoNotStayPausedIfTheShellKillsTheJob) {
  const int step = start_script("setsid sh step first; true");
  shell.type("\x1a");
  ASSERT_TRUE(gets_stopped(step));
  shell.type("kill -9 %1\n");
  std::filesystem::remove(file("step"));
  EXPECT_TRUE(ends(step));
}

/// With its option use_pty, sudo stops its own process group when its child is paused. The test
/// sends that signal, while the guardian is still searching for the second step.
TEST_F(StepsInOtherSessions, AreAllPausedAlthoughSudoStopsItsProcessGroup) {
  std::ofstream{file("job.py")} << "import subprocess, threading\n"
                                   "step = ['setsid', 'sh', 'step', 'second']\n"
                                   "threading.Thread(target=subprocess.run, args=[step]).start()\n";
  const int first = start_script("setsid sh step first & /usr/bin/python3 job.py");
  const int second = await_step("second");
  const std::ofstream marker{file("slow-listing")};
  shell.type("\x1a");
  ASSERT_TRUE(gets_stopped(first));
  ::kill(-group, SIGSTOP);
  std::filesystem::remove(file("slow-listing"));
  EXPECT_TRUE(gets_stopped(second));
}

/// A script under timeout(1), which Ctrl+Z does not reach, because it has another process group.
class AfterCtrlZ : public InShell {
 protected:
  void SetUp() override {
    std::ofstream{file("step")}
        << "trap 'trap \"\" TERM; sleep 0.2; touch cleaned; exit' TERM; trap '' HUP\n"
           "echo $$ > pid; while [ -e step ]; do sleep 0.01; done";
    shell.type(REDIS_LOCK_COMMAND " run --expire 3s job -- timeout 2h bash step\n");
    step = pid_in("pid");
    shell.type("\x1a");
    ASSERT_TRUE(gets_stopped(step));
  }
  void expect_cleanup_after_fg() {
    shell.type("fg; echo status:$?\n");
    EXPECT_TRUE(shell.shows("status:75"));
    EXPECT_TRUE(exists("cleaned"));
  }

  int step = 0;
};

TEST_F(AfterCtrlZ, ThePausedStepCleansUpAfterFg) { expect_cleanup_after_fg(); }

TEST_F(AfterCtrlZ, ThePausedStepIsTerminatedEvenIfTheCommandHasEnded) {
  const int command = parent_of(step);
  ::kill(command, SIGKILL);
  ASSERT_TRUE(eventually([command] { return ::kill(command, 0) != 0; }));
  expect_cleanup_after_fg();
}

}  // namespace
}  // namespace redis_lock_test
