// What a supervisor, a terminal or a failure does to redis-lock run, and what must hold then.

#include <sys/time.h>
#include <termios.h>

#include <cstdlib>
#include <fstream>

#include "signalled_run.hpp"

namespace redis_lock_test {
namespace {

// The lock is lost.

TEST_F(SignalledRun, EndsTheCommandEvenIfNobodyReadsStandardError) {
  for (const bool is_pipe_full : {true, false}) {  // or else closed
    std::filesystem::remove(file("pid"));
    int ends_of_pipe[2];
    ASSERT_EQ(::pipe2(ends_of_pipe, O_CLOEXEC | O_NONBLOCK), 0);
    const std::string page(4096, '.');
    while (is_pipe_full && ::write(ends_of_pipe[1], page.data(), page.size()) > 0) {
    }
    ::fcntl(ends_of_pipe[1], F_SETFL, 0);
    Child child{[&] {
      ::setsid();
      ::dup2(ends_of_pipe[1], STDERR_FILENO);
      return become(harsh(stubborn("pid")), server.uri());
    }};
    if (!is_pipe_full) ::close(ends_of_pipe[0]);
    const auto command = pid_in("pid");
    redis.command("DEL", key);
    EXPECT_EQ(child.exit_code(), 75);
    EXPECT_TRUE(ends(command));
    if (is_pipe_full) ::close(ends_of_pipe[0]);
    ::close(ends_of_pipe[1]);
  }
}

TEST_F(SignalledRun, EndsTheCommandThoughTheTerminalStopsOutput) {
  OnTerminal terminal{[&] {
    termios modes{};
    ::tcgetattr(0, &modes);
    modes.c_lflag |= TOSTOP;
    ::tcsetattr(0, TCSANOW, &modes);
    const pid_t pid = ::fork();
    if (pid == 0) {
      ::setpgid(0, 0);
      ::_exit(become(harsh(stubborn("pid")), server.uri()));
    }
    ::setpgid(pid, pid);
    int status = 0;
    ::waitpid(pid, &status, WUNTRACED);
    return WIFSTOPPED(status) ? 200 : WEXITSTATUS(status);
  }};
  const auto command = pid_in("pid");
  redis.command("DEL", key);
  EXPECT_EQ(terminal.exit_code(), 75);
  EXPECT_TRUE(ends(command));
}

TEST_F(SignalledRun, EndsTheCommandsChildrenOnATerminal) {
  auto terminal = on_terminal(harsh(stubborn_child() + stubborn("pid")));
  const auto command = pid_in("pid"), child = pid_in("child");
  redis.command("DEL", key);
  EXPECT_EQ(terminal.exit_code(), 75);
  EXPECT_TRUE(ends(command));
  EXPECT_TRUE(ends(child));
}

TEST_F(SignalledRun, EndsLeftoverProcessesButNotDaemons) {
  // A daemon has a session of its own, and its parent has ended.
  auto child = start(harsh(stubborn_child() +
                           "(setsid sh -c 'echo $$ > new; mv new daemon; exec sleep 60' &); wait"));
  const auto left = pid_in("child"), daemon = pid_in("daemon");
  ASSERT_TRUE(eventually([&] { return parent_of(parent_of(daemon)) == child.pid(); }));
  redis.command("DEL", key);
  EXPECT_EQ(child.exit_code(), 75);
  EXPECT_TRUE(ends(left));
  EXPECT_TRUE(is_alive(daemon));
  ::kill(daemon, SIGKILL);
}

TEST_F(SignalledRun, EndsProcessesInAnotherSession) {
  // Their parents end at TERM, as those of `su -c` and `cron -f` do.
  std::ofstream{file("service.sh")} << stubborn_child() << "wait";
  for (const std::string script : {"exec setsid sh service.sh", "setsid -w sh service.sh; true"}) {
    std::filesystem::remove(file("child"));
    auto child = start(harsh(script));
    const auto worker = pid_in("child");
    redis.command("DEL", key);
    EXPECT_EQ(child.exit_code(), 75) << script;
    EXPECT_TRUE(ends(worker)) << script;
  }
}

TEST_F(SignalledRun, EndsTheProcessTreeIfRedisLockIsKilled) {
  auto child = start(harsh(stubborn_child() + stubborn("pid")));
  const auto command = pid_in("pid"), grandchild = pid_in("child");
  child.kill(SIGKILL);
  EXPECT_TRUE(ends(command));
  EXPECT_TRUE(ends(grandchild));
}

TEST_F(SignalledRun, EndsTheProcessTreeIfTheGuardianIsKilled) {
  for (const bool has_reported_start : {true, false}) {
    for (const auto* const each : {"pid", "child"}) std::filesystem::remove(file(each));
    if (!has_reported_start) ::setenv("LD_PRELOAD", REDIS_LOCK_INHERITED_PIPE, 1);
    auto child = start(harsh(stubborn_child() + stubborn("pid"), "10s"));
    ::unsetenv("LD_PRELOAD");
    const auto command = pid_in("pid"), grandchild = pid_in("child");
    const auto guardian = parent_of(command);
    ASSERT_NE(guardian, child.pid());
    ::kill(guardian, SIGKILL);
    EXPECT_EQ(child.exit_code(), 71);
    EXPECT_TRUE(ends(command)) << has_reported_start;
    EXPECT_TRUE(ends(grandchild)) << has_reported_start;
    EXPECT_TRUE(is_free());
  }
}

TEST_F(SignalledRun, HasEndedTheCommandWhenTheLeaseEnds) {
  bool in_time = false;
  for (int attempt = 0; attempt < 3 && !in_time; ++attempt) {  // a busy machine may be late
    RedisServer frozen;
    std::filesystem::remove(file("ready"));
    auto child = start(run({"--expire", "1500ms", "--grace", "10s"},
                           "trap '' TERM; touch ready; "
                           "while :; do date +%s%3N > new && mv new beat; sleep 0.01; done"),
                       frozen.uri());
    ASSERT_TRUE(exists("ready"));
    frozen.pause();
    const auto paused = std::chrono::system_clock::now().time_since_epoch();
    EXPECT_EQ(child.exit_code(), 75);
    const milliseconds last_beat{std::stoll(content_of(file("beat")))};
    in_time = last_beat < paused + 1500ms;
    EXPECT_THAT(err(), HasSubstr("cannot be renewed"));
    frozen.resume();
  }
  EXPECT_TRUE(in_time);
}

/// A host on which a search of /proc lasts for as long as the test wants: see full_host.cpp.
class FullHost : public SignalledRun {
 protected:
  /// Starts a command that survives TERM, and two children that have their own sessions. The main
  /// thread starts `step`. Another thread starts `worker`, so that only a search finds it.
  [[nodiscard]] Child start_job(const std::string& grace) {
    std::ofstream{file("job.py")} << R"(
import os, signal, subprocess, threading
def start(name):
  subprocess.run(["setsid", "sh", "-c", f"trap '' TERM; echo $$ > {name}; exec sleep 60"])
signal.signal(signal.SIGTERM, lambda *_: open("heard", "w"))
open("pid", "w").write(str(os.getpid()))
threading.Thread(target=start, args=["worker"]).start()
start("step"))";
    ::setenv("LD_PRELOAD", REDIS_LOCK_FULL_HOST, 1);
    auto job = start(
        run({"--expire", "3s", "--grace", grace}, "LD_PRELOAD= exec /usr/bin/python3 job.py"));
    ::unsetenv("LD_PRELOAD");
    command = pid_in("pid");
    step = pid_in("step");
    worker = pid_in("worker");
    return job;
  }
  void slow_down(const std::string& what) { std::ofstream{marker = file("slow-" + what)}; }
  void refuse_renewals() { redis.command("ACL", "SETUSER", "default", "-@scripting"); }
  /// Waits until the process has ended or is paused.
  [[nodiscard]] static bool stops_working(int pid) {
    return eventually([pid] { return !is_alive(pid) || is_stopped(pid); });
  }
  void expect_all_to_end_after_the_search(Child& job, int status = 75) {
    std::filesystem::remove(marker);
    EXPECT_EQ(status_of(job), status) << err();
    EXPECT_TRUE(ends(command));
    EXPECT_TRUE(ends(step));
    EXPECT_TRUE(ends(worker)) << "it must not be taken for a daemon";
  }

