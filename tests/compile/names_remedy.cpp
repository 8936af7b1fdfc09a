// For names_remedy.py: calls that must not compile, beside their right forms, which must compile.
// A comment "refused:" has the words that the compiler's message must contain.

#include <chrono>
#include <coroutine>
#include <cstdint>
#include <functional>
#include <future>
#include <generator>
#include <memory>
#include <mutex>
#include <optional>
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

struct Task {
  struct promise_type;
};
struct Awaiter {
  [[nodiscard]] bool await_ready() const;
};
struct Awaitable {
  Awaiter operator co_await() &&;
};
struct AwaitableByFunction {};
Awaiter operator co_await(AwaitableByFunction);
struct QtFuture {
  void waitForFinished();  // NOLINT(readability-identifier-naming): Qt's name
};
struct TaskByTraits {};  // like asio::awaitable
template <class... Arguments>
struct std::coroutine_traits<TaskByTraits, Arguments...> {
  struct promise_type;
};

template <class Result>
Result change();
template <class Result>
Result lead(std::stop_token, std::uint64_t);

// Each mistake has another type of result, because a compiler reports each type only once.
void return_unfinished_work(const redis_lock::Client& client, redis_lock::Cache& cache,
                            std::optional<redis_lock::Leader>& leader) {
  cache.invalidate("key", change<void>);
  cache.invalidate("key", change<int>);
  cache.invalidate("key", change<const std::string&>);
  cache.invalidate("key", change<std::unique_ptr<int>>);
  cache.invalidate("key", change<std::shared_ptr<void>>);
  cache.invalidate("key", change<std::vector<int>>);
  leader.emplace(client, "n", lead<void>);
  leader.emplace(client, "n", lead<std::error_code>);
  leader.emplace(client, "n", [](const auto&...) { return true; });
#ifdef MISTAKES
  const auto follow = [](const std::string&) {};
  // refused: Wait for the work in that function
  cache.invalidate("key", change<std::future<void>>);
  cache.invalidate("key", change<const std::shared_future<int>&>, {});
  cache.invalidate("key", change<std::generator<int>>);
  cache.invalidate("key", change<Awaiter>);
  cache.invalidate("key", change<Awaitable>);
  cache.invalidate("key", change<AwaitableByFunction>);
  cache.invalidate("key", change<TaskByTraits>);
  cache.invalidate("key", change<std::vector<std::future<void>>>);
  cache.invalidate("key", change<std::shared_ptr<std::future<void>>>);
  cache.invalidate("key", change<std::optional<QtFuture>>);
  redis_lock::Leader{client, "n", lead<QtFuture>};
  redis_lock::Leader{client, "n", lead<std::future<int>>};
  redis_lock::Leader{"redis://host", "n", [](const auto&...) { return Task{}; }, {}};
  redis_lock::Leader{client, "n", std::function{lead<std::future<bool>&>}, {.expire = 1s}, follow};
  redis_lock::Leader{client, "n", [](auto, auto) mutable { return std::shared_future<void>{}; }};
#endif
}

template <class Term>
void lead_with(std::stop_token, Term) noexcept;
template <class Term>
struct Functor {
  void operator()(const std::stop_token&, Term) &;
};

// Each mistake has another type of function, because a compiler reports each type only once.
void narrow_terms(const redis_lock::Client& client) {
  using redis_lock::Leader;
  const Leader right{client, "n", lead_with<std::uint64_t>};
#ifdef MISTAKES
  Functor<int> functor;
  // refused: term needs 64 bits. Declare that parameter of the function as std::uint64_t
  Leader{client, "n", [](std::stop_token, int) {}};
  Leader{client, "n", [&](const std::stop_token&, unsigned) mutable noexcept {}, {.expire = 1s}};
  Leader{client, "n", [](auto, int) {}};
  Leader{client, "n", [](const auto&, const std::int32_t&) { return true; }};
  Leader{client, "n", [](std::stop_token, float) {}};
  Leader{client, "n", lead_with<short>};
  Leader{client, "n", &lead_with<std::uint32_t>};
  Leader{client, "n", Functor<bool>{}};
  Leader{client, "n", std::ref(functor)};
  Leader{client, "n", std::function<void(std::stop_token, int)>{}};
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

template <class InitialAwaiter>
struct Detached {
  struct promise_type {
    InitialAwaiter initial_suspend();
  };
};
struct NeverReady {
  [[nodiscard]] constexpr bool await_ready() const { return false; }
};
struct AwaiterWithState {
  bool is_ready = true;
  [[nodiscard]] constexpr bool await_ready() const { return is_ready; }
};
struct OverridingAwaiter : std::suspend_never {
  [[nodiscard]] bool await_ready() const;  // NOLINT(bugprone-derived-method-shadowing-base-method)
};
struct EagerTask : Detached<std::suspend_never> {
  std::coroutine_handle<> handle;
};
template <class Result>
Result done(const redis_lock::Error*, std::unique_lock<Lock>);

void return_from_callbacks(Lock& lock) {
  redis_lock::async_lock(lock, done<bool>);
  redis_lock::async_lock(lock, done<Detached<std::suspend_never>>);
  redis_lock::async_lock(lock, done<EagerTask>);
#ifdef MISTAKES
  // refused: move its guard into the work
  redis_lock::async_lock(lock, done<std::future<char>>);
  redis_lock::async_lock_for(lock, 1s, done<Detached<std::suspend_always>>);
  redis_lock::async_lock(lock, done<Detached<NeverReady>>);
  redis_lock::async_lock(lock, done<Detached<Awaiter>>);
  redis_lock::async_lock(lock, done<Detached<OverridingAwaiter>>);
  redis_lock::async_lock(lock, done<Detached<AwaiterWithState>>);
  redis_lock::async_lock(lock, done<std::vector<QtFuture>>);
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
