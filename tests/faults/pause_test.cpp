// A process or a thread that is paused beyond its timeouts, while Redis replies in time.

#include <poll.h>
#include <pthread.h>

#include <csignal>

#include "role_fault.hpp"
#include "support/await_sleep.hpp"

namespace redis_lock_test {
namespace {

class PausedProcess : public ::testing::Test {
 protected:
  static constexpr auto timeout = 1000ms;  // the default command_timeout

  /// Runs `work` in a child, and expects it to return true. The proxy holds back `command` until
  /// the child is paused. The child resumes long after its timeout.
  template <class Work>
  void expect_success_across_pause(const std::string& command, const Work& work) {
    proxy.hold(command);
    Child child{[&] {
      std::signal(SIGCONT, [](int) {});  // makes poll() return without reporting the socket
      return work() ? 0 : 1;
    }};
    ASSERT_TRUE(eventually([&] { return proxy.holds(); }));
    child.pause();
    proxy.deliver_held();
    std::this_thread::sleep_for(2 * timeout);
    child.resume();
    EXPECT_EQ(end_of(child), exit_with(0));
  }

  [[nodiscard]] auto borrow() const {
    auto context = connect_hiredis(proxy.endpoint());
    system::set_timeouts(context->fd, {system::to_timeout(timeout), system::to_timeout(timeout)});
    return context;
  }

  RedisServer server;
  Proxy proxy{server.endpoint(), Transport::tcp};
};

TEST_F(PausedProcess, ReadsALargeReplyToAGuardedWrite) {
  Lock{server.endpoint(), "other"}.lock();  // loads the scripts, so that only the write needs EVAL
  expect_success_across_pause("EVAL", [&] {
    Lock lock{proxy.endpoint(), "job"};
    lock.lock();
    return lock.guarded_eval("return string.rep('x', 500000)").text.size() == 500'000;
  });
}

TEST_F(PausedProcess, KeepsItsBorrowedConnection) {
  for (const auto* const command : {"ECHO", "SET"}) {
    expect_success_across_pause(command, [&] {
      const auto context = borrow();
      return Lock{context.get(), "job", 30s}.try_lock() && context->err == 0;
    });
  }
}

TEST_F(PausedProcess, DoesNotTrustAGrantThatHasExpired) {
  expect_success_across_pause("SET", [&] {
    const auto context = borrow();
    Lock lock{context.get(), "job", leased_for(timeout)};
    lock.lock();
    return lock.owner() == lock.id() || !lock.owns_lock();
  });
}

TEST_F(PausedProcess, ReplacesADeadConnectionBeforeItsLeaseEnds) {
  Lock{server.endpoint(), "other"}.lock();  // loads the scripts, so that only extend() needs EVAL
  proxy.hold("EVAL");
  Child child{[&] {
    Lock lock{proxy.uri("command_timeout=3s"), "job", leased_for(8500ms)};
    lock.lock();
    lock.extend();
    return lock.owns_lock() ? 0 : 1;
  }};
  ASSERT_TRUE(eventually([&] { return proxy.holds(); }));
  child.pause();
  std::this_thread::sleep_for(6s);  // a further timeout would outlast the lease
  child.resume();
  EXPECT_EQ(end_of(child), exit_with(0));
}

TEST_F(PausedProcess, CountsTheReplyOfAQuorumNode) {
  const RedisServer second;
  expect_success_across_pause("SET", [&] {
    redis_lock::QuorumLock lock{{proxy.endpoint(), second.endpoint(), "unix:///nonexistent/socket"},
                                "job"};
    return lock.try_lock();
  });
  EXPECT_EQ(proxy.seen("SET"), 1);
}

TEST_F(PausedProcess, ReplacesADeadConnectionToAQuorumNodeBeforeItsLeaseEnds) {
  const RedisServer second;
  Shared<std::atomic<bool>> has_lock;
  Child child{[&] {
    const std::string timeouts = "connect_timeout=3s&command_timeout=3s";
    redis_lock::QuorumLock lock{
        {proxy.uri(timeouts), second.uri(timeouts), "unix:///nonexistent/socket?" + timeouts},
        "job",
        renewed_for(12s)};
    lock.lock();
    const auto first_end = lock.expires_at();
    *has_lock = true;
    std::this_thread::sleep_until(first_end + 100ms);
    return lock.owns_lock() ? 0 : 1;
  }};
  ASSERT_TRUE(eventually([&] { return has_lock->load(); }));
  proxy.hold("EVAL");  // the first renewal
  ASSERT_TRUE(eventually([&] { return proxy.holds(); }));
  child.pause();
  std::this_thread::sleep_for(6s);
  child.resume();
  EXPECT_EQ(end_of(child), exit_with(0));
}

TEST_F(PausedProcess, WaitsForTheThreadThatPreparesItsConnection) {
  Shared<std::atomic<bool>> is_loading;
  Child child{[&] {
    auto endpoint = server.endpoint();
    endpoint.connect_timeout = timeout / 2;
    endpoint.retry_for = 0ms;
    endpoint.credentials = [&] {
      await_sleep();
      *is_loading = true;
      (void)eventually([&] { return !*is_loading; });
      await_sleep();  // the caller has noticed its timeout by now
      return redis_lock::Credentials{};
    };
    return Lock{endpoint, "job"}.try_lock() ? 0 : 1;
  }};
  ASSERT_TRUE(eventually([&] { return is_loading->load(); }));
  child.pause();
  *is_loading = false;
  std::this_thread::sleep_for(3 * timeout);
  child.resume();
  EXPECT_EQ(end_of(child), exit_with(0));
}

/// Pauses one thread by keeping it inside a signal handler, while the other threads keep running.
class PausedThread : public OnOwnServer {
 protected:
  ~PausedThread() override { std::signal(SIGUSR1, previous_handler_); }

