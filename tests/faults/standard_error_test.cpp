// Without on_error, an error that the program has not seen goes to the standard error. Each case
// runs in a child, whose standard error is a pipe.

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <csignal>
#include <cstdlib>
#include <mutex>
#include <stdexcept>
#include <stop_token>
#include <string>

#include "role_fault.hpp"

namespace redis_lock_test {
namespace {

using ::testing::StartsWith;

/// Runs `program` in a child, which must end normally. Returns what the child has printed.
template <class Program>
std::string standard_error_of(const Program& program) {
  std::array<int, 2> ends{};
  if (::pipe2(ends.data(), O_NONBLOCK) != 0) throw std::runtime_error{"no pipe"};
  Child child{[&] {
    ::dup2(ends[1], STDERR_FILENO);
    program();
    return 0;
  }};
  EXPECT_EQ(child.exit_code(), 0);
  std::string text(65536, '\0');
  const auto size = ::read(ends[0], text.data(), text.size());
  text.resize(static_cast<std::size_t>(std::max<ssize_t>(size, 0)));
  for (const int end : ends) ::close(end);
  return text;
}

auto count_lines(const std::string& text) { return std::count(text.begin(), text.end(), '\n'); }

void expect_one_line(const std::string& text, const std::string& cause) {
  EXPECT_THAT(text, AllOf(StartsWith("redis_lock: "), HasSubstr(cause)));
  EXPECT_EQ(count_lines(text), 1) << text;
}

class RoleStandardError : public OnEachRole {};
INSTANTIATE_TEST_SUITE_P(, RoleStandardError, ValuesIn(all_roles), by_role);

TEST_P(RoleStandardError, GetsALossThatTheReleaseFinds) {
  const auto program = [&] {
    LockActor user{role, servers.clients(), name, leased_for(60s)};
    user.acquire();
    const auto is_flushed = [&] { return servers.command("FLUSHALL"), servers.ids().empty(); };
    if (eventually(is_flushed)) user.unlock();
  };
  expect_one_line(standard_error_of(program), "it was lost");
}

class StandardError : public OnOwnServer {
 protected:
  /// Returns what is printed if a lock's key is deleted, and `work(lock)` runs before the release.
  template <class Work>
  std::string after_loss(const Options& options, const Work& work) {
    return standard_error_of([&] { lose_and_unlock(options, work); });
  }
  template <class Work>
  void lose_and_unlock(const Options& options, const Work& work) {
    Lock lock{server.uri(), name, options};
    const std::lock_guard guard{lock};
    redis.command("DEL", key);
    work(lock);
  }
  static void ignore(Lock&) {}

