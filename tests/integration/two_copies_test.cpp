// Objects that the program passes to a shared library with its own copy of redis_lock.

#include <dlfcn.h>
#include <fcntl.h>

#include <array>
#include <stdexcept>

#include "second_copy.hpp"
#include "support/integration.hpp"
#include "support/shared_keys.hpp"

namespace redis_lock_test {
namespace {

class TwoCopies : public OnRedis {
 protected:
  /// Runs `test(SecondCopy)` in a child, and returns its result. The child loads the library, so
  /// the two copies have seen different numbers of forks, and of threads.
  template <class Test>
  static int with_second_copy(const Test& test) {
    Child child{[&] {
      void* const library = ::dlopen(REDIS_LOCK_SECOND_COPY, RTLD_NOW | RTLD_LOCAL);
      if (!library) throw std::runtime_error(::dlerror());
      return test(*static_cast<const SecondCopy*>(::dlsym(library, "second_copy")));
    }};
    return child.exit_code();
  }
};

TEST_F(TwoCopies, LetAForkedChildKeepTheFilesOfTheApplication) {
  const auto test = [&](const SecondCopy& other) {
    {
      SharedLock lock{test_uri(), name};
      if (other.locked(lock)) return 1;
    }  // this copy closes the connection that the other has opened
    std::array<int, 8> files{};
    for (int& file : files) file = ::open("/dev/null", O_RDONLY);
    const auto is_open = [](int file) { return ::fcntl(file, F_GETFD) >= 0; };
    return Child{[&] { return std::all_of(files.begin(), files.end(), is_open) ? 0 : 2; }}
        .exit_code();
  };
  EXPECT_EQ(with_second_copy(test), 0);
}

TEST_F(TwoCopies, AgreeOnTheThreadThatHoldsALock) {
  const auto test = [&](const SecondCopy& other) {
    SharedLock lock{client, name};
    lock.lock();  // only this copy numbers the main thread
    lock.unlock();
    const auto use_both = [&] {
      other.lock_shared(lock);
      if (!lock.owns_lock_shared()) return 1;
      lock.unlock_shared();
      if (Redis{test_uri()}.exists(SharedKeys{name}.readers)) return 2;
      other.lock(lock);
      if (error_of([&] { lock.lock(); }) != std::errc::resource_deadlock_would_occur) return 3;
      lock.unlock();
      return lock.locked() ? 4 : 0;
    };
    return in_background(use_both).get();
  };
  EXPECT_EQ(with_second_copy(test), 0);
}

TEST_F(TwoCopies, CatchTheErrorsOfALockOnTheClientOfTheOther) {
  const auto test = [&](const SecondCopy& other) {
    if (other.run_script(client, name, "return 1")) return 1;
    if (other.run_script(client, name, "return nonsense()") != errc::server_error) return 2;
    const Client unreachable{"unix:///nonexistent/redis.sock?retry_for=0"};
    if (other.run_script(unreachable, name, "return 1") != errc::connection_failed) return 3;
    return Lock{client, name}.locked() ? 4 : 0;
  };
  EXPECT_EQ(with_second_copy(test), 0);
}

TEST_F(TwoCopies, ShareALockOverABorrowedConnection) {
  const auto test = [&](const SecondCopy& other) {
    const auto context = connect_hiredis(redis_lock::Endpoint::parse(test_uri()));
    Lock lock{context.get(), name, 30s};
    if (other.take_turn(lock) || lock.locked()) return 1;
    ::shutdown(context->fd, SHUT_RDWR);
    return other.take_turn(lock) == errc::connection_failed ? 0 : 2;
  };
  EXPECT_EQ(with_second_copy(test), 0);
}

TEST_F(TwoCopies, StopTheLostTokenThatTheOtherHasRequested) {
  const auto test = [&](const SecondCopy& other) {
    Lock lock{client, name, Options::without_renewal()};
    lock.lock();
    const auto lost = other.lost_token(lock);
    if (lost.stop_requested()) return 1;
    (void)error_of([&] { lock.extend(100ms); });  // may already find the lease expired
    return eventually([&] { return lost.stop_requested(); }) ? 0 : 2;
  };
  EXPECT_EQ(with_second_copy(test), 0);
}

TEST_F(TwoCopies, BothNoticeAnExitInTheFunctionOfALeader) {
  /// Gives a thread whose static lock was destroyed the time to abort the process.
  struct SlowToDestroy {
    ~SlowToDestroy() { std::this_thread::sleep_for(200ms); }
  };
  const auto test = [&](const SecondCopy& other) {
    // The first acquisition registers this copy's exit handler, which so runs after the destructors
    // of the static objects below.
    if (!Lock{client, name}.try_lock()) return 1;
    static const SlowToDestroy slow;
    static Lock shared{client, name};
    const auto take_turns = [] {
      for (;;) {
        const std::lock_guard guard{shared};
        std::this_thread::sleep_for(2ms);
      }
    };
    for (int i = 0; i < 3; ++i) std::thread{take_turns}.detach();
    if (!eventually([&] { return client.stats().released > 3; })) return 1;
    other.lead_and_exit(client, name + "-leader", 7);
    return 2;
  };
  EXPECT_EQ(with_second_copy(test), 7);
}

}  // namespace
}  // namespace redis_lock_test