  int command = 0, step = 0, worker = 0;
  std::string marker;
};

TEST_F(FullHost, StopsTheCommandAndItsStepWithoutASearch) {
  auto job = start_job("1s");
  slow_down("listing");
  refuse_renewals();
  EXPECT_TRUE(stops_working(step));
  EXPECT_TRUE(stops_working(command));
  expect_all_to_end_after_the_search(job);
}

TEST_F(FullHost, SearchesForTheJobBeforeOlderProcesses) {
  auto job = start_job("3s");
  slow_down("stat");
  redis.command("DEL", key);
  EXPECT_TRUE(stops_working(worker > command ? worker : command));  // pids can wrap around
  expect_all_to_end_after_the_search(job);
}

TEST_F(FullHost, StopsWhatAnEarlierSearchHasFound) {
  auto job = start_job("3s");
  redis.command("DEL", key);
  EXPECT_TRUE(exists("heard"));
  slow_down("listing");
  EXPECT_TRUE(stops_working(worker));
  expect_all_to_end_after_the_search(job);
}

TEST_F(FullHost, StopsTheCommandDuringTheSearchForAForwardedSignal) {
  auto job = start_job("1s");
  slow_down("stat");
  job.kill(SIGWINCH);
  EXPECT_TRUE(exists("searching"));
  for (int i = 0; i < 1000; ++i) job.kill(SIGRTMIN);  // more than fit the socket to the guardian
  refuse_renewals();
  EXPECT_TRUE(stops_working(command));
  expect_all_to_end_after_the_search(job);
}

TEST_F(FullHost, StopsTheCommandIfRedisLockIsKilledDuringASearch) {
  auto job = start_job("100ms");
  slow_down("stat");
  job.kill(SIGWINCH);
  EXPECT_TRUE(exists("searching"));
  job.kill(SIGKILL);
  EXPECT_TRUE(stops_working(command));
  expect_all_to_end_after_the_search(job, 128 + SIGKILL);
}

TEST_F(FullHost, ReadsAFileForEachThreadOnlyUnderHidepid) {
  auto job = start_job("0");
  slow_down("children");
  refuse_renewals();
  EXPECT_TRUE(eventually(
      [this] { return !is_alive(worker) || std::filesystem::exists(file("searching")); }));
  EXPECT_EQ(is_alive(worker),
            content_of("/proc/self/mounts").find("hidepid=") != std::string::npos);
  expect_all_to_end_after_the_search(job);
}

/// As if the command ran as another user, by sudo or a set-user-ID bit.
class CommandOfAnotherUser : public SignalledRun {
 protected:
  CommandOfAnotherUser() { ::setenv("LD_PRELOAD", REDIS_LOCK_REFUSED_KILL, 1); }
  ~CommandOfAnotherUser() override { ::unsetenv("LD_PRELOAD"); }
};

TEST_F(CommandOfAnotherUser, IsReportedIfItCannotBeSignalled) {
  auto child = start(run({}, until_signalled() + "; exit 5"));
  ASSERT_TRUE(exists("ready"));
  child.kill(SIGTERM);
  EXPECT_TRUE(eventually([this] { return err().find("signal 15 may not") != std::string::npos; }));
  go();
  EXPECT_EQ(child.exit_code(), 5);
}

TEST_F(CommandOfAnotherUser, GivesStatus77IfItCannotBeTerminated) {
  auto child = start(harsh(until_signalled()));
  ASSERT_TRUE(exists("ready"));
  redis.command("DEL", key);
  EXPECT_EQ(child.exit_code(), 77);
  EXPECT_THAT(err(), HasSubstr("could not be ended: sh (pid "));
  go();
}

TEST_F(SignalledRun, DoesNotStartTheCommandAfterASignal) {
  held_by_somebody();
  auto child = start(run({}, "touch ran"));
  ASSERT_TRUE(gets_waiters());
  child.pause();
  released_by_somebody();
  child.kill(SIGINT);
  child.resume();
  EXPECT_EQ(death_of(child), SIGINT);
  EXPECT_FALSE(std::filesystem::exists(file("ran")));
  EXPECT_TRUE(is_free());
}

// Signals.

TEST_F(SignalledRun, DiesOfTheSignalThatEndsItsCommand) {
  for (const int signal : {SIGTERM, SIGINT, SIGQUIT, SIGSEGV, SIGKILL}) {
    auto child = start(run({}, "kill -" + std::to_string(signal) + " $$"));
    EXPECT_EQ(death_of(child), signal);
  }
  auto child = start(run({}, "exit 143"));
  EXPECT_EQ(child.exit_code(), 143) << "a status, though it looks like one";
  EXPECT_TRUE(is_free());
}

TEST_F(SignalledRun, KeepsIgnoredSignalsIgnored) {
  held_by_somebody();
  Child child{[&] {
    for (const int signal : {SIGINT, SIGHUP}) ::signal(signal, SIG_IGN);
    return become(run({}, "kill -INT $$; kill -HUP $$; exit 3"), server.uri());
  }};
  ASSERT_TRUE(gets_waiters());
  for (const int signal : {SIGINT, SIGHUP}) child.kill(signal);
  released_by_somebody();
  EXPECT_EQ(child.exit_code(), 3);
}

TEST_F(SignalledRun, ForwardsSigintAsABackgroundJobOfAScript) {
  // Behind &, a shell without job control ignores INT and QUIT.
  const auto in_script = [&](const std::string& options, const std::string& command) {
    return in_background([&] {
      ::setenv("REDIS_URL", server.uri().c_str(), 1);
      const auto line = std::string(REDIS_LOCK_COMMAND) + " run " + name + " -- " + command;
      std::filesystem::current_path(folder);
      return execute({"/bin/sh", "-c", options + line + " & echo $! > pid; wait $!"});
    });
  };
  std::ofstream{file("catches.sh")}
      << "trap 'exit 7' INT; touch ready; while :; do sleep 0.01; done";
  auto running = in_script("", "sh catches.sh");
  ASSERT_TRUE(exists("ready"));
  ::kill(pid_in("pid"), SIGINT);
  EXPECT_EQ(running.exit_code(), 7);

  std::filesystem::remove(file("pid"));
  held_by_somebody();
  auto waiting = in_script("", "true");
  ASSERT_TRUE(gets_waiters());
  ::kill(pid_in("pid"), SIGINT);
  EXPECT_EQ(waiting.exit_code(), 128 + SIGINT);
}

TEST_F(SignalledRun, PassesOnAnIgnoredSignalThatItsCommandHandles) {
  const std::string count = R"(
import signal, sys, time
signal.signal(signal.SIGHUP, lambda *_: sys.exit(7))
open("ready", "w")
time.sleep(60))";
  Child child{[&] {
    ::signal(SIGHUP, SIG_IGN);  // as nohup does
    return become({"run", name, "--", "python3", "-c", count}, server.uri());
  }};
  ASSERT_TRUE(exists("ready"));
  child.kill(SIGHUP);
  EXPECT_EQ(child.exit_code(), 7);
}

