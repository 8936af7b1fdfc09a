#pragma once

#include <cstdlib>
#include <fstream>
#include <sstream>
#include <stdexcept>
#include <string>
#include <utility>
#include <vector>

#include "eventually.hpp"
#include "program.hpp"
#include "socket.hpp"

namespace redis_lock_test {

/// The program that serves in all tests: redis-server, or what REDIS_LOCK_TEST_SERVER names.
inline std::string server_program() {
  const char* const named = std::getenv("REDIS_LOCK_TEST_SERVER");
  return named != nullptr ? named : "redis-server";
}

/// The process of a server. It is killed when the *thread* that started it ends (see Program), so
/// that it cannot outlive a killed test. Start it in the main thread, or in one that lives as long.
class ServerProcess : public Program {
 public:
  /// Starts the server with these arguments, and waits until `answers()` returns true. If that
  /// fails, throws std::runtime_error with the contents of the file `log`.
  template <class Answers>
  void start(std::vector<std::string> arguments, const std::string& log, Answers&& answers) {
    arguments.insert(arguments.begin(), server_program());
    Program::start(arguments);
    is_paused_ = false;
    const auto fail = [&](const std::string& reason) {
      std::ostringstream message;
      message << "this test needs redis-server (" << server_program() << "): " << reason;
      if (std::ifstream file{log}) message << "; its log:\n" << file.rdbuf();
      throw std::runtime_error(message.str());
    };
    const auto ended_or_answers = [&] {
      if (has_ended()) return true;
      try {
        return static_cast<bool>(answers());
      } catch (const std::exception&) {
        return false;
      }
    };
    const bool in_time = eventually(ended_or_answers, 30s);
    if (is_missing()) fail("cannot be started; is it installed?");
    if (has_ended()) fail("ended at once");
    if (!in_time) {
      kill();
      fail("does not answer PING");
    }
  }

  /// Sends SIGSTOP, and returns once the server is paused.
  void pause() {
    Program::pause();
    is_paused_ = true;
  }
  /// Continues the server. Throws std::runtime_error if something else has continued it since
  /// pause(). The server has then replied while the test assumed that it could not.
  void resume() {
    if (std::exchange(is_paused_, false) && is_executing()) {
      throw std::runtime_error("the paused server (pid " + std::to_string(pid()) +
                               ") is no longer stopped: a SIGCONT from outside the test has "
                               "continued it, which can explain any other failure of this test");
    }
    Program::resume();
  }

 private:
  /// Returns whether the process is known to be neither stopped nor ended.
  [[nodiscard]] bool is_executing() const {
#ifdef _WIN32
    return false;  // only tests/windows/keeper.py can see the process
#else
    siginfo_t state{};
    constexpr int changes = WSTOPPED | WEXITED | WNOWAIT | WNOHANG;
    return ::waitid(P_PID, static_cast<id_t>(pid()), &state, changes) == 0 && state.si_pid == 0;
#endif
  }

  bool is_paused_ = false;  // whether pause() was called after the last start() or resume()
};

}  // namespace redis_lock_test
