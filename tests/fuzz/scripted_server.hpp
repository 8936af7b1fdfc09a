#pragma once

#include <cerrno>
#include <optional>
#include <stdexcept>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include <fcntl.h>
#include <poll.h>
#include <sys/socket.h>
#include <unistd.h>

namespace redis_lock_test {

/// An in-process server without a thread. Every connect() reaches it, and finds all replies for
/// that connection already in the socket. The server then closes its side, and never reads
/// requests.
class ScriptedServer {
 public:
  /// Separates the replies of one connection from those of the next. Connections after the last are
  /// refused.
  static constexpr std::string_view next_connection = "\n--\n";

  explicit ScriptedServer(std::string_view words) : words_(words) { present = this; }
  ScriptedServer(const ScriptedServer&) = delete;
  ScriptedServer& operator=(const ScriptedServer&) = delete;
  ~ScriptedServer() {
    present = nullptr;
    for (const int peer : peers_) ::close(peer);
  }

  /// Whether there is a connection left.
  [[nodiscard]] bool listens() const { return words_.has_value(); }

  /// In the place of closing, it says no more.
  bool stalls = false;

  /// Makes `socket` one end of a connection; false where nobody listens.
  [[nodiscard]] bool connect(int socket) {
    if (!words_) return false;
    const auto end = words_->find(next_connection);
    const auto said = words_->substr(0, end);
    if (end == words_->npos) {
      words_.reset();
    } else {
      words_->remove_prefix(end + next_connection.size());
    }
    int ends[2];
    if (::socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0 ||
        ::send(ends[1], said.data(), said.size(), MSG_NOSIGNAL) !=
            static_cast<ssize_t>(said.size()) ||
        ::dup2(ends[0], socket) != socket) {
      throw std::runtime_error("the scripted server fails");
    }
    ::close(ends[0]);
    if (!stalls) ::shutdown(ends[1], SHUT_WR);
    peers_.push_back(ends[1]);
    return true;
  }

  /// The library may deliver a release on a thread of its own, which finds no server.
  static inline thread_local ScriptedServer* present = nullptr;

 private:
  std::optional<std::string_view> words_;
  std::vector<int> peers_;
};

}  // namespace redis_lock_test

/// In the place of the C library's, for hiredis.
extern "C" int connect(int socket, const sockaddr*, socklen_t) {
  const auto server = redis_lock_test::ScriptedServer::present;
  if (server && server->connect(socket)) return 0;
  errno = ECONNREFUSED;
  return -1;
}

/// Replaces the C library's poll(), so that nobody waits for a server that stalls. Its socket
/// counts as ready, and the read that follows times out immediately.
extern "C" int poll(pollfd* sockets, nfds_t count, int timeout) {
  const auto server = redis_lock_test::ScriptedServer::present;
  if (server && server->stalls && count > 0) {
    sockets->revents = sockets->events;
    return 1;
  }
  const timespec time{timeout / 1000, timeout % 1000 * 1'000'000L};
  return ::ppoll(sockets, count, timeout < 0 ? nullptr : &time, nullptr);
}
