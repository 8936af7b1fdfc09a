// Which callers of a Cache may use a value that another thread of their process has computed.

#include <string>

#include <gtest/gtest.h>

#include <redis_lock/detail/client/shared_value.hpp>

#include "support/eventually.hpp"

namespace redis_lock_test {
namespace {

using namespace redis_lock::detail;

/// Without the lock, an invalidate() may have finished between the start of the computation and the
/// later call.
TEST(ComputedValue, ServesALaterCallerOnlyIfItsLockWasHeldThroughout) {
  for (const bool keeps_lock : {true, false}) {
    SharedValue later{"value"};
    bool is_held = true;
    auto called = Time::clock::now();
    const auto holds_lock = [&] { return is_held; };
    const auto compute = [&] {
      called = Time::clock::now();
      sleep_past(std::chrono::steady_clock::now() + 1ms);
      is_held = keeps_lock;
      return std::string{"first"};
    };
    (void)SharedValue{"value"}.compute_or_await(called, FunctionRef<bool()>{holds_lock}, 1s,
                                                FunctionRef<std::string()>{compute});
    is_held = false;
    const auto compute_again = [] { return std::string{"second"}; };
    EXPECT_EQ(later.compute_or_await(called, FunctionRef<bool()>{holds_lock}, 1s,
                                     FunctionRef<std::string()>{compute_again}),
              keeps_lock ? "first" : "second");
  }
}

}  // namespace
}  // namespace redis_lock_test
