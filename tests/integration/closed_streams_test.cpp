#include <fcntl.h>
#include <unistd.h>

#include <redis_lock/async.hpp>
#include <redis_lock/detail/base/system.hpp>

#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

/// Runs in a process whose standard streams are closed, like a daemon's that was started so.
template <class Function>
int exit_code_without_streams(const Function& function) {
  Child child{[&] {
    for (int stream = 0; stream < 3; ++stream) ::close(stream);
    return function();
  }};
  return child.exit_code();
}

/// Returns how many standard streams are open, or stand for something that is.
int open_streams() {
  int open = 0;
  for (int stream = 0; stream < 3; ++stream) open += ::fcntl(stream, F_GETFD) >= 0 ? 1 : 0;
  return open;
}

/// Waits until no standard stream is open, and returns whether that has happened. While the
/// background thread opens a connection, the library has placeholders on the closed streams.
bool are_streams_closed() {
  return eventually([] { return open_streams() == 0; });
}

TEST(ClosedStreams, StayClosedWhileLocksAreHeldAndAwaited) {
  const RedisServer server{Transport::tcp};
  const auto uri = "redis://localhost:" + std::to_string(server.endpoint().port);
  EXPECT_EQ(exit_code_without_streams([&] {
              const Client client{uri};
              Lock held{client, "name", renewed_for(renewable_lease)}, awaited{client, "name"};
              held.lock();
              std::promise<bool> reported;
              async_lock(awaited, [&](const Error*, std::unique_lock<Lock> guard) {
                reported.set_value(guard.owns_lock());
              });
              const bool is_renewed = eventually([&] { return client.stats().renewed > 0; });
              if (!are_streams_closed()) return 1;
              held.unlock();
              const bool is_acquired = reported.get_future().get();
              if (!are_streams_closed()) return 2;
              return is_renewed && is_acquired ? 0 : 100;
            }),
            0);
}

TEST(ClosedStreams, AreNotOpenedByOtherLibraries) {
  using redis_lock::detail::system::StandardStreamGuard;
  const auto opened = [] { return ::open("/dev/null", O_RDONLY); };
  EXPECT_EQ(exit_code_without_streams([&] {
              {
                const StandardStreamGuard guard;
                {
                  const StandardStreamGuard another;
                }
                if (opened() < 3) return 100;
              }
              const int left_open = open_streams();
              return left_open > 0 ? left_open : opened();  // the first that is free
            }),
            0);
}

TEST(ClosedStreams, ThatTheProgramOpensStayOpen) {
  using redis_lock::detail::system::StandardStreamGuard;
  EXPECT_EQ(exit_code_without_streams([] {
              {
                const StandardStreamGuard guard;
                const int log = ::open("/dev/null", O_WRONLY);
                ::dup2(log, STDERR_FILENO);
              }
              return (::fcntl(STDERR_FILENO, F_GETFL) & O_ACCMODE) == O_WRONLY ? 0 : 1;
            }),
            0);
}

TEST(ClosedStreams, AreClosedInAChildThatIsForkedDuringALookUp) {
  EXPECT_EQ(exit_code_without_streams([] {
              const redis_lock::detail::system::StandardStreamGuard guard;
              return Child{open_streams}.exit_code();
            }),
            0);
}

TEST(ClosedStreams, AreGuardedWithoutLeakingADescriptor) {
  Child child{[] {
    const int lowest_free = ::dup(STDERR_FILENO);
    ::close(lowest_free);
    {
      const redis_lock::detail::system::StandardStreamGuard guard;
    }
    return ::dup(STDERR_FILENO) - lowest_free;
  }};
  EXPECT_EQ(child.exit_code(), 0);
}

}  // namespace
}  // namespace redis_lock_test
