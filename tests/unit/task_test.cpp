#include <chrono>
#include <future>
#include <memory>
#include <new>

#include <gmock/gmock.h>

#include <redis_lock/detail/pool/socket_connector.hpp>

#include "replies.hpp"

namespace redis_lock_test {
namespace {

using namespace redis_lock::detail;
using namespace std::chrono_literals;

TEST(ATask, ContinuesWhenItsCallerStopsWaiting) {
  struct Sum : BackgroundTask {
    int result = 0;
  };
  const auto sum = std::make_shared<Sum>();
  std::promise<void> end, called;
  BackgroundTask::start(sum, [sum = sum.get(), ended = end.get_future().share()] {
    ended.wait();
    sum->result = 3;
  });
  EXPECT_FALSE(sum->wait_until(Clock::now() + 10ms));
  EXPECT_FALSE(sum->has_ended());
  sum->call_when_ended([&] { called.set_value(); });
  end.set_value();
  EXPECT_TRUE(sum->wait_until(never));
  sum->expect_success();
  EXPECT_EQ(sum->result, 3);
  called.get_future().wait();
  bool is_called = false;
  sum->call_when_ended([&] { is_called = true; });
  EXPECT_TRUE(is_called) << "it has ended";
}

TEST(ATask, ReportsWhyItHasFailed) {
  BackgroundTask task;
  task.run([] { throw Failure{errc::server_error, "away", Failure::Kind::transient}; });
  EXPECT_TRUE(task.has_ended());
  EXPECT_FALSE(task.has_succeeded());
  const auto failure = failure_of_run([&] { task.expect_success(); });
  EXPECT_STREQ(failure.what(), "away");
  EXPECT_TRUE(failure.is_transient());
}

TEST(ATask, ReportsOutOfMemory) {
  BackgroundTask task;
  task.run([] { throw std::bad_alloc{}; });
  EXPECT_THROW(task.expect_success(), std::bad_alloc);
}

TEST(ATask, MayBeEndedByAnotherThread) {
  BackgroundTask good, bad;
  good.end({});
  good.expect_success();
  bad.end(Failure{errc::server_error, "refused"});
  EXPECT_STREQ(failure_of_run([&] { bad.expect_success(); }).what(), "refused");
}

}  // namespace
}  // namespace redis_lock_test
