#pragma once

#include <csignal>
#include <cstdio>
#include <exception>
#include <filesystem>
#include <fstream>
#include <optional>
#include <stdexcept>
#include <string>
#include <thread>
#include <utility>

#ifndef _WIN32
#include <sys/prctl.h>
#include <sys/wait.h>
#endif
#include <unistd.h>

#include "eventually.hpp"

namespace redis_lock_test {

/// How a process ended.
struct Exit {
  int code = -1;   ///< -1: not by itself
  int signal = 0;  ///< 0: not by a signal
};

/// For a child that the test will kill.
[[noreturn]] inline void sleep_for_ever() {
  for (;;) std::this_thread::sleep_for(1h);
}

#ifdef _WIN32

/// Gives all other threads time to block. Windows does not report whether they have.
[[nodiscard]] inline bool all_others_sleep() {
  std::this_thread::sleep_for(50ms);
  return true;
}

/// Windows has no fork(): a test that makes a Child fails, and is left out there.
class Child {
 public:
  template <class Function>
  explicit Child(Function&&) {
    throw std::runtime_error("Windows has no fork()");
  }

  [[nodiscard]] pid_t pid() const { return 0; }
  void kill(int = 0) const {}
  void pause() const {}
  void resume() const {}
  [[nodiscard]] bool running() const { return false; }
  [[nodiscard]] std::optional<Exit> wait(std::chrono::milliseconds = {}) const { return {}; }
  [[nodiscard]] int exit_code(std::chrono::milliseconds = {}) const { return -1; }
};

#else

#if defined(__has_feature)
#if __has_feature(address_sanitizer)
#define REDIS_LOCK_TEST_WITH_ASAN
#elif __has_feature(thread_sanitizer)
#define REDIS_LOCK_TEST_WITH_TSAN
#endif
#endif

/// Returns whether all other threads of this process sleep.
[[nodiscard]] inline bool all_others_sleep() {
  for (const auto& task : std::filesystem::directory_iterator{"/proc/self/task"}) {
    if (task.path().filename() == std::to_string(::gettid())) continue;
    std::string line;
    std::getline(std::ifstream{task.path() / "stat"}, line);
    if (line.find(") S ") == line.npos) return false;
  }
  return true;
}

/// With a sanitizer, waits up to a second until the other threads sleep. If they run during
/// fork(), the child can inherit a locked mutex of ThreadSanitizer, and hang. LeakSanitizer can
/// also report memory in the child that only their stacks pointed to.
inline void let_threads_rest() {
#if defined(REDIS_LOCK_TEST_WITH_ASAN) || defined(REDIS_LOCK_TEST_WITH_TSAN)
  static_cast<void>(eventually(all_others_sleep, std::chrono::seconds{1}));
#endif
}

/// A forked process that runs a function, and passes the result to _exit(), so that no destructor
/// of the test runs twice. An exception gives exit code 111. The process is killed when the forking
/// thread ends, and by the destructor, except by that of a copy in another child.
class Child {
 public:
  template <class Function>
  explicit Child(Function&& function) {
    // The child must not inherit buffered output. fflush(nullptr) would also wait for every file
    // that another thread is reading, and meanwhile block all calls of fopen() and fclose().
    std::fflush(stdout);
    std::fflush(stderr);
    let_threads_rest();
    pid_ = ::fork();
    if (pid_ < 0) throw std::runtime_error("fork failed");
    if (pid_ > 0) return;
    end_with_owner();
    try {
      ::_exit(std::forward<Function>(function)());
    } catch (const std::exception& error) {
      std::fprintf(stderr, "child %d: %s\n", static_cast<int>(::getpid()), error.what());
    }
    ::_exit(111);
  }

  /// Selects the constructor for a child that only makes system calls, the last of which is exec().
  struct BeforeExec {};
  /// Runs `function` after vfork(), in the memory of this process. So `function` must not allocate,
  /// throw, or change any variable but its own. With fork(), copying the address space would take a
  /// sixth of the time of a test under ASan.
  template <class Function>
  Child(BeforeExec, const Function& function) {
    let_threads_rest();  // ThreadSanitizer turns vfork() into fork()
    const pid_t pid = ::vfork();
    if (pid == 0) {
      end_with_owner();
      ::_exit(function());
    }
    if (pid < 0) throw std::runtime_error("vfork failed");
    pid_ = pid;
  }

  Child(Child&& other) noexcept
      : owner_(other.owner_), pid_(std::exchange(other.pid_, 0)), exit_(other.exit_) {}
  Child& operator=(Child&&) = delete;
  Child(const Child&) = delete;
  Child& operator=(const Child&) = delete;

  ~Child() {
    if (pid_ <= 0 || exit_ || owner_ != ::getpid()) return;
    ::kill(pid_, SIGKILL);
    ::waitpid(pid_, nullptr, 0);
  }

  [[nodiscard]] pid_t pid() const { return pid_; }

  void kill(int signal = SIGKILL) const {
    if (!exit_) ::kill(pid_, signal);
  }

  /// Pauses the process, as a debugger would, and returns once it is paused.
  void pause() const {
    ::kill(pid_, SIGSTOP);
    siginfo_t ignored{};
    ::waitid(P_PID, static_cast<id_t>(pid_), &ignored, WSTOPPED | WEXITED | WNOWAIT);
  }
  void resume() const { kill(SIGCONT); }

  [[nodiscard]] bool running() { return !poll(); }

  /// Waits until the process ends. Returns nothing if it still runs after `timeout`.
  [[nodiscard]] std::optional<Exit> wait(std::chrono::milliseconds timeout = 3 * patience) {
    static_cast<void>(eventually([this] { return poll().has_value(); }, timeout));
    return exit_;
  }

  /// Waits for the exit code. Returns -1 if the process was killed, or still runs after `timeout`.
  [[nodiscard]] int exit_code(std::chrono::milliseconds timeout = 3 * patience) {
    return wait(timeout).value_or(Exit{}).code;
  }

 private:
  /// Called in the child, which is then killed when the forking thread ends.
  void end_with_owner() const {
    ::prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (::getppid() != owner_) ::_exit(112);
  }

  std::optional<Exit> poll() {
    int status = 0;
    if (!exit_ && ::waitpid(pid_, &status, WNOHANG) == pid_) {
      exit_ = WIFEXITED(status) ? Exit{WEXITSTATUS(status), 0} : Exit{-1, WTERMSIG(status)};
    }
    return exit_;
  }

  pid_t owner_ = ::getpid();
  pid_t pid_ = 0;
  std::optional<Exit> exit_;
};

#endif

}  // namespace redis_lock_test