  static void pause(std::thread& thread) {
    ::pthread_kill(thread.native_handle(), SIGUSR1);
    EXPECT_TRUE(eventually([] { return is_paused_.load(); }));
  }
  static void resume() { is_paused_ = false; }

 private:
  static void sleep_until_resumed(int /*signal*/) {
    is_paused_ = true;
    while (is_paused_) ::poll(nullptr, 0, 1);
  }

  static inline std::atomic<bool> is_paused_{false};
  void (*const previous_handler_)(int) = std::signal(SIGUSR1, sleep_until_resumed);
};

TEST_F(PausedThread, DoesNotInheritALeaseThatWasLostAfterTheHandoff) {
  const auto options = with(&Options::local_handoffs, 1U, renewed_for(renewable_lease));
  // If the machine stalls, too little of the lease is left for a hand-off. Such a round is repeated.
  EXPECT_TRUE(eventually([&] {
    Lock lock{servers.clients().front(), name, options};
    lock.lock();
    const auto lost_id = lock.id();
    auto next = start_and_await_sleep([&] {
      const std::lock_guard guard{lock};
      EXPECT_NE(lock.id(), lost_id) << "lock() has returned without a key in Redis";
    });
    pause(next);
    lock.unlock();
    const bool was_handed_off = redis.integer("DEL", key) == 1;
    std::this_thread::sleep_for(renewable_lease);  // outlasts the last successful renewal
    resume();
    next.join();
    return was_handed_off;
  }));
}

TEST_F(PausedThread, DoesNotInheritALeaseThatHasExpiredUnnoticedSinceTheHandoff) {
  const auto options = with(&Options::local_handoffs, 1U, leased_for(500ms));
  // A round is repeated if the machine stalls for so long that no hand-off takes place.
  EXPECT_TRUE(eventually([&] {
    Lock lock{servers.clients().front(), name, options};
    lock.lock();
    if (error_of([&] { lock.extend(1s); })) return false;
    const auto expired_id = lock.id();
    auto next = start_and_await_sleep([&] {
      const std::lock_guard guard{lock};
      EXPECT_NE(lock.id(), expired_id) << "lock() has returned without a key in Redis";
    });
    pause(next);
    lock.unlock();
    const bool was_handed_off = redis.exists(key);
    EXPECT_TRUE(eventually([&] { return !redis.exists(key); }));
    resume();
    next.join();
    return was_handed_off;
  }));
}

TEST_F(PausedThread, LearnsThatAQuorumHasConfirmedItsExtensionTooLate) {
  RoleServers nodes{Role::quorum, name};
  Proxies proxies{nodes};
  auto options = renewed_for(1h);
  options.max_hold = 1ms;
  // In some rounds, the background thread records the loss first, and so hides a missing check.
  for (int round = 0; round < 6; ++round) {
    QuorumLock lock{proxies.clients("command_timeout=1m"), name + std::to_string(round), options};
    lock.lock();
    lock.extend();  // loads the script
    proxies.each([](Proxy& proxy) { proxy.pause(); });
    std::atomic<bool> may_end{false};
    std::thread extension{[&] {
      EXPECT_THROW(lock.extend(expiring_lease), Error);
      EXPECT_TRUE(eventually([&] { return may_end.load(); }));  // pause() needs a running thread
    }};
    EXPECT_TRUE(eventually([&] { return lock.expires_at() < steady_clock::now() + 200ms; }));
    pause(extension);
    std::this_thread::sleep_for(expiring_lease);
    proxies.each([](Proxy& proxy) { proxy.resume(); });
    std::this_thread::sleep_for(200ms);  // lets the background thread read the replies
    may_end = true;
    resume();
    extension.join();
    EXPECT_FALSE(lock.owns_lock());
    EXPECT_EQ(lock.loss_reason(), redis_lock::LossReason::max_hold);
  }
}

// Without this report, the tests of a frozen server would fail with no hint at the cause.
TEST(PausedTestServer, ReportsThatASignalFromOutsideHasContinuedIt) {
  RedisServer server;
  server.pause();
  EXPECT_NO_THROW(server.resume());
  EXPECT_NO_THROW(server.resume()) << "the test itself has continued the server";
  server.pause();
  ASSERT_EQ(::kill(server.pid(), SIGCONT), 0);
  EXPECT_THAT(message_of([&] { server.resume(); }), HasSubstr("is no longer stopped"));
}

}  // namespace
}  // namespace redis_lock_test
