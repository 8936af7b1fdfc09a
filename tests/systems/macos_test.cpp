// Tests of the code for macOS, which CMakeLists.txt selects on Linux.

#include <atomic>
#include <csignal>
#include <cstddef>
#include <ctime>
#include <deque>
#include <mutex>
#include <string>

#include <fcntl.h>
#include <pthread.h>
#include <sys/socket.h>

#include <redis_lock/detail/base/system_condition.hpp>

#include "support/integration.hpp"
#include "support/quorum.hpp"

/// The number of times that this thread has called send().
static thread_local int send_count = 0;

/// Replaces send() in this program with one that behaves as on macOS: it ignores MSG_DONTWAIT, and
/// a Unix socket buffers only a few kilobytes.
extern "C" ssize_t send(int socket, const void* bytes, std::size_t size, int flags) {
  ++send_count;
  const int buffer_size = 8192;
  ::setsockopt(socket, SOL_SOCKET, SO_SNDBUF, &buffer_size, sizeof buffer_size);
  return ::sendto(socket, bytes, size, flags & ~MSG_DONTWAIT, nullptr, 0);
}

/// The timeout of this thread's latest call of pthread_cond_timedwait_relative_np().
static thread_local std::chrono::nanoseconds latest_timeout{};

/// Provides the function of macOS that waits for a duration instead of until a time.
extern "C" int pthread_cond_timedwait_relative_np(pthread_cond_t* condition, pthread_mutex_t* mutex,
                                                  const timespec* timeout) {
  latest_timeout =
      std::chrono::seconds{timeout->tv_sec} + std::chrono::nanoseconds{timeout->tv_nsec};
  const auto end = redis_lock::detail::system::monotonic_time_after(latest_timeout);
  return ::pthread_cond_clockwait(condition, mutex, CLOCK_MONOTONIC, &end);
}

namespace redis_lock_test {
namespace {

/// Returns whether `socket` has the option that imitates SO_NOSIGPIPE.
bool has_sigpipe_disabled(int socket) {
  int value = 0;
  socklen_t size = sizeof value;
  EXPECT_EQ(::getsockopt(socket, SOL_SOCKET, SO_BROADCAST, &value, &size), 0);
  return value != 0;
}

TEST(AsMacos, HasNoEpoll) { EXPECT_FALSE(system::Epoll{}.is_open()); }

TEST(AsMacos, TimedWaitPassesItsDuration) {
  std::mutex mutex;
  std::unique_lock guard{mutex};
  redis_lock::detail::ConditionVariable{}.wait_at_most(guard, 20ms);
  EXPECT_EQ(latest_timeout, 20ms);
}

TEST(AsMacos, OwnSocketHasSigpipeDisabledAndClosesOnExec) {
  const Socket socket{system::open_socket(AF_UNIX)};
  EXPECT_TRUE(has_sigpipe_disabled(socket.get()));
  EXPECT_EQ(::fcntl(socket.get(), F_GETFD), FD_CLOEXEC);
}

TEST(AsMacos, BorrowedContextHasSigpipeDisabled) {
  const auto context = connect_hiredis(redis_lock::Endpoint::parse(test_uri()));
  ASSERT_FALSE(has_sigpipe_disabled(context->fd));
  Lock lock{context.get(), unique_name("job"), 30s};
  lock.lock();
  EXPECT_TRUE(has_sigpipe_disabled(context->fd));
}

TEST(AsMacos, QuorumLocksSurviveOneFrozenNode) {
  QuorumServers servers{3};
  const auto nodes = servers.clients("command_timeout=30s");
  constexpr milliseconds lease{3000};
  auto options = renewed_for(lease);
  options.on_error = [](const Error&) {};
  std::deque<QuorumLock> locks;
  // With long names, one round of renewals is more than the frozen node's socket can buffer.
  for (int i = 0; i < 100; ++i)
    locks.emplace_back(nodes, std::string(500, 'n') + std::to_string(i), options).lock();
  // lock() returns once two nodes agree. After extend(), the slowest node's key counts too.
  for (auto& lock : locks) lock.extend();

  servers.server().pause();
  std::this_thread::sleep_for(lease + lease / 2);
  std::size_t kept = 0;
  for (const auto& lock : locks) kept += lock.owns_lock() ? 1U : 0U;
  servers.server().resume();
  EXPECT_EQ(kept, locks.size());
}

TEST(AsMacos, SendToAFrozenServerTimesOutOnABorrowedContext) {
  RedisServer server;
  const auto context = connect_hiredis(server.endpoint());
  Lock lock{context.get(), "job", 30s};
  lock.lock();
  // The owner has a receive timeout, but no send timeout.
  system::set_timeouts(context->fd, {system::to_timeout(200ms), system::to_timeout(0ms)});

  server.pause();
  auto error = std::async(std::launch::async, [&] {
    const auto code = error_of([&] { lock.guarded_set("data", std::string(1 << 20, 'x')); });
    EXPECT_EQ(send_count, 1) << "each send() blocks for the whole timeout";
    return code;
  });
  EXPECT_EQ(error.wait_for(soon), std::future_status::ready);
  server.resume();
  EXPECT_EQ(error.get(), errc::timed_out);
}

TEST(AsMacos, SignalsDoNotProlongASendToAFrozenServer) {
  RedisServer server;
  const auto context = connect_hiredis(server.endpoint());
  Lock lock{context.get(), "job", 30s};
  lock.lock();
  system::set_timeouts(context->fd, {system::to_timeout(500ms), system::to_timeout(500ms)});
  const auto previous_handler = std::signal(SIGUSR1, [](int) {});

  server.pause();
  std::atomic<bool> has_returned{false};
  std::thread writer{[&] {
    EXPECT_EQ(error_of([&] { lock.guarded_set("data", std::string(1 << 20, 'x')); }),
              errc::timed_out);
    has_returned = true;
  }};
  EXPECT_TRUE(eventually([&] {
    ::pthread_kill(writer.native_handle(), SIGUSR1);
    return has_returned.load();
  }));
  server.resume();
  writer.join();
  std::signal(SIGUSR1, previous_handler);
}

}  // namespace
}  // namespace redis_lock_test