/// A command with a step, `./step`, that counts the signals which it gets until go(). A wrapper
/// such as timeout(1) cannot forward a signal that arrives before fork() has returned the step's
/// pid. The step is therefore ready only once its parent sleeps, and so is past fork().
class RunningStep : public SignalledRun {
 protected:
  RunningStep() {
    write_program("step", R"(
for number in (signal.SIGTERM, signal.SIGINT):
  signal.signal(number, lambda *_: open("heard", "w"))
count, counted = os.pipe2(os.O_NONBLOCK)
signal.set_wakeup_fd(counted)
signal.alarm(60)
while ") S " not in open(f"/proc/{os.getppid()}/stat").read(): time.sleep(0.01)
open("ready", "w")
while not os.path.exists("go"): time.sleep(0.01)
os.write(counted, b".")
open("new", "w").write(str(len(os.read(count, 100)) - 1))
os.rename("new", "told"))");
  }

  void write_program(const std::string& base, const std::string& python) const {
    std::ofstream{file(base)} << "#!/usr/bin/python3 -S\nimport os, signal, time" << python;
    std::filesystem::permissions(file(base), std::filesystem::perms::owner_all);
  }
  [[nodiscard]] Child started(const Words& words) const {
    for (const auto* const each : {"ready", "heard", "go", "told"})
      std::filesystem::remove(file(each));
    auto child = start(words);
    EXPECT_TRUE(exists("ready")) << err();
    return child;
  }
  /// Returns how often the step was told. One signal too many has a moment to arrive.
  [[nodiscard]] std::string times_signalled(bool is_expected) const {
    if (is_expected && !exists("heard")) return "never";
    std::this_thread::sleep_for(100ms);
    go();
    return exists("told") ? content_of(file("told")) : "killed";
  }
};

