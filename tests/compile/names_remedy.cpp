// For names_remedy.py: calls that must not compile, beside their right forms, which must compile.
// A comment "refused:" has the words that the compiler's message must contain.

#include <chrono>
#include <future>
#include <stop_token>
#include <string>
#include <system_error>
#include <vector>

#include <redis_lock/redis_lock.hpp>
#include <redis_lock/testing.hpp>

using namespace std::chrono_literals;
using redis_lock::Lock;

void run_jobs(const redis_lock::Client& client, const std::stop_token& stop) {
  const auto nothing = [] {};
  const auto with_lock = [](Lock&) {};
  redis_lock::call_once(client, "n", 1h, nothing);
  redis_lock::call_once(client, "n", 1h, with_lock, {}, stop);
#ifdef MISTAKES
  const auto boolean = [] { return false; };
  const auto code = [](Lock&) { return std::error_code{}; };
  const auto future = [] { return std::future<void>{}; };
  const auto status = [] { return 1; };
  const auto pointer = []() -> void* { return nullptr; };
  // refused: wait for the result, and throw if it is a failure
  redis_lock::call_once(client, "n", 1h, boolean);
  redis_lock::call_once(client, "n", 1h, code, {}, stop);
  redis_lock::try_call_once(client, "n", 1h, future);
  redis_lock::try_call_once_for(client, "n", 1h, status, 1ms);
  redis_lock::try_call_once_for(client, "n", 1h, pointer, 1.5s);
#endif
}
