// Which callers of a Cache may use a value that another thread of their process has computed.

#include <algorithm>
#include <memory>
#include <string>
#include <thread>
#include <vector>

#include <gtest/gtest.h>

#include <redis_lock/detail/client/shared_value.hpp>

#include "support/await_sleep.hpp"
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

/// Fibers that share one stack, as in libco, overwrite the stack of a suspended fiber.
TEST(ComputedValue, IsAwaitedWhileTheStackOfItsCallerIsOverwritten) {
  const auto called = Time::clock::now() - 1s;
  const auto holds_no_lock = [] { return false; };
  const auto get = [&](SharedValue& caller, const auto& compute) {
    return caller.compute_or_await(called, FunctionRef<bool()>{holds_no_lock}, 0s,
                                   FunctionRef<std::string()>{compute});
  };
  auto first = std::make_unique<SharedValue>("value");
  SharedValue second{"value"};
  std::string awaited;
  std::thread waiter;
  (void)get(*first, [&] {
    auto* const stack = reinterpret_cast<unsigned char*>(first.get());
    const std::vector<unsigned char> saved(stack, stack + sizeof *first);
    std::fill_n(stack, sizeof *first, 0x7f);
    waiter =
        start_and_await_sleep([&] { awaited = get(second, [] { return std::string{"second"}; }); });
    std::copy(saved.begin(), saved.end(), stack);
    return std::string{"first"};
  });
  first.reset();
  waiter.join();
  EXPECT_EQ(awaited, "first");
}

}  // namespace
}  // namespace redis_lock_test
