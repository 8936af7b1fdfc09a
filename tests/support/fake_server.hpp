#pragma once

#include <functional>
#include <list>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "resp.hpp"
#include "service.hpp"

namespace redis_lock_test {

/// A server whose replies the test chooses: garbage, nothing, or those of another kind of server.
class FakeServer : public Service {
 public:
  /// A function that consumes a connection's bytes from the front of `received`, and returns the
  /// bytes to send, which may be empty. If it returns no value, the connection is closed. It runs
  /// on the server's thread, for one connection at a time.
  using Answer = std::function<std::optional<std::string>(std::string& received)>;

  explicit FakeServer(Answer answer, Transport transport = Transport::tcp)
      : Service(transport), answer_(std::move(answer)) {
    start([this] { run(); });
  }
  ~FakeServer() { stop(); }

  /// Accepts, reads and never answers.
  static Answer silence() {
    return [](std::string& received) {
      received.clear();
      return std::optional<std::string>{""};
    };
  }

  /// Answers anything with `bytes`.
  static Answer always(std::string bytes) {
    return [bytes = std::move(bytes)](std::string& received) {
      received.clear();
      return std::optional<std::string>{bytes};
    };
  }

  /// Replies to each command with the result of `reply`, or disconnects if there is no result.
  static Answer each_command(std::function<std::optional<std::string>(const Command&)> reply) {
    return [reply = std::move(reply)](std::string& received) -> std::optional<std::string> {
      std::string bytes;
      while (const auto command = take_command(received)) {
        const auto one = reply(*command);
        if (!one) return std::nullopt;
        bytes += *one;
      }
      return bytes;
    };
  }

 private:
  struct Connection {
    Socket socket;
    std::string received;
  };

  void run() {
    while (!stopping()) {
      std::vector<pollfd> watched{{wake_up_.get(), POLLIN, 0}, {listener_.get(), POLLIN, 0}};
      for (const auto& connection : connections_)
        watched.push_back({connection.socket.get(), POLLIN, 0});
      system::poll(watched.data(), watched.size(), -1);
      auto ready = watched.begin() + 2;
      for (auto connection = connections_.begin(); connection != connections_.end(); ++ready) {
        const bool open = ready->revents == 0 || serve(*connection);
        connection = open ? std::next(connection) : connections_.erase(connection);
      }
      if (watched[1].revents != 0) connections_.push_back({accept(), {}});
    }
  }

  /// Returns false if the connection has ended.
  bool serve(Connection& connection) {
    char buffer[16384];
    const auto count = system::recv(connection.socket.get(), buffer, sizeof buffer, 0);
    if (count <= 0) return false;
    connection.received.append(buffer, static_cast<std::size_t>(count));
    const auto answer = answer_(connection.received);
    if (!answer) return false;
    std::string_view rest = *answer;
    while (!rest.empty()) {
      const auto sent =
          system::send(connection.socket.get(), rest.data(), rest.size(), system::no_signal);
      if (sent <= 0) return false;
      rest.remove_prefix(static_cast<std::size_t>(sent));
    }
    return true;
  }

  Answer answer_;
  std::list<Connection> connections_;
};

}  // namespace redis_lock_test
