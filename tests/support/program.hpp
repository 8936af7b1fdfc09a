#pragma once

#ifdef _WIN32
#include "program_on_wine.hpp"
#else

#include <optional>
#include <string>
#include <vector>

#include <fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "child.hpp"

namespace redis_lock_test {

/// A program that runs beside the test. It is killed when the *thread* that started it ends.
class Program {
 public:
  /// Starts the program that the first word names, without the test's open files. Its output is
  /// appended to the file `output`.
  void start(std::vector<std::string> words, const std::string& output = "/dev/null") {
    std::vector<char*> argv;  // here, because the child must not allocate
    for (auto& word : words) argv.push_back(word.data());
    argv.push_back(nullptr);
    process_.emplace(Child::BeforeExec{}, [&] {
      const int file = ::open(output.c_str(), O_RDWR | O_CREAT | O_APPEND, 0644);
      for (int standard = 0; standard <= 2; ++standard) ::dup2(file, standard);
      if (::syscall(__NR_close_range, 3, ~0U, 0) != 0) {  // before Linux 5.9
        for (int inherited = 3; inherited < 4096; ++inherited) ::close(inherited);
      }
      ::execvp(argv.front(), argv.data());
      return 127;
    });
  }

  [[nodiscard]] pid_t pid() const { return process_ ? process_->pid() : 0; }

  /// Returns how the program ended, unless it still runs or kill() has ended it.
  [[nodiscard]] std::optional<Exit> exit() { return process_ ? process_->wait(0ms) : std::nullopt; }
  /// Returns whether the program is not running.
  [[nodiscard]] bool has_ended() { return !process_ || !process_->running(); }
  /// Returns whether the process has ended because the program does not exist.
  [[nodiscard]] bool is_missing() { return process_ && process_->exit_code(0ms) == 127; }

  /// Sends SIGKILL.
  void kill() { process_.reset(); }
  /// Sends SIGSTOP, and returns once the program is paused.
  void pause() {
    if (process_) process_->pause();
  }
  void resume() {
    if (process_) process_->resume();
  }

 private:
  std::optional<Child> process_;
};

}  // namespace redis_lock_test

#endif
