// A mock of sudo before 1.9.13, which Debian 12 does not have. Installed as set-user-ID root,
// it runs its arguments as root, and passes on signals. Like that sudo, it drops a signal that
// kill() has sent from its own process group.
//
// With LIKE_USE_PTY in the environment, it imitates sudo 1.9.16 with `use_pty` instead: the child
// gets its own session, and only a queued HUP is dropped.

#include <sys/wait.h>
#include <unistd.h>

#include <csignal>
#include <cstdlib>
#include <initializer_list>

int main(int /*argc*/, char** argv) {
  sigset_t awaited, original;
  ::sigemptyset(&awaited);
  for (const int signal : {SIGCHLD, SIGTERM, SIGHUP, SIGUSR1, SIGUSR2})
    ::sigaddset(&awaited, signal);
  ::sigprocmask(SIG_BLOCK, &awaited, &original);
  const bool uses_pty = std::getenv("LIKE_USE_PTY") != nullptr;
  const pid_t child = ::fork();
  if (child < 0) return 1;
  if (child == 0) {
    ::sigprocmask(SIG_SETMASK, &original, nullptr);
    if (uses_pty) ::setsid();
    if (::setuid(0) == 0) ::execvp(argv[1], argv + 1);
    return 1;
  }
  int status = 0;
  while (::waitpid(child, &status, WNOHANG) == 0) {
    siginfo_t info{};
    const int signal = ::sigwaitinfo(&awaited, &info);
    const bool is_dropped = uses_pty
                                ? signal == SIGHUP && info.si_code != SI_USER
                                : info.si_code == SI_USER && ::getpgid(info.si_pid) == ::getpgrp();
    if (signal > 0 && signal != SIGCHLD && !is_dropped) ::kill(child, signal);
  }
  return WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
}
