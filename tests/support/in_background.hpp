#pragma once

#include <functional>
#include <future>
#include <type_traits>
#include <utility>

namespace redis_lock_test {

/// Calls `function` on a new thread, and returns the future of its result.
///
/// Use it instead of std::async, which makes the compiler generate about 100 functions for each
/// lambda. Here, it generates them only once for each type of result.
template <class Function>
[[nodiscard]] auto in_background(Function function) {
  using Result = std::invoke_result_t<Function>;
  return std::async(std::launch::async, std::function<Result()>{std::move(function)});
}

}  // namespace redis_lock_test
