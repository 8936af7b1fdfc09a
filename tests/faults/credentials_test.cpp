// A Client recovers from credentials that do not arrive, or that stop working.

#include <atomic>
#include <memory>

#include <redis_lock/detail/net/connect_state.hpp>

#include "role_fault.hpp"

namespace redis_lock_test {
namespace {

/// A credentials function whose calls hang until the test lets them return or throw.
class HungCredentials : public OnOwnServer {
 protected:
  /// Calls are numbered from 1. Their threads may outlive the test.
  struct Calls {
    std::atomic<int> count{0}, succeeding{0};
    std::atomic<bool> do_further_ones_throw{false}, is_test_over{false};
  };

  HungCredentials() {
    endpoint.credentials = [shared = calls] {
      const int number = ++shared->count;
      if (number > 1 && shared->do_further_ones_throw) throw std::runtime_error{"busy"};
      while (number != shared->succeeding && !shared->is_test_over)
        std::this_thread::sleep_for(1ms);
      return redis_lock::Credentials{};
    };
    endpoint.connect_timeout = endpoint.retry_for = 1ms;
  }
  ~HungCredentials() override { calls->is_test_over = true; }

  [[nodiscard]] bool is_called(int times) {
    return eventually([&] {
      loader->call_again_if_overdue(endpoint);
      return calls->count >= times;
    });
  }

  using AuthLoader = redis_lock::detail::AuthLoader;
  const std::shared_ptr<Calls> calls = std::make_shared<Calls>();
  const std::shared_ptr<AuthLoader> loader = std::make_shared<AuthLoader>();
  redis_lock::Endpoint endpoint = server.endpoint();
};

TEST_F(HungCredentials, AreCalledAgainHoweverLongTheCallerWouldWait) {
  endpoint.connect_timeout = endpoint.retry_for = 1h;
  calls->succeeding = 2;
  EXPECT_TRUE(Lock(endpoint, name).try_lock_for(30s));
}

TEST_F(HungCredentials, AreStillUsedAfterFurtherCallsHaveFailed) {
  calls->do_further_ones_throw = true;
  const auto task = loader->begin(endpoint);
  ASSERT_TRUE(eventually([&] { return calls->count == 1; }));
  ASSERT_TRUE(is_called(20)) << "a call that has ended must not delay the next one";
  calls->succeeding = 1;
  ASSERT_TRUE(eventually([&] { return task->has_ended(); }));
  EXPECT_TRUE(task->has_succeeded());
}

TEST_F(HungCredentials, AreCalledLessAndLessOften) {
  const auto start = redis_lock::detail::Time::clock::now();
  (void)loader->begin(endpoint);
  ASSERT_TRUE(is_called(9));
  EXPECT_GE(loader->call_again_if_overdue(endpoint) - start, 511ms);
}

}  // namespace
}  // namespace redis_lock_test
