// What an exchange costs in system calls. In a program of its own, which counts them.

#include <dlfcn.h>
#include <poll.h>
#include <sys/socket.h>
#include <unistd.h>

#include <redis_lock/detail/net/borrowed_connection.hpp>

#include "support/integration.hpp"

namespace {

/// The system calls of this thread on sockets.
struct Counts {
  int sends = 0, receives = 0, polls = 0, options_set = 0;
};
thread_local Counts counts;

template <class Function>
Function* real(Function*, const char* name) {
  return reinterpret_cast<Function*>(::dlsym(RTLD_NEXT, name));
}

}  // namespace

// The library and hiredis call these instead of those of the system.
extern "C" ssize_t send(int socket, const void* bytes, size_t size, int flags) {
  static auto* const real = ::real(&::send, "send");
  ++counts.sends;
  return real(socket, bytes, size, flags);
}

extern "C" ssize_t recv(int socket, void* bytes, size_t size, int flags) {
  static auto* const real = ::real(&::recv, "recv");
  ++counts.receives;
  return real(socket, bytes, size, flags);
}

/// hiredis 0.14 calls this instead of recv().
extern "C" ssize_t read(int descriptor, void* bytes, size_t size) {
  static auto* const real = ::real(&::read, "read");
  ++counts.receives;
  return real(descriptor, bytes, size);
}

extern "C" int poll(pollfd* sockets, nfds_t count, int timeout) {
  static auto* const real = ::real(&::poll, "poll");
  ++counts.polls;
  return real(sockets, count, timeout);
}

extern "C" int setsockopt(int socket, int level, int option, const void* value,
                          socklen_t size) noexcept {
  static auto* const real = ::real(&::setsockopt, "setsockopt");
  ++counts.options_set;
  return real(socket, level, option, value, size);
}

namespace redis_lock_test {
namespace {

class SystemCalls : public OnRedis {
 protected:
  /// Connects the lock, and makes the server learn the scripts.
  SystemCalls() {
    lock.emplace(Client{endpoint}, name, leased_for(1min));
    lock->lock();
    lock->unlock();
    counts = {};
  }

  /// Returns the counts after a lock() and after its unlock(). Repeats a cycle that a busy machine
  /// has delayed, because unlock() checks a connection that has been idle for some milliseconds.
  static std::pair<Counts, Counts> count_quick_cycle(Lock& cycled) {
    Counts locked;
    EXPECT_TRUE(eventually([&] {
      counts = {};
      const auto began = steady_clock::now();
      cycled.lock();
      locked = counts;
      cycled.unlock();
      return steady_clock::now() - began < 4ms;
    }));
    return {locked, counts};
  }

  redis_lock::Endpoint endpoint = redis_lock::Endpoint::parse(test_uri());
  std::optional<Lock> lock;
};

TEST_F(SystemCalls, ExchangeTakesOneSendAndOneReceive) {
  const auto [locked, unlocked] = count_quick_cycle(*lock);
  EXPECT_EQ(locked.sends, 1);
  EXPECT_EQ(locked.receives, 1);
  EXPECT_EQ(unlocked.sends, 2);
  EXPECT_EQ(unlocked.receives, 2);
  EXPECT_EQ(unlocked.polls, 0);
}

// The socket of a borrowed context may have no timeout, so recv() alone could block forever.
TEST_F(SystemCalls, BorrowedContextPollsBeforeEachReceive) {
  const auto context = connect_hiredis(endpoint);
  redis_lock::detail::BorrowedConnection connection{*context};
  redis_lock::detail::Commands commands;
  counts = {};
  // The connection is not told that this reply comes late, and separately from that to its ECHO.
  (void)connection.exchange(commands.add({"BLPOP", signal + "-empty", "0.05"}));
  EXPECT_GE(counts.receives, 1);
  EXPECT_GE(counts.polls, counts.receives);
}

TEST_F(SystemCalls, BorrowedContextSetsNoSocketOption) {
  const auto context = connect_hiredis(endpoint);
  Lock borrowed{context.get(), name, 30s};
  counts = {};
  borrowed.lock();
  borrowed.unlock();
  EXPECT_EQ(counts.sends, 2);
  EXPECT_EQ(counts.options_set, 0);
}

TEST_F(SystemCalls, LongWaitOverABorrowedContextSendsOnlyKeepAlives) {
  const auto context = connect_hiredis(endpoint);
  redis_lock::detail::BorrowedConnection connection{*context};
  redis_lock::detail::Commands commands;
  held_by_somebody();
  counts = {};
  // The server ends the wait long before the first nudge is due.
  (void)connection.exchange(commands.add({"GET", key}).add({"BLPOP", signal + "-empty", "5"}),
                            1min);
  EXPECT_EQ(counts.sends, 2) << "the commands, and one empty line after 3 s";
}

TEST_F(SystemCalls, DeferredReleaseTakesOneSend) {
  Lock deferred{Client{endpoint}, name, with(&Options::deferred_unlock, true, leased_for(1min))};
  const auto [locked, unlocked] = count_quick_cycle(deferred);
  EXPECT_EQ(unlocked.sends, locked.sends + 1);
  EXPECT_EQ(unlocked.receives, locked.receives);
  EXPECT_EQ(unlocked.polls, locked.polls);
}

}  // namespace
}  // namespace redis_lock_test
