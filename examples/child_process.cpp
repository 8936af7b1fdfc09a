// Starts processes from a callback. The library's threads block signals, and a new process inherits
// that mask, so it would not react to SIGTERM or Ctrl+C. The example therefore starts each process
// with an empty mask: one with posix_spawn(), and one with fork() and exec().
//
// Prints:
//   the lock is lost: two processes are started
//   SIGTERM ends the first
//   SIGTERM ends the second

#include <chrono>
#include <csignal>
#include <future>
#include <iostream>
#include <utility>

#include <spawn.h>
#include <sys/wait.h>
#include <unistd.h>

#include <redis_lock/redis_lock.hpp>

#include "redis_url.hpp"

extern char** environ;  // <unistd.h> does not declare it on macOS and FreeBSD

// The command line of the child processes. A real program would run a clean-up command here.
static char program[] = "sleep", argument[] = "30";
static char* words[] = {program, argument, nullptr};

static pid_t spawn() {
  posix_spawnattr_t attributes;
  posix_spawnattr_init(&attributes);
  sigset_t none;
  sigemptyset(&none);
  posix_spawnattr_setsigmask(&attributes, &none);
  posix_spawnattr_setflags(&attributes, POSIX_SPAWN_SETSIGMASK);
  pid_t child = -1;
  if (posix_spawnp(&child, program, nullptr, &attributes, words, environ) != 0) child = -1;
  posix_spawnattr_destroy(&attributes);
  return child;
}

static pid_t fork_and_execute() {
  const pid_t child = fork();
  if (child != 0) return child;
  sigset_t none;
  sigemptyset(&none);
  pthread_sigmask(SIG_SETMASK, &none, nullptr);
  execvp(program, words);
  _exit(127);
}

static bool is_ended_by_sigterm(pid_t child) {
  int status = 0;
  return child > 0 && kill(child, SIGTERM) == 0 && waitpid(child, &status, 0) == child &&
         WIFSIGNALED(status) && WTERMSIG(status) == SIGTERM;
}

int main(int argc, char** argv) try {
  redis_lock::Client client{redis_url(argc, argv)};

  std::promise<std::pair<pid_t, pid_t>> started;
  redis_lock::Options options;
  options.expire = std::chrono::milliseconds{1500};
  options.on_lost = [&](std::error_code) { started.set_value({spawn(), fork_and_execute()}); };
  redis_lock::Lock lock{client, "example:child_process", options};

  lock.lock();
  redis_lock::Lock{client, "example:child_process"}.reset();  // an operator frees it by force
  const auto [first, second] = started.get_future().get();
  std::cout << "the lock is lost: two processes are started\n";
  std::cout << "SIGTERM " << (is_ended_by_sigterm(first) ? "ends" : "does not end")
            << " the first\n";
  std::cout << "SIGTERM " << (is_ended_by_sigterm(second) ? "ends" : "does not end")
            << " the second\n";
  lock.unlock();  // required even after a loss
} catch (const std::exception& error) {
  std::cerr << "child_process: " << error.what() << '\n';
  return 1;
}
