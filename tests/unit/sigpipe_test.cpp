#include <csignal>
#include <functional>

#include <unistd.h>

#include <gtest/gtest.h>

#include <redis_lock/detail/base/system.hpp>
#include <redis_lock/detail/net/hiredis.hpp>
#include <redis_lock/detail/net/pipeline.hpp>
#include <redis_lock/detail/net/reply_reader.hpp>
#include <redis_lock/detail/net/reply_wait.hpp>

#include "socket_pair.hpp"
#include "support/child.hpp"

namespace redis_lock_test {
namespace {

using namespace redis_lock::detail;
using redis_lock::errc;

bool is_blocked(int signal) {
  sigset_t mask;
  ::pthread_sigmask(SIG_SETMASK, nullptr, &mask);
  return sigismember(&mask, signal) == 1;
}

bool is_pending(int signal) {
  sigset_t pending;
  ::sigpending(&pending);
  return sigismember(&pending, signal) == 1;
}

void change_mask(int how, int signal) {
  sigset_t set;
  sigemptyset(&set);
  sigaddset(&set, signal);
  ::pthread_sigmask(how, &set, nullptr);
}

/// A write to a peer that has closed fails, and leaves its signal with the thread.
bool write_to_closed(const SocketPair& sockets) {
  return ::write(sockets.ours(), "x", 1) == -1 && errno == EPIPE;
}

void write_guarded(const SocketPair& sockets) {
  const SigpipeBlock sigpipe;
  if (!write_to_closed(sockets)) throw std::logic_error("the write should have failed");
  sigpipe.discard_pending();
}

/// How a child ends that SIGPIPE kills unless something keeps it from that.
Exit exit_of(const std::function<bool()>& function) {
  Child child{[&] {
    std::signal(SIGPIPE, SIG_DFL);
    change_mask(SIG_UNBLOCK, SIGPIPE);
    return function() ? 0 : 1;
  }};
  return child.wait().value_or(Exit{});
}
/// Returns whether `function` is true in such a child, which survives it.
bool is_true_in_child(const std::function<bool()>& function) {
  const auto exit = exit_of(function);
  return exit.signal == 0 && exit.code == 0;
}

class Sigpipe : public ::testing::Test {
 protected:
  Sigpipe() { sockets.peer_closes(); }
  SocketPair sockets;
};

TEST_F(Sigpipe, KillsAProcessThatWritesWithoutTheGuard) {
  EXPECT_EQ(exit_of([&] { return write_to_closed(sockets); }).signal, SIGPIPE);
}

TEST_F(Sigpipe, OfAGuardedWriteLeavesNoTrace) {
  static volatile std::sig_atomic_t handled = 0;
  const auto count = [](int) { handled = handled + 1; };
  for (auto* const handler : {SIG_DFL, SIG_IGN, static_cast<void (*)(int)>(count)}) {
    for (const bool blocks : {false, true}) {
      for (const bool was_pending : {false, blocks}) {
        EXPECT_TRUE(is_true_in_child([&] {
          std::signal(SIGPIPE, handler);
          if (blocks) change_mask(SIG_BLOCK, SIGPIPE);
          if (was_pending) ::raise(SIGPIPE);
          write_guarded(sockets);
          write_guarded(sockets);
          return is_blocked(SIGPIPE) == blocks && is_pending(SIGPIPE) == was_pending &&
                 handled == 0 && std::signal(SIGPIPE, SIG_DFL) == handler;
        }));
      }
    }
  }
}

TEST_F(Sigpipe, IsTheOnlySignalThatIsTouched) {
  EXPECT_TRUE(is_true_in_child([&] {
    change_mask(SIG_BLOCK, SIGUSR1);
    change_mask(SIG_UNBLOCK, SIGUSR2);
    ::raise(SIGUSR1);
    {
      const SigpipeBlock sigpipe;
      if (is_blocked(SIGUSR2) || !is_blocked(SIGPIPE)) return false;
      sigpipe.discard_pending();  // nothing to take back: must not wait
    }
    return is_blocked(SIGUSR1) && is_pending(SIGUSR1) && !is_blocked(SIGUSR2);
  }));
}

TEST_F(Sigpipe, OfASendIsATransientFailure) {
  const Context context{::redisConnectFd(sockets.give_ours_away())};
  BareConnection connection{*context};
  const auto is_lost = [](const auto& send) {
    try {
      send();
    } catch (const Failure& failure) {
      return failure.code() == errc::connection_failed && failure.is_transient();
    }
    return false;
  };
  EXPECT_TRUE(is_true_in_child([&] {
    return is_lost([&] { connection.send_by("x", never); }) &&
           is_lost([&] { send_through_hiredis(*context, "x", never); }) && context->err != 0 &&
           !is_blocked(SIGPIPE) && !is_pending(SIGPIPE);
  }));
}

}  // namespace
}  // namespace redis_lock_test