TEST_F(RunningStep, IsSignalledAtMostOnce) {
  const std::string traps = "trap 'echo stop' TERM INT; ", step = "./step; true";
  for (const auto& [script, times] :
       {std::pair{traps + step, 0}, {"timeout 60 " + step, 1}, {step, 1}}) {
    for (const std::string shell : {"/bin/sh", "/bin/bash"}) {
      for (const int signal : {SIGTERM, SIGINT}) {
        auto child = started({"run", name, "--", shell, "-c", script});
        child.kill(signal);
        EXPECT_EQ(times_signalled(times > 0), std::to_string(times))
            << shell << ": " << script << ", " << signal;
        (void)child.wait();
      }
    }
  }
}

TEST_F(RunningStep, IsNotSignalledIfAShellUnderTimeoutTrapsTheSignal) {
  auto child = started({"run", name, "--", "timeout", "-s", "KILL", "60", "sh", "-c",
                        "trap 'exit 3' TERM; ./step; while :; do sleep 0.01; done"});
  child.kill(SIGTERM);
  EXPECT_EQ(times_signalled(false), "0");
  EXPECT_EQ(child.exit_code(), 3);
}

TEST_F(RunningStep, IsNotSignalledIfItsParentHandlesTheSignal) {
  const std::string step = "\nstep = os.spawnl(os.P_NOWAIT, './step', 'step')";
  const std::string block = "\nsignal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])";
  const std::string says = "\nopen('takes', 'w').write(str(os.getpid()))";
  const std::string waits = "\nos.waitpid(step, 0)\nos._exit(0)";
  // Python itself catches INT, and not TERM.
  const std::string plain = "\nsignal.signal(signal.SIGINT, signal.SIG_DFL)";
  for (const auto& way :
       {"\nsignal.signal(signal.SIGINT, lambda *_: 0)" + says, plain + block + says,
        plain + block + says + "\nsignal.sigwait([signal.SIGINT])"}) {
    std::filesystem::remove(file("takes"));
    write_program("parent", step + way + waits);
    auto child = started({"run", name, "--", "./parent"});
    const auto sleeps_in = "/proc/" + std::to_string(pid_in("takes")) + "/wchan";
    ASSERT_TRUE(eventually([&] { return content_of(sleeps_in).find("wait") != way.npos; })) << way;
    child.kill(SIGINT);
    EXPECT_EQ(times_signalled(false), "0") << way;
    EXPECT_EQ(child.exit_code(), 0) << way;
  }
}

TEST_F(RunningStep, IsSignalledOnceUnderAWrapper) {
  // What timeout(1) does, so slowly that the step can tell the signals apart.
  const std::string wrapper = R"(
def pass_on(number, frame):
  signal.signal(number, signal.SIG_IGN)
  for receiver, sent in (step, number), (0, number), (0, signal.SIGCONT):
    os.kill(receiver, sent)
    time.sleep(0.02)
os.setpgid(0, 0)
signal.signal(signal.SIGTERM, pass_on)
step = os.spawnl(os.P_NOWAIT, "./step", "step")
os.waitpid(step, 0))";
  for (const auto* const each : {"timeout", "sudo"}) write_program(each, wrapper);
  for (const auto& words : {run({}, "exec ./timeout"), run({}, "exec ./sudo"),
                            run({"--single-child"}, "exec ./timeout")}) {
    auto child = started(words);
    child.kill(SIGTERM);
    EXPECT_EQ(times_signalled(true), "1") << words[1] << ' ' << words.back();
    EXPECT_EQ(child.exit_code(), 0);
  }
  auto child = started(run({"--expire", "3s"}, "exec ./sudo"));
  redis.command("DEL", key);
  EXPECT_EQ(times_signalled(true), "1") << "after a loss";
  EXPECT_EQ(child.exit_code(), 75);
}

