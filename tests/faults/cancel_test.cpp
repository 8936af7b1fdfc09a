// Threads that are cancelled by pthread_cancel() in the middle of an operation.

#include <fcntl.h>
#include <pthread.h>
#include <unistd.h>

#include <csignal>
#include <random>

#include "role_fault.hpp"
#include "support/descriptors.hpp"

namespace redis_lock_test {
namespace {

/// A thread that can be cancelled: std::thread ends the process when it is.
class CancellableThread : redis_lock::detail::Pinned {
 public:
  explicit CancellableThread(std::function<void()> work) : work_(std::move(work)) {
    const auto run = [](void* self) -> void* {
      static_cast<CancellableThread*>(self)->work_();
      return nullptr;
    };
    if (::pthread_create(&thread_, nullptr, run, this) != 0) throw std::bad_alloc{};
  }
  ~CancellableThread() {
    if (!joined_) (void)join();
  }

  void cancel() { ::pthread_cancel(thread_); }
  /// Did it end by cancellation?
  bool join() {
    void* result = nullptr;
    ::pthread_join(thread_, &result);
    joined_ = true;
    return result == PTHREAD_CANCELED;
  }

 private:
  std::function<void()> work_;
  pthread_t thread_{};
  bool joined_ = false;
};

class CancelledThread : public OnOwnServer {
 protected:
  /// Checks that a thread which is cancelled before `work` does it to the end.
  void expect_done_first(const std::function<void()>& before, const std::function<void()>& work) {
    std::atomic<bool> is_done{false};
    CancellableThread thread{[&] {
      before();
      ::pthread_cancel(::pthread_self());  // ends it at the next cancellation point
      work();
      is_done = true;
      ::pthread_testcancel();
    }};
    EXPECT_TRUE(thread.join());
    EXPECT_TRUE(is_done);
    expect_free();
  }
};

TEST_F(CancelledThread, FreesTheLockBeforeItEnds) {
  std::optional<Lock> lock;
  const auto acquire = [&] { lock.emplace(server.uri(), name).lock(); };
  expect_done_first(acquire, [&] { lock->unlock(); });
  expect_done_first(acquire, [&] { lock.reset(); });
}

TEST_F(CancelledThread, FinishesTheOverloadsThatDoNotThrow) {
  Lock lock{server.uri(), name};
  expect_done_first([] {},
                    [&] {
                      std::error_code error;
                      lock.lock(error);
                      EXPECT_TRUE(!error && lock.owns_lock());
                      lock.unlock(error);
                      EXPECT_TRUE(lock.try_lock(error));
                      lock.unlock(error);
                    });
}

TEST_F(CancelledThread, ClosesTheSocketThatItWasConnecting) {
  const auto before = open_descriptors();
  // If the connection is refused and not retried, connect() is the only cancellation point.
  const std::string refusing = "unix:///nonexistent/socket?retry_for=0";
  for (int i = 0; i < 20; ++i) {
    Lock lock{i % 2 == 0 ? server.uri() : refusing, name};
    CancellableThread thread{[&] {
      ::pthread_cancel(::pthread_self());
      try {
        lock.lock();
      } catch (const redis_lock::Error&) {  // join() shows that the thread was not cancelled
      }
    }};
    EXPECT_TRUE(thread.join()) << i;
  }
  EXPECT_TRUE(eventually([&] { return open_descriptors() <= before; }, 5s))
      << open_descriptors() - before;
}

TEST_F(CancelledThread, ReleasesALateGrant) {
  servers.block();
  Proxy proxy{server.endpoint()};
  Lock lock{proxy.uri(), name, leased_for(120s)};
  proxy.hold("BLPOP");
  CancellableThread thread{[&] { lock.lock(); }};
  ASSERT_TRUE(eventually([&] { return proxy.holds(); }));
  thread.cancel();
  EXPECT_TRUE(thread.join());
  servers.unblock();
  redis.reset_stats();
  proxy.deliver_held();
  ASSERT_TRUE(eventually([this] { return redis.calls_of("blpop") > 0; }));
  EXPECT_TRUE(eventually([this] { return !redis.exists(key); }, 5s)) << "long before its lease";
}

TEST_F(CancelledThread, WaitingItsTurnDoesNotBlockTheNext) {
  Client client{server.uri()};
  Lock lock{client, name};
  lock.lock();
  CancellableThread first{[&] { lock.lock(); }}, second{[&] {
    lock.lock();
    lock.unlock();
  }};
  std::this_thread::sleep_for(50ms);  // both are at the gate, or will be
  first.cancel();
  EXPECT_TRUE(first.join());
  lock.unlock();
  EXPECT_FALSE(second.join());
  expect_free();
}

/// The lock is passed on to a waiting thread that is cancelled before it knows.
TEST_F(CancelledThread, ReleasesALockThatWasHandedToIt) {
  const Client client{server.uri()};
  Lock lock{client, name, with(&Options::local_handoffs, 10U, renewed_for(60s))};
  for (int round = 0; round < 300; ++round) {
    lock.lock();
    CancellableThread waiter{[&] {
      lock.lock();
      lock.unlock();
    }};
    std::this_thread::sleep_for(1ms);
    waiter.cancel();
    lock.unlock();
    (void)waiter.join();
    ASSERT_FALSE(lock.owns_lock()) << round;
    ASSERT_TRUE(eventually([this] { return !redis.exists(key); }, 5s)) << round;
  }
}

/// Starts threads that lock and unlock in a loop, and cancels each at an arbitrary moment. Thread i
/// acquires the lock by calling `acquire(i)`.
template <class AnyLock, class Acquire>
void cancel_at_any_moment(AnyLock& lock, int threads, const Acquire& acquire) {
  std::mt19937 random{1};
  for (int i = 0; i < threads; ++i) {
    CancellableThread thread{[&] {
      for (;;) {
        if (!acquire(i)) continue;
        int before = 0;
        ::pthread_setcancelstate(PTHREAD_CANCEL_DISABLE, &before);
        lock.unlock();
        ::pthread_setcancelstate(before, nullptr);
        ::pthread_testcancel();
      }
    }};
    std::this_thread::sleep_for(std::chrono::microseconds{random() % 3000});
    thread.cancel();
    ASSERT_TRUE(thread.join());
    ASSERT_FALSE(lock.owns_lock());
  }
  EXPECT_TRUE(lock.try_lock_for(10s));
  lock.unlock();
}

TEST_F(CancelledThread, KeepsTheLockUsableWheneverItIsCancelled) {
  auto options = leased_for(2s);
  options.local_handoffs = 3;
  options.on_error = [](const Error&) {};
  const Client client{server.uri()};
  Lock lock{client, name, options};
  cancel_at_any_moment(lock, 300, [&](int i) {
    if (i % 2 == 0) {  // one that is destroyed wherever its thread is
      Lock own{client, name, leased_for(2s)};
      own.lock();
      return false;
    }
    if (i % 3 == 0) return lock.try_lock_for(1s);
    lock.lock();
    return true;
  });
}

/// A thread that is cancelled when the bytes of a guarded write have left, but the system call has
/// not returned. The connection's next user must neither send those bytes again, nor get their reply.
///
/// A cancellation at a random time rarely meets that moment. So the arrival of the bytes at the
/// proxy raises SIGIO in the sending thread, and the handler cancels that thread.
class CancelledThreadThatWrites : public OnOwnServer {
 protected:
  static constexpr int rounds = 10;

