// For names_remedy.py: calls that must not compile, beside their right forms, which must compile.
// A comment "refused:" has the words that the compiler's message must contain.

#include <chrono>
#include <future>
#include <mutex>
#include <stop_token>
#include <string>
#include <system_error>
#include <vector>

#include <redis_lock/async.hpp>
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

// Each mistake has another type of number, because a compiler reports each type only once.
enum Amount : unsigned char { dozen = 12 };
void pass_numbers(Lock& lock, redis_lock::MultiLock& several, redis_lock::SharedLock& shared,
                  redis_lock::FakeLock& fake, const std::string& id) {
  const std::vector<std::string> keys;
  lock.guarded_eval("", keys, {std::to_string(3), id});
  several.guarded_eval("", {}, {"one", "two"});
  shared.guarded_once("", 1h, "", {keys}, {keys.begin(), keys.end()});
  fake.guarded_once("", 1h, "", {"key"}, {{id.data(), id.size()}, {}, {id}});
#ifdef MISTAKES
  const unsigned count = 3;
  // refused: std::to_string(number)
  lock.guarded_eval("", keys, {count, id});
  lock.guarded_eval("", keys, {0, id});
  lock.guarded_eval("", keys, {{id.size(), id}});
  lock.guarded_once("", 1h, "", {3L, "key"});
  several.guarded_eval("", {3LL, "key"});
  several.guarded_once("", 1h, "", keys, {dozen, id});
  shared.guarded_eval("", keys, {3U, id});
  shared.guarded_once("", 1h, "", keys, {id, 0.5});
  fake.guarded_eval("", keys, {true, id});
  fake.guarded_once("", 1h, "", keys, {3ULL, id});
#endif
}

void erase_values(redis_lock::Cache& cache, Lock& lock, const std::string& key) {
  cache.invalidate(key);
  cache.erase(lock);
#ifdef MISTAKES
  // refused: use invalidate(key), or erase(Lock&)
  cache.erase(key);
  cache.erase("key");
#endif
}

void wait_asynchronously(Lock& lock) {
  const auto right = [](const redis_lock::Error*, std::unique_lock<Lock>) {};
  redis_lock::async_lock(lock, right);
  redis_lock::async_lock_for(lock, 1s, right);
#ifdef MISTAKES
  const auto without_error = [](std::unique_lock<Lock>) {};
  const auto with_code = [](std::error_code, std::unique_lock<Lock>) {};
  // refused: const Error*, std::unique_lock<L>
  redis_lock::async_lock(lock, without_error);
  redis_lock::async_lock_for(lock, 1s, with_code);
#endif
}

void borrow(redisContext* context) {
  const Lock timed{context, "name", 5min};
  const redis_lock::FakeLock endless{context, "name", redis_lock::no_expiry};
#ifdef MISTAKES
  // refused: Lock{context, name, 5min}
  const Lock lock{context, "name"};
  const redis_lock::FakeLock fake{context, "name"};
#endif
}