TEST_F(RunningStep, IsKilledByTimeoutWithKillAfter) {
  for (const std::string options : {"-k 0.1", "-s TERM --kill-after=0.1"}) {
    auto child = started(run({}, "exec timeout " + options + " 600 ./step"));
    child.kill(SIGTERM);
    EXPECT_EQ(death_of(child), SIGKILL) << options;
  }
}

TEST_F(RunningStep, EndsBeforeTheLockIsReleased) {
  // Each shell ends at the signal. All but the first catch it, and do not pass it on.
  for (const auto& [script, signal] : {std::pair{"./step; true", SIGTERM},
                                       {"trap true EXIT; ./step; true", SIGTERM},
                                       {"trap true EXIT; ./step; true", SIGHUP},
                                       {"trap 'exit 143' TERM; setsid ./step & wait", SIGTERM}}) {
    auto child = started({"run", "--grace", "1m", name, "--", "bash", "-c", script});
    child.kill(signal);
    ASSERT_TRUE(exists("heard")) << script;
    std::this_thread::sleep_for(100ms);  // a release that is too early has a moment, too
    EXPECT_FALSE(is_free()) << script;
    EXPECT_EQ(times_signalled(true), "1") << script;
    EXPECT_EQ(status_of(child), 128 + signal) << script;
    EXPECT_TRUE(is_free());
  }
}

TEST_F(RunningStep, IsEndedThoughItsFirstThreadHasEnded) {
  write_program("threads", R"(
import ctypes, threading
def work():
  while ") Z " not in open("/proc/self/stat").read(): time.sleep(0.01)
  open("pid", "w").write(str(os.getpid()))
  open("ready", "w")
  time.sleep(60)
threading.Thread(target=work).start()
ctypes.CDLL(None).pthread_exit(None))");
  auto child = started(harsh("./threads; true", "3s"));
  const auto status = "/proc/" + std::to_string(pid_in("pid")) + "/status";
  redis.command("DEL", key);
  EXPECT_EQ(child.exit_code(), 75);
  EXPECT_THAT(content_of(status), Not(HasSubstr("Threads:\t2")));
}