  void TearDown() override {
    std::signal(SIGIO, former_handler_);
    for (const auto& runs : redis.command("HVALS", "runs").elements)
      ASSERT_EQ(runs.text, "1") << "a write has run more than once";
  }

  /// Makes a write with a new number, whose runs Redis counts.
  void write() {
    const auto number = std::to_string(++writes_);
    constexpr auto script = "redis.call('HINCRBY', KEYS[1], ARGV[1], 1) return ARGV[1]";
    EXPECT_EQ(lock.guarded_eval(script, {"runs"}, {number}).text, number) << "another reply";
  }

  /// Makes a write that opens a connection, and then one during which this thread is cancelled.
  void write_until_cancelled() {
    write();
    const f_owner_ex this_thread{F_OWNER_TID, ::gettid()};
    proxy.for_each_client([&](int socket) {
      ::fcntl(socket, F_SETOWN_EX, &this_thread);
      ::fcntl(socket, F_SETFL, O_NONBLOCK | O_ASYNC);
    });
    write();
    ::pthread_testcancel();
  }

  Proxy proxy{server.endpoint()};
  /// A guarded script is never retried, so a working server must not miss the timeouts.
  Lock lock{proxy.uri("connect_timeout=10s&command_timeout=10s"), name, leased_for(600s)};

 private:
  const sighandler_t former_handler_ =
      std::signal(SIGIO, [](int) { ::pthread_cancel(::pthread_self()); });
  int writes_ = 0;
};

TEST_F(CancelledThreadThatWrites, DoesNotDisturbTheHolder) {
  lock.lock();
  for (int round = 0; round < rounds; ++round) {
    CancellableThread thread{[this] { write_until_cancelled(); }};
    ASSERT_TRUE(thread.join());
    write();
    lock.extend();
    expect_owned(lock);
  }
  release(lock);
}

TEST_F(CancelledThreadThatWrites, ReleasesTheLockOfItsGuard) {
  for (int round = 0; round < rounds; ++round) {
    CancellableThread thread{[this] {
      const std::lock_guard guard{lock};
      write_until_cancelled();
    }};
    ASSERT_TRUE(thread.join());
    ASSERT_FALSE(redis.exists(key)) << round;
  }
}

TEST(CancelledThreadOfAQuorumLock, KeepsTheLockUsableWheneverItIsCancelled) {
  const RoleServers servers{Role::quorum};
  QuorumLock lock{servers.clients(), "name", leased_for(2s)};
  cancel_at_any_moment(lock, 100, [&](int) { return lock.lock(), true; });
}

}  // namespace
}  // namespace redis_lock_test
