#pragma once

#include <cstdlib>
#include <stdexcept>
#include <string>
#include <vector>

#include <unistd.h>

#include "socket.hpp"

namespace redis_lock_test {

/// A program that runs beside the test. Under wine, a test cannot start or stop a program of the
/// host system, so it asks tests/windows/keeper.py, at the port REDIS_LOCK_TEST_KEEPER. Each
/// connection to the keeper stands for one program, which ends when the destructor or the test's
/// exit closes the connection.
class Program {
 public:
  void start(const std::vector<std::string>& words) {
    const char* const port = std::getenv("REDIS_LOCK_TEST_KEEPER");
    if (port == nullptr) throw std::runtime_error("run this test by tests/windows/run.sh");
    redis_lock::Endpoint keeper;
    keeper.port = static_cast<std::uint16_t>(std::atoi(port));
    keeper_ = connect_to(keeper);
    std::string order = "start";
    for (const auto& word : words) order += '\x1f' + word;
    pid_ = static_cast<pid_t>(ask(order));
  }

  [[nodiscard]] pid_t pid() const { return pid_; }
  [[nodiscard]] bool has_ended() { return pid_ == 0 || ask("has_ended") != 0; }
  [[nodiscard]] bool is_missing() const { return pid_ == 0; }

  void kill() {
    if (pid_ != 0) ask("kill");
    pid_ = 0;
  }
  void pause() { ask("pause"); }
  void resume() { ask("resume"); }

 private:
  /// Sends one line, and returns the number that comes back.
  long long ask(const std::string& order) {
    const auto line = order + '\n';
    std::string answer;
    system::send(keeper_.get(), line.data(), line.size(), 0);
    for (char byte = 0; byte != '\n'; answer += byte) {
      if (system::recv(keeper_.get(), &byte, 1, 0) != 1)
        throw std::runtime_error("tests/windows/keeper.py does not answer");
    }
    return std::stoll(answer);
  }

  Socket keeper_;
  pid_t pid_ = 0;
};

}  // namespace redis_lock_test