TEST_F(SignalledRun, IsEndedByAnAlarmThatItInherits) {
  const auto with_alarm = [&](const std::string& script) {
    return Child{[&] {
      ::setsid();
      const itimerval soon_once{{0, 0}, {0, 300'000}};
      ::setitimer(ITIMER_REAL, &soon_once, nullptr);
      return become(run({}, script), server.uri());
    }};
  };
  auto running = with_alarm("sleep 60");
  EXPECT_EQ(death_of(running), SIGALRM);
  EXPECT_TRUE(is_free());
  held_by_somebody();
  auto waiting = with_alarm("true");
  EXPECT_EQ(death_of(waiting), SIGALRM);
}

TEST_F(SignalledRun, ReleasesTheLockAtAnySignal) {
  for (const int signal : {SIGPWR, SIGXCPU, SIGXFSZ, SIGVTALRM, SIGPROF, SIGIO, SIGPIPE, SIGSTKFLT,
                           SIGRTMIN, SIGRTMIN + 5, SIGRTMAX}) {
    std::filesystem::remove(file("ready"));
    auto child = start(run({}, "touch ready; exec sleep 60"));
    ASSERT_TRUE(exists("ready"));
    child.kill(signal);
    EXPECT_EQ(death_of(child), signal);
    EXPECT_TRUE(is_free());
  }
}

TEST_F(SignalledRun, EndsWithItsTerminal) {
  auto terminal = on_terminal(run({}, "echo $$ > new; mv new pid; exec sleep 60"));
  const auto command = pid_in("pid");
  terminal.hang_up();
  EXPECT_TRUE(ends(command));
  EXPECT_TRUE(gets_free());
}

TEST_F(SignalledRun, PassesTheTerminalsSignalsToACommandOfAnotherGroup) {
  auto terminal =
      on_terminal({"run", name, "--", "timeout", "60", "sh", "-c", "echo ready; exec sleep 60"});
  ASSERT_TRUE(terminal.shows("ready"));
  terminal.type("\x03");
  EXPECT_TRUE(gets_free());
}

TEST_F(SignalledRun, SingleChildSignalsOnlyTheCommandAndEndsLeftoverProcesses) {
  const std::string rest =
      "sh -c 'trap \"touch heard; exit\" TERM; touch ready; while :; do sleep 0.01; done' & ";
  auto child =
      start(run({"--single-child"},
                "trap 'touch told' TERM; " + rest +
                    "until [ -e go ]; do sleep 0.01; done; [ -e heard ] && exit 6; exit 5"));
  ASSERT_TRUE(exists("ready"));
  child.kill(SIGTERM);
  ASSERT_TRUE(exists("told"));
  EXPECT_FALSE(is_free());
  go();
  EXPECT_EQ(child.exit_code(), 5);
  EXPECT_TRUE(std::filesystem::exists(file("heard"))) << "before the lock is free";
}

// PID 1 of a container.

class RunAsInit : public CommandTest {
 protected:
  void SetUp() override {
    auto probe = container("exit 0");
    if (probe.exit_code() != 0) GTEST_SKIP() << "no PID namespace can be made here: " << err();
  }
  /// Starts this script of the shell as PID 1, with a /proc of its own, or that of the machine.
  [[nodiscard]] Child container(const std::string& script, bool with_proc = true) const {
    Words words{"/usr/bin/unshare", "--pid", "--fork", "--kill-child"};
    if (with_proc) words.emplace_back("--mount-proc");
    if (::geteuid() != 0) words.insert(words.end(), {"--user", "--map-root-user"});
    words.insert(words.end(), {"/bin/sh", "-c", "cd " + folder + "; " + script});
    return in_background([&] {
      ::setenv("REDIS_URL", server.uri().c_str(), 1);
      ::setenv("COMMAND", REDIS_LOCK_COMMAND, 1);
      return execute(words);
    });
  }
};

/// A /proc with `hidepid`, as under systemd's ProtectProc=invisible. It hides `./hidden-sh`, because
/// a process may not trace a program that it may not read.
class HiddenProcesses : public RunAsInit {
 protected:
  /// Starts `redis-lock run` for `command` without capabilities, and then runs the script `then`.
  [[nodiscard]] Child run_job(const std::string& command, const std::string& then) const {
    const std::string exempt_group = ::geteuid() == 0 ? ",gid=65534" : "";  // by default root's
    return container("mount -t proc -o hidepid=2" + exempt_group +
                     " proc /proc && cp /bin/sh hidden-sh && chmod 111 hidden-sh || exit 1; "
                     "setpriv --bounding-set -all --inh-caps -all $COMMAND run --expire 2s "
                     "--grace 100ms " +
                     name + " -- " + command + " & job=$!; " + then);
  }
};

TEST_F(HiddenProcesses, AreEndedIfTheLockIsLost) {
  std::ofstream{file("step")}
      << "trap '' TERM; echo $$ > pid; touch ready; while :; do sleep 1; done";
  std::ofstream{file("in_thread.py")}
      << "import subprocess, threading\n"
         "threading.Thread(target=subprocess.run, args=[['./hidden-sh', 'step']]).start()\n";
  for (const auto* const command :
       {"sh -c './hidden-sh step; true'", "./hidden-sh -c './hidden-sh step; true'",
        "/usr/bin/python3 in_thread.py"}) {
    std::filesystem::remove(file("ready"));
    std::filesystem::remove(file("hidden-sh"));
    auto child =
        run_job(command, "wait $job; status=$?; kill -0 $(cat pid) && exit 2; exit $status");
    ASSERT_TRUE(exists("ready")) << err();
    redis.command("DEL", key);
    EXPECT_EQ(child.exit_code(), 75) << command << '\n' << err();
  }
}

TEST_F(HiddenProcesses, AreNotSearchedForBeyondTheGrace) {
  std::ofstream{file("slow-children")};
  ::setenv("LD_PRELOAD", REDIS_LOCK_FULL_HOST, 1);
  auto child = run_job("sh -c 'echo $$ > pid; touch ready; exec sleep 60'",
                       "until grep -qs ') T ' /proc/$(cat pid)/stat; do sleep 0.1; done; rm "
                       "slow-children; wait $job");
  ::unsetenv("LD_PRELOAD");
  ASSERT_TRUE(exists("ready")) << err();
  redis.command("DEL", key);
  EXPECT_EQ(child.exit_code(), 75) << err();
}

TEST_F(HiddenProcesses, MayEndTheirOwnChildrenAfterASignal) {
  // The trap records TERM. The job's shell polls until go(), because a TERM during `wait`
  // would replace the child's status with 143.
  std::ofstream{file("job")} << "trap 'echo TERM >> heard' TERM; sh -c '" + until_signalled() +
                                    "' & until [ -e go ]; do sleep 0.01; done; wait $!";
  auto child =
      run_job("./hidden-sh job", "until [ -e ready ]; do sleep 0.01; done; kill $job; wait $job");
  ASSERT_TRUE(exists("heard")) << err();
  std::this_thread::sleep_for(100ms);  // a signal too many has a moment to arrive
  go();
  EXPECT_EQ(child.exit_code(), 0) << "the status of the job's child, which has got no signal";
  EXPECT_EQ(content_of(file("heard")), "TERM\n");
}

TEST_F(HiddenProcesses, AreNotLeftPausedByASignalThroughTimeout) {
  // If TERM arrives before fork() has returned the job's pid, timeout(1) exits without forwarding
  // the signal. The job is therefore ready only once timeout(1) sleeps, and so is past fork().
  std::ofstream{file("job")} << "until grep -q ') S ' /proc/$PPID/stat; do sleep 0.01; done; "
                             << "trap 'exit 3' TERM; " << until_signalled();
  auto child = run_job("setsid timeout --foreground --kill-after 20 60 ./hidden-sh job",
                       "until [ -e ready ]; do sleep 0.01; done; kill $job; wait $job");
  EXPECT_EQ(child.exit_code(), 3) << err();
}

TEST_F(RunAsInit, LeavesNoZombieOfItsCommand) {
  std::ofstream{file("orphans.sh")} << R"sh(
    [ "$(cat /proc/1/comm)" = redis-lock ] || exit 1
    touch go
    (sh -c 'exit 0' & echo $! >> orphans)
    (setsid sh -c 'exit 0' & echo $! >> orphans)
    for pid in $(cat orphans); do
      for i in $(seq 1000); do [ ! -e /proc/$pid ] || sleep 0.01; done
      [ ! -e /proc/$pid ] || exit 2
    done
    exit 7)sh";
  auto init = container(
      "until [ -e go ]; do sleep 0.01; done & echo $! > orphans;"
      "exec $COMMAND run name -- sh orphans.sh");
  EXPECT_EQ(status_of(init), 7) << err();
}

TEST_F(RunAsInit, LeavesNoZombieWhileItWaits) {
  held_by_somebody();
  auto init = container(
      "until [ -e go ]; do sleep 0.01; done & orphan=$!;"
      "(while [ -e /proc/$orphan ]; do sleep 0.01; done; touch reaped; kill -TERM 1) &"
      "exec $COMMAND run " +
      name + " -- true");
  ASSERT_TRUE(gets_waiters()) << err();
  go();
  ASSERT_TRUE(exists("reaped"));
  EXPECT_EQ(status_of(init), 128 + SIGTERM);
}

TEST_F(RunAsInit, EndsItsCommandEvenIfProcBelongsToTheHost) {
  const auto start_in_container = [&](const std::string& options, const std::string& script) {
    return container("exec $COMMAND run " + options + " " + name + " -- sh -c '" + script + "'",
                     false);
  };
  // The trap needs a long grace period.
  auto init = start_in_container(
      "--expire 3s", "trap \"touch heard; exit\" TERM; touch ready; while :; do sleep 0.01; done");
  ASSERT_TRUE(exists("ready")) << err();
  redis.command("DEL", key);
  EXPECT_EQ(status_of(init), 75);
  EXPECT_TRUE(std::filesystem::exists(file("heard")));
  auto with_rest =
      start_in_container("--expire 1500ms --grace 100ms", "sleep 60 & touch again; wait");
  ASSERT_TRUE(exists("again"));
  redis.command("DEL", key);
  EXPECT_EQ(status_of(with_rest), 77) << "a process is left that cannot be found";
}

TEST_F(RunAsInit, EndsItsJobAfterAKillByName) {
  // This /proc shows only the processes of the container. PID 1 ignores their KILL.
  std::ofstream{file("step")} << R"sh(
    trap 'touch cleaned; exit' TERM
    kill -KILL $(grep -lsx redis-lock /proc/[0-9]*/comm | cut -d/ -f3)
    while :; do sleep 0.01; done)sh";
  auto init = container("exec $COMMAND run name -- sh -c 'sh step; true'");
  EXPECT_EQ(init.exit_code(patience), 71) << err();
  EXPECT_TRUE(std::filesystem::exists(file("cleaned")));
}

