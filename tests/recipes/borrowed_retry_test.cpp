// Runs the retry loop of docs/borrowed.md through failovers and restarts, with a password and a
// database. The lease outlasts the tests' timeout, so a loop that waits for its own key fails.

#include <fcntl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>

#include <csignal>
#include <functional>
#include <iostream>
#include <string>

#include <gtest/gtest.h>

#include <redis_lock/lock.hpp>

#include "../../examples/borrowed_retry.hpp"
#include "support/eventually.hpp"
#include "support/proxy.hpp"
#include "support/redis.hpp"
#include "support/redis_server.hpp"

namespace redis_lock_test {
namespace {

class BorrowedRetry : public testing::Test {
 protected:
  BorrowedRetry() { std::signal(SIGPIPE, SIG_IGN); }

  static redis_lock::Endpoint in_database(redis_lock::Endpoint endpoint) {
    endpoint.database = 2;
    return endpoint;
  }

  /// Moves the address and the lock to the second server. As in a managed service, the first server
  /// becomes a replica, and keeps its connections open.
  void fail_over() {
    const auto holder = master.string("GET", "lock:job");
    master.command("REPLICAOF", second.endpoint().host, second.endpoint().port);
    master = Redis{in_database(second.endpoint())};
    if (holder) master.command("SET", "lock:job", *holder, "EX", 3600);
    address.lead_to(second.endpoint());
  }

  /// Runs a job of two steps, and calls `fault` at the end of the step with the given number. Each
  /// step must run under the lock on the current master, and the lock must be free afterwards.
  void expect_recovery(int faulty_step = 0, const std::function<void()>& fault = {}) {
    int steps = 0;
    run_job(context.get(), settings, "job", redis_lock::Options::fixed_lease(1h), [&] {
      EXPECT_TRUE(master.exists("lock:job"));
      if (steps < 2 && ++steps == faulty_step) fault();
      return steps < 2;
    });
    EXPECT_EQ(steps, 2);
    EXPECT_FALSE(master.exists("lock:job"));
  }

  RedisServer first{Transport::tcp, {"--requirepass", "secret"}, "secret"};
  RedisServer second{Transport::tcp, {"--requirepass", "secret"}, "secret"};
  Proxy address{first.endpoint(), Transport::tcp};
  Redis master{in_database(first.endpoint())};
  redis_lock::Endpoint settings = in_database(address.endpoint());
  Context context = connect_hiredis(settings);
};

TEST_F(BorrowedRetry, RecoversFromAFailoverBetweenJobs) {
  fail_over();
  expect_recovery();
}

TEST_F(BorrowedRetry, RecoversFromAFailoverDuringTheWork) {
  expect_recovery(1, [&] { fail_over(); });
}

TEST_F(BorrowedRetry, RecoversFromAFailoverBeforeTheRelease) {
  expect_recovery(2, [&] { fail_over(); });
}

TEST_F(BorrowedRetry, RecoversFromARestartThatKeepsTheLock) {
  expect_recovery(1, [&] {
    master.command("SAVE");
    first.restart();
    EXPECT_TRUE(master.exists("lock:job"));
  });
}

TEST_F(BorrowedRetry, RecoversFromAnEmptyRestartAndAFailedReconnection) {
  expect_recovery(1, [&] {
    first.restart();
    address.inject("AUTH", Fault::lose_request);
  });
  EXPECT_EQ(address.faults_left(), 0U);
}

TEST_F(BorrowedRetry, WaitsForAnotherHolderAfterAFailover) {
  fail_over();
  const Stopwatch watch;
  master.command("SET", "lock:job", "another", "PX", 2000);
  expect_recovery(1, [&] { EXPECT_GE(watch.elapsed(), 1900ms); });
}

TEST_F(BorrowedRetry, DoesNotLockInAnotherDatabaseIfSelectIsRefused) {
  master.say("ACL SETUSER default -select");
  ASSERT_EQ(redisReconnect(context.get()), REDIS_OK);
  EXPECT_THROW(set_up(context.get(), settings), redis_lock::Error);
  master.say("ACL SETUSER default +select");
  expect_recovery();
}

/// Calls a function before each pause of the loop, at the end of the loop's line on std::cerr.
class BeforeEachPause : std::streambuf {
 public:
  explicit BeforeEachPause(std::function<void()> function) : function_(std::move(function)) {}
  ~BeforeEachPause() override { std::cerr.rdbuf(previous_); }

 private:
  int overflow(int character) override {
    if (character == '\n') function_();
    return character;
  }

  const std::function<void()> function_;
  std::streambuf* const previous_ = std::cerr.rdbuf(this);
};

/// Lets the first reconnection fail, by calling `obstruct(context, true)` before it and
/// `obstruct(context, false)` after it. A file then gets the number of the former socket.
void expect_other_file_to_stay_open(Transport transport,
                                    const std::function<void(redisContext&, bool)>& obstruct) {
  const RedisServer server{transport};
  const auto context = connect_hiredis(server.endpoint());
  const int number = context->fd;
  int pauses = 0, file = -1;
  const BeforeEachPause hook{[&] {
    obstruct(*context, ++pauses == 1);
    if (pauses == 2) file = ::open("/dev/null", O_WRONLY);
  }};
  context->err = REDIS_ERR_EOF;
  run_job(context.get(), {}, "job", redis_lock::Options::fixed_lease(1h), [] { return false; });
  ASSERT_EQ(file, number);
  struct stat status{};
  ASSERT_EQ(::fstat(file, &status), 0);
  ASSERT_FALSE(S_ISSOCK(status.st_mode)) << "what is written to the file would go to Redis";
  ::close(file);
}

TEST(BorrowedReconnection, ClosesNoOtherFileAfterAFailedLookup) {
  // A negative port makes getaddrinfo() fail without asking a name server.
  expect_other_file_to_stay_open(
      Transport::tcp, [](redisContext& context, bool) { context.tcp.port = -context.tcp.port; });
}

TEST(BorrowedReconnection, ClosesNoOtherFileAfterALackOfDescriptors) {
  rlimit usual{};
  ASSERT_EQ(::getrlimit(RLIMIT_NOFILE, &usual), 0);
  expect_other_file_to_stay_open(Transport::unix_socket, [&](redisContext&, bool fails) {
    const rlimit limit{fails ? 0 : usual.rlim_cur, usual.rlim_max};
    EXPECT_EQ(::setrlimit(RLIMIT_NOFILE, &limit), 0);
  });
}

}  // namespace
}  // namespace redis_lock_test