  /// Returns what is printed until a Leader at `uri` has written an error.
  template <class Function>
  static std::string of_leader(const std::string& uri, const Function& lead) {
    return standard_error_of([&] {
      std::array<int, 2> ends{};
      const int outer = ::dup(STDERR_FILENO);
      if (::pipe(ends.data()) != 0) std::abort();
      ::dup2(ends[1], STDERR_FILENO);
      const redis_lock::Leader leader{uri, "name", lead};
      std::array<char, 512> line{};
      const auto size = ::read(ends[0], line.data(), line.size());
      if (::write(outer, line.data(), static_cast<std::size_t>(size)) != size) std::abort();
    });
  }
};

TEST_F(StandardError, GetsTheLossOfADeferredUnlockAfterTheLockIsDestroyed) {
  expect_one_line(after_loss(deferred(), ignore), "it was lost");
}

TEST_F(StandardError, GetsALossThatArrivesTooLateForOnLost) {
  const auto program = [&] {
    Proxy proxy{server.endpoint()};
    const Client client{proxy.uri("command_timeout=20s")};
    {
      Lock lock{client, name, with(&Options::on_lost, [](std::error_code) {}, deferred())};
      const std::lock_guard guard{lock};
      redis.command("DEL", key);
      proxy.pause();
    }
    proxy.resume();
  };
  expect_one_line(standard_error_of(program), "it was lost");
}

TEST_F(StandardError, GetsAFailedRelease) {
  const auto forbid_scripts = [&](Lock&) { redis.say("ACL SETUSER default -@scripting"); };
  expect_one_line(after_loss({}, forbid_scripts), "NOPERM");
}

TEST_F(StandardError, GetsAnExpiredFixedLeaseOnlyIfItIsUnlocked) {
  const auto let_expire = [&](bool unlocks) {
    return standard_error_of([&] {
      const auto context = connect_hiredis(server.endpoint());
      Lock lock{context.get(), name, expiring_lease};
      lock.lock();
      const NewThreads threads;
      if (servers.comes_free() && unlocks) lock.unlock();
      if (threads.count() != 0) std::abort();
    });
  };
  expect_one_line(let_expire(true), "auto_renewal is off");
  EXPECT_EQ(let_expire(false), "");
}

TEST_F(StandardError, GetsNoLossOfWhichTheProgramHasLearnt) {
  const auto short_lease = renewed_for(renewable_lease);
  EXPECT_EQ(after_loss({}, [](Lock& lock) { (void)error_of([&] { lock.extend(); }); }), "");
  EXPECT_EQ(after_loss(short_lease,
                       [](Lock& lock) { (void)eventually([&] { return !lock.owns_lock(); }); }),
            "");
  EXPECT_EQ(after_loss(short_lease,
                       [](Lock& lock) {
                         const auto token = lock.lost_token();
                         (void)eventually([&] { return token.stop_requested(); });
                       }),
            "");
  EXPECT_EQ(after_loss(with(&Options::on_lost, [](std::error_code) {}), ignore), "");
  EXPECT_EQ(after_loss(with(&Options::on_event, [](const Event&) {}), ignore), "");
  EXPECT_EQ(after_loss(with(&Options::on_error, [](const Error&) {}), ignore), "");
}

TEST_F(StandardError, GetsALossThatStopsTheTokenOnlyAfterTheWork) {
  expect_one_line(after_loss({}, [](Lock& lock) { (void)lock.lost_token(); }), "it was lost");
}

TEST_F(StandardError, GetsNoFurtherLossOfAMultiLockThatHasReportedOne) {
  const auto program = [&] {
    redis_lock::MultiLock locks{server.uri(), {"a", "b", "c"}};
    const std::lock_guard guard{locks};
    redis.say("FLUSHALL");
    (void)error_of([&] { return locks.guarded_eval("return 1"); });
  };
  EXPECT_EQ(standard_error_of(program), "");
}

TEST_F(StandardError, GetsNothingFromAForkedChildsCopyOfAGuard) {
  SharedLock lock{server.uri(), name, leased_for(60s)};
  lock.lock_shared();
  EXPECT_EQ(standard_error_of([&] { lock.unlock_shared(); }), "");
  lock.unlock_shared();
}

TEST_F(StandardError, GetsNothingDuringExit) {
  const auto program = [&] {
    // Ends the child before LeakSanitizer reports the memory of the parent's other threads.
    if (std::atexit([] { std::_Exit(0); }) != 0) std::abort();
    static Lock lock{server.uri(), name, leased_for(60s)};
    lock.lock();
    redis.command("DEL", key);
    std::exit(0);
  };
  EXPECT_EQ(standard_error_of(program), "");
}

TEST_F(StandardError, GetsALeadersExceptionAsOneShortLineOfVisibleText) {
  const auto text = of_leader(server.uri(), [](const std::stop_token&, std::uint64_t) {
    throw std::runtime_error{"broken\n\x1b[2J" + std::string(100'000, 'x')};
  });
  expect_one_line(text, R"(broken\x0a\x1b[2Jxxx)");
}

TEST_F(StandardError, GetsALeadersWrongPassword) {
  redis.say("CONFIG SET requirepass secret");
  expect_one_line(of_leader(server.uri(), [](const std::stop_token&, std::uint64_t) {}), "NOAUTH");
}

TEST_F(StandardError, GetsTheReasonWhyACacheHasNotStoredAValue) {
  const auto create_after = [&](const std::string& command) {
    return standard_error_of([&] {
      (void)redis_lock::Cache{server.uri()}.get_or_create(
          "key", 1h, [&] { return redis.say(command), std::string{"value"}; });
    });
  };
  expect_one_line(create_after("FLUSHALL"), "it was lost");
  expect_one_line(create_after("CONFIG SET maxmemory 1"), "OOM");
}

TEST_F(StandardError, GetsTheExpiryOfTheFixedLeaseOfACache) {
  const auto outlast_lease = [&] {
    (void)eventually([&] { return !redis.exists("lock:cache:key"); });
    return std::string{"value"};
  };
  const auto program = [&] {
    (void)redis_lock::Cache{server.uri()}.get_or_create("key", 1h, outlast_lease,
                                                        leased_for(expiring_lease));
  };
  expect_one_line(standard_error_of(program), "it was lost");
}

TEST_F(StandardError, GetsNoLossOfWhichTheFunctionOfACacheHasLearnt) {
  const auto await_loss = [&](Lock& lock) {
    (void)eventually([&] { return !lock.owns_lock(); });
    return std::string{"value"};
  };
  const auto program = [&] {
    (void)redis_lock::Cache{server.uri()}.get_or_create("key", 1h, await_loss,
                                                        leased_for(expiring_lease));
  };
  EXPECT_EQ(standard_error_of(program), "");
}

TEST_F(StandardError, IsNotFlooded) {
  const auto text = standard_error_of([&] {
    for (int i = 0; i < 50; ++i) lose_and_unlock({}, ignore);
  });
  EXPECT_THAT(count_lines(text), AllOf(Gt(9), Le(20)));
  EXPECT_THAT(text, HasSubstr("no further errors are shown"));
}

TEST_F(StandardError, NeitherBlocksNorEndsTheProgramIfItIsAFullOrBrokenPipe) {
  Child child{[&] {
    std::array<int, 2> ends{};
    if (::pipe2(ends.data(), O_NONBLOCK) != 0) return 1;
    while (::write(ends[1], "full", 4) > 0) {
    }
    ::fcntl(ends[1], F_SETFL, 0);
    ::dup2(ends[1], STDERR_FILENO);
    std::signal(SIGPIPE, SIG_DFL);
    lose_and_unlock({}, ignore);
    ::close(ends[0]);
    lose_and_unlock({}, ignore);
    return 0;
  }};
  EXPECT_EQ(child.exit_code(), 0);
}

}  // namespace
}  // namespace redis_lock_test
