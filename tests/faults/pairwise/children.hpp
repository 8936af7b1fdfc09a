#pragma once

#include <sys/socket.h>
#include <sys/wait.h>
#include <csignal>
#include <map>

#include "watch.hpp"

namespace redis_lock_test::trials {

/// The child processes that the program forks between its steps, with forks=each_step. Not
/// thread-safe.
class Children {
 public:
  /// Forks, at most twice for each `step`. The child checks that it has no connection of its
  /// parent, and that it does not own the lock `held`, which may be null. If the trial has no
  /// trouble, it acquires another lock through `clients`, or through new Clients if that list is
  /// empty. It then exits, which runs the static destructors.
  void fork_at(const std::string& step, const std::vector<redis_lock::Client>& clients,
               const AnyLock* held) {
    if (++times_[step] > 2) return;
    const pid_t child = ::fork();
    if (child > 0) children_.emplace(child, step);
    if (child != 0) return;
    sigset_t none;
    sigemptyset(&none);
    ::pthread_sigmask(SIG_SETMASK, &none, nullptr);
    ::alarm(60);  // ends the child even if its parent is killed
    if (has_connection()) fault("child", "has a connection of its parent, at " + step);
    if (held != nullptr && held->owns_lock()) fault("child", "owns its parent's lock");
    if (place.trouble == "none") take_lock(clients);
#ifdef REDIS_LOCK_SANITIZED
    ::_exit(0);  // the leak checker would report the memory of the parent's other threads
#else
    std::exit(0);
#endif
  }

  void await_all() {
    const auto begin = steady_clock::now();
    for (const auto& [child, step] : std::exchange(children_, {})) {
      int status = 0;
      while (::waitpid(child, &status, WNOHANG) == 0) {
        if (since(begin) > 12s) ::kill(child, SIGKILL);
        std::this_thread::sleep_for(1ms);
      }
      if (status == 0) continue;
      const bool has_crashed = WIFSIGNALED(status) && WTERMSIG(status) != SIGKILL;
      fault(has_crashed ? "crash" : "child",
            "a child has the status " + std::to_string(status) + ", at " + step);
    }
  }

 private:
  [[nodiscard]] static bool has_connection() {
    if (place.is_quorum && place.holds_another) return false;  // the trial's own check has one open
    for (int descriptor = 3; descriptor < 400; ++descriptor) {
      sockaddr_storage peer{};
      socklen_t size = sizeof peer;
      if (::getpeername(descriptor, reinterpret_cast<sockaddr*>(&peer), &size) == 0 &&
          peer.ss_family == AF_INET)
        return true;
    }
    return false;
  }
  static void take_lock(std::vector<redis_lock::Client> clients) try {
    for (auto node = static_cast<int>(clients.size()); node < place.nodes; ++node)
      clients.emplace_back(place.uri(node));
    const auto lock = make_lock("Lock", clients, "child" + std::to_string(::getpid()), {});
    lock->use({}, nullptr, [](const AnyLock::Guard&) {});
  } catch (const std::exception& error) {
    fault("error", "in a child: "s + error.what());
  }

  std::map<std::string, int> times_;
  std::map<pid_t, std::string> children_;  // each child, and the step at which it was forked
};

}  // namespace redis_lock_test::trials