TEST_F(RunAsInit, ReportsWhichSignalEndedItsCommand) {
  auto init = container("exec $COMMAND run name -- sh -c 'kill -KILL $$'");
  EXPECT_EQ(status_of(init), 128 + SIGKILL);
}

// Times. Each limit would be exceeded by far if it did not hold.

class RunDuringOutage : public SignalledRun {
 protected:
  static constexpr auto patient = "connect_timeout=60s&command_timeout=60s&retry_for=60s";
  RedisServer other;
};

TEST_F(RunDuringOutage, StopsWaitingAtTheTimeLimit) {
  for (const bool is_gone : {false, true}) {
    is_gone ? other.kill() : other.pause();
    const Stopwatch watch;
    EXPECT_EQ(status_of(run({"--wait", "300ms"}, "true"), other.uri(patient)), 69);
    EXPECT_GE(watch.elapsed(), 300ms);
    EXPECT_LT(watch.elapsed(), soon);
    if (!is_gone) other.resume();
  }
}

TEST_F(RunDuringOutage, SignalInterruptsTheAttemptOfNoWait) {
  other.pause();
  const Stopwatch watch;
  auto child = start(run({"--no-wait"}, "true"), other.uri(patient));
  std::this_thread::sleep_for(200ms);
  child.kill(SIGTERM);
  EXPECT_EQ(death_of(child), SIGTERM);
  EXPECT_LT(watch.elapsed(), soon);
  other.resume();
}

TEST_F(RunDuringOutage, WaitsPastRetryForUntilTheServerReturns) {
  other.kill();
  auto child = start(run({"--wait", "1m"}, "exit 3"), other.uri("retry_for=50ms"));
  std::this_thread::sleep_for(500ms);
  other.restart();
  EXPECT_EQ(child.exit_code(), 3);
}

TEST_F(RunDuringOutage, WaitsPastRetryForDuringTransientRefusals) {
  Redis its{other.uri()};
  its.command("CONFIG", "SET", "min-replicas-to-write", "1");
  auto child = start(run({"--wait", "1m"}, "exit 3"), other.uri("retry_for=0"));
  EXPECT_FALSE(eventually([&] { return !child.running(); }, 700ms)) << err();
  its.command("CONFIG", "SET", "min-replicas-to-write", "0");
  EXPECT_EQ(child.exit_code(), 3) << err();
}

