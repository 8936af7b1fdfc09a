// Correct functions that run under a lock. The checks of their results, and of a Leader's term,
// must neither refuse them nor cause a warning. names_remedy.cpp has the functions that must be
// refused.

#include <any>
#include <concepts>
#include <coroutine>
#include <cstdint>
#include <exception>
#include <expected>
#include <functional>
#include <future>
#include <memory>
#include <mutex>
#include <optional>
#include <stop_token>
#include <string>
#include <tuple>
#include <vector>

template <class InitialAwaiter = std::suspend_never>
struct Promise {
  InitialAwaiter initial_suspend();
};
/// Makes a `Result` the result of eager coroutines, as a program may do with any type.
template <class Result>
inline constexpr bool has_coroutines = false;
template <class Result, class... Parameters>
  requires has_coroutines<Result>
struct std::coroutine_traits<Result, Parameters...> {
  using promise_type = Promise<>;
};
struct TaskByTraits {};
template <>
inline constexpr bool has_coroutines<TaskByTraits> = true;
template <>
inline constexpr bool has_coroutines<void> = true;
template <>
inline constexpr bool has_coroutines<int> = true;
template <>
inline constexpr bool has_coroutines<std::optional<int>> = true;
template <>
inline constexpr bool has_coroutines<std::future<void>> = true;

#include <redis_lock/async.hpp>
#include <redis_lock/cache.hpp>
#include <redis_lock/leader.hpp>
#if __has_include(<asio/version.hpp>)
#include <redis_lock/asio.hpp>
#endif

using redis_lock::Leader;
using Guard = std::unique_lock<redis_lock::Lock>;

extern const redis_lock::Client client;
extern redis_lock::Cache cache;
extern redis_lock::Lock lock;

template <class Result, class... Parameters>
Result returns(Parameters...);

// The return types are deduced, so that the calls are checked before DefinedLater is defined.
template <class Result>
auto pass_as_callback() {
  redis_lock::async_lock(lock, returns<Result, const redis_lock::Error*, Guard>);
#if __has_include(<asio/version.hpp>)
  redis_lock::async_lock(lock, &returns<Result, std::exception_ptr, Guard>);
#endif
}
template <class Result>
auto pass_under_lock() {
  const Leader leader{client, "n", returns<Result, std::stop_token, std::uint64_t>};
  cache.invalidate("key", returns<Result>);
  redis_lock::async_lock(lock, returns<Result, const redis_lock::Error*, Guard>);
}

void return_ordinary_results() {
  pass_as_callback<void>();
  pass_under_lock<void>();
  pass_under_lock<int>();
  pass_under_lock<std::optional<int>>();
  cache.invalidate("key", returns<std::expected<void, int>>);
  pass_under_lock<std::shared_ptr<const void>>();
}

class DefinedLater;
class NeverDefined;
void return_incomplete_classes() {
  pass_as_callback<std::shared_ptr<DefinedLater>>();
  pass_under_lock<std::shared_ptr<DefinedLater>>();
  pass_under_lock<std::unique_ptr<DefinedLater>>();
  pass_under_lock<std::weak_ptr<const DefinedLater>>();
  pass_under_lock<std::vector<DefinedLater>>();
  pass_under_lock<std::optional<std::shared_ptr<DefinedLater>>>();
  pass_under_lock<const DefinedLater&>();
  pass_under_lock<DefinedLater*>();
  pass_under_lock<std::shared_ptr<NeverDefined>>();
}
class DefinedLater {};

template <class InitialAwaiter>
struct Task {
  using promise_type = Promise<InitialAwaiter>;
};
struct DerivedAwaiter : std::suspend_never {
  int state;
};
struct OwnAwaiter {
  [[nodiscard]] static constexpr bool await_ready() { return true; }
};
void pass_eager_coroutines() {
  pass_as_callback<TaskByTraits>();
  redis_lock::async_lock(lock, returns<Task<DerivedAwaiter>, const redis_lock::Error*, Guard>);
  redis_lock::async_lock(lock, returns<Task<OwnAwaiter>, const redis_lock::Error*, Guard>);
  redis_lock::async_lock(lock, returns<std::future<void>, const redis_lock::Error*, Guard>);
}

struct StrongTerm {
  StrongTerm(std::uint64_t);
};
struct Overloaded {
  void operator()(std::stop_token, int) const;
  void operator()(std::stop_token, std::uint64_t) const;
};
struct Service {
  bool lead(std::stop_token, std::int64_t);
};
template <class... Terms>
void lead_with() {
  (Leader{client, "n", returns<void, std::stop_token, Terms>}, ...);
}
void take_whole_terms(Service& service, const Overloaded& overloaded) {
  lead_with<std::uint64_t, const std::uint64_t&, std::int64_t, long long, double, StrongTerm,
            std::any, std::optional<std::uint64_t>>();
  // The bodies compile only with the real type of a term.
  const Leader generic{client, "n", [](auto, auto term) {
                         static_assert(std::same_as<decltype(term), std::uint64_t>);
                       }};
  const Leader variadic{client, "n", [](auto&&... arguments) {
                          return std::tuple<std::stop_token, std::uint64_t>{arguments...};
                        }};
  const Leader signed_term{client, "n", [](const auto&, std::int64_t) mutable noexcept {}};
  const Leader by_reference{client, "n", std::ref(overloaded)};
  const Leader bound{client, "n", std::bind_front(&Service::lead, &service)};
}

void construct_in_every_way(const std::string& name) {
  const auto lead = [](const std::stop_token&, std::uint64_t) { return true; };
  const Leader null{client, name, nullptr};
  const Leader empty{client, name, {}};
  const Leader in_braces{client, name, {lead}};
  const Leader from_text{"redis://host", {name.data(), name.size()}, lead, {}, nullptr};
  const Leader with_options{{"redis://host"}, "n", lead, {.id = "a"}, [](const std::string&) {}};
  const Leader from_function{client, name, std::function{lead}, {}, {}};
}
