#pragma once

// Fixtures for the tests that signal redis-lock, and watch the processes of its command.

#include "command.hpp"

namespace redis_lock_test {

/// Returns the content of a file in /proc/<pid>, or an empty string if the process is gone.
[[nodiscard]] inline std::string proc_file(int pid, const std::string& base) {
  return content_of("/proc/" + std::to_string(pid) + '/' + base);
}

/// Is this process there, and not only waited for?
[[nodiscard]] inline bool is_alive(int pid) {
  const auto stat = proc_file(pid, "stat");
  const auto after_name = stat.rfind(") ");
  return after_name != stat.npos && stat[after_name + 2] != 'Z';
}
/// Returns whether the process is stopped, or will be before it runs again. dash starts programs
/// with vfork(). If its child is stopped before exec(), dash sleeps with SIGSTOP pending.
[[nodiscard]] inline bool is_stopped(int pid) {
  const auto status = proc_file(pid, "status");
  const std::string field = "ShdPnd:";
  const auto pending = status.find(field);
  if (pending == status.npos) return false;
  const auto signals = std::stoull(status.substr(pending + field.size()), nullptr, 16);
  return status.contains("(stopped)") || (signals & (1ULL << (SIGSTOP - 1))) != 0;
}
/// Waits until /proc shows the process in this state, and returns whether it has.
[[nodiscard]] inline bool reaches_state(int pid, const std::string& state) {
  return eventually([&] { return proc_file(pid, "status").contains('(' + state + ')'); });
}
[[nodiscard]] inline int parent_of(int pid) {
  const auto stat = proc_file(pid, "stat");
  return std::stoi(stat.substr(stat.rfind(") ") + 4));
}

/// A command that ends by KILL alone, or by itself.
class SignalledRun : public CommandTest {
 protected:
  /// Writes its pid into this file, and ignores TERM.
  [[nodiscard]] std::string stubborn(const std::string& base) const {
    return "trap '' TERM; echo $$ > new; mv new " + base + "; while :; do sleep 0.01; done";
  }
  /// A child of the command that ignores TERM, too.
  [[nodiscard]] std::string stubborn_child() const {
    return "sh -c 'trap \"\" TERM; echo $$ > child; while :; do sleep 0.01; done' & ";
  }
  [[nodiscard]] int pid_in(const std::string& base) const {
    int pid = 0;  // the file is there before it is written
    (void)eventually([&] {
      return (pid = static_cast<int>(std::strtol(content_of(file(base)).c_str(), nullptr, 10))) !=
             0;
    });
    return pid;
  }
  [[nodiscard]] static bool ends(int pid) {
    return pid > 0 && eventually([pid] { return !is_alive(pid); });
  }
  /// Returns `redis-lock run` with a short grace period. A loss is noticed after a third of the
  /// lease, and the script must be ready before the lease ends.
  [[nodiscard]] Words harsh(const std::string& script, const std::string& lease = "1500ms") const {
    return run_with_short_lease({}, script, lease);
  }
};

/// An interactive shell with job control.
class InShell : public SignalledRun {
 protected:
  OnTerminal shell{[this] {
    std::filesystem::current_path(folder);
    ::setenv("REDIS_URL", server.uri().c_str(), 1);
    ::setenv("PS1", "prompt: ", 1);
    return execute({"/bin/bash", "--norc", "--noprofile", "-i"});
  }};

  /// `redis-lock run … sh -c 'SCRIPT'`; no single quotes in it.
  [[nodiscard]] std::string line(const std::string& script) const {
    return std::string(REDIS_LOCK_COMMAND) + " run " + name + " -- sh -c '" + script + "'";
  }
};

}  // namespace redis_lock_test