TEST_F(RunDuringOutage, DoesNotWaitAfterAFinalError) {
  Redis{other.uri()}.command("CONFIG", "SET", "maxmemory", "1");
  const Stopwatch watch;
  EXPECT_NE(status_of(run({"--wait", "1m"}, "true"), other.uri()), 0);
  EXPECT_THAT(err(), HasSubstr("OOM"));
  EXPECT_LT(watch.elapsed(), soon);
}

TEST_F(RunDuringOutage, ReportsAConflictEvenIfTheHolderQueryGetsNoReply) {
  held_by_somebody();
  Proxy proxy{server.endpoint()};
  proxy.inject("GET", Fault::lose_reply_and_stall);
  EXPECT_EQ(status_of(run({"--wait", "50ms", "-E", "9"}, "true"), proxy.uri()), 9);
  EXPECT_THAT(err(), HasSubstr("is held by someone else"));
}

// Descriptors and what is written to them.

TEST_F(SignalledRun, WritesNoMessageToRedisWithClosedDescriptors) {
  const auto evil = "x\r\nDEL lock:kept\r\n";
  redis.command("SET", "lock:kept", "1");
  redis.command("SET", std::string("lock:") + evil, "somebody");
  for (const bool from_start : {true, false}) {
    Child child{[&] {
      ::setsid();
      for (const int descriptor : {0, 1, 2}) ::close(descriptor);
      return become(
          from_start ? Words{"run", "--no-wait", evil, "--", "true"} : Words{"show", evil},
          server.uri());
    }};
    EXPECT_EQ(child.exit_code(), from_start ? 1 : 0);
  }
  EXPECT_TRUE(redis.exists("lock:kept"));
}

// An interactive shell with job control.

// What is typed is shown too, so the texts that are waited for are not in it.

TEST_F(InShell, ReadsTheTerminalAfterReturningToTheForeground) {
  // bash does not continue a job that stops while it is at `fg`, so that comes after the stop.
  shell.type("set -b; " + line("read line; echo \"got:$line:\"") + " &\n");
  ASSERT_TRUE(shell.shows("Stopped"));
  shell.type("fg\n");
  ASSERT_TRUE(shell.shows("fg"));
  shell.type("hello\n");
  EXPECT_TRUE(shell.shows("got:hello:"));
  EXPECT_TRUE(gets_free());
  shell.type("exit\n");
}

TEST_F(InShell, GetsCtrlCAfterReturningToTheForeground) {
  shell.type(
      line("trap \"echo hea\"\"rd; exit 3\" INT; echo re\"\"ady; while :; do sleep 0.02; done") +
      " &\n");
  ASSERT_TRUE(shell.shows("ready"));
  shell.type("fg\n");
  ASSERT_TRUE(shell.gets_foreground_job());
  shell.type("\x03");
  EXPECT_TRUE(shell.shows("heard"));
  EXPECT_TRUE(gets_free());
  shell.type("exit\n");
}

TEST_F(InShell, CanBeSuspendedAndResumed) {
  // dash does not stop if ^Z stops a child of its vfork() before that has executed its program.
  std::ofstream{file("script")} << until_signalled() << "; echo done";
  shell.type(line("exec bash script") + "\n");
  ASSERT_TRUE(exists("ready"));
  shell.type("\x1a");
  ASSERT_TRUE(shell.shows("Stopped"));
  shell.type("bg\n");
  go();
  EXPECT_TRUE(shell.shows("done"));
  EXPECT_TRUE(gets_free());
  shell.type("exit\n");
}

TEST_F(InShell, StopsWithACommandThatStopsItself) {
  shell.type(std::string(REDIS_LOCK_COMMAND) + " run " + name + " -- bash --norc --noprofile\n");
  shell.type("echo in\"\"side; suspend\n");
  ASSERT_TRUE(shell.shows("inside"));
  ASSERT_TRUE(shell.shows("Stopped"));
  shell.type("echo out\"\"side; fg\n");
  ASSERT_TRUE(shell.shows("outside"));
  EXPECT_FALSE(is_free());
  shell.type("echo in\"\"side-again; exit\n");
  EXPECT_TRUE(shell.shows("inside-again"));
  EXPECT_TRUE(gets_free());
  shell.type("exit\n");
}

TEST_F(InShell, EndsALoopAtAnInterrupt) {
  shell.type("for i in 1 2 3; do " + line("echo turn-$0-; exec sleep 60") +
             " $i; done; echo be\"\"hind\n");
  ASSERT_TRUE(shell.shows("turn-1-"));
  std::this_thread::sleep_for(100ms);
  shell.type("\x03");
  EXPECT_TRUE(gets_free());
  shell.type("echo ali\"\"ve\n");
  EXPECT_TRUE(shell.shows("alive"));
  EXPECT_FALSE(shell.has_shown("turn-2-"));
  shell.type("exit\n");
}

}  // namespace
}  // namespace redis_lock_test
