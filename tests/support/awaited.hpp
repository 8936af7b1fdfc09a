#pragma once

#include <chrono>
#include <exception>
#include <future>
#include <memory>
#include <mutex>
#include <string>
#include <system_error>

#include <redis_lock/async.hpp>

namespace redis_lock_test {

/// Acquires a lock with async_lock_for(), and waits for the callback. Returns false at the limit,
/// or if the wait was cancelled. Throws the error that the callback is given. `should_cancel` is
/// called once with the future of the result, may wait for it, and returns whether to cancel the
/// wait.
template <class L, class Rep, class Period, class ShouldCancel>
[[nodiscard]] bool acquire_by_callback_unless(L& lock,
                                              const std::chrono::duration<Rep, Period>& limit,
                                              const ShouldCancel& should_cancel) {
  const auto given = std::make_shared<std::promise<bool>>();
  auto acquired = given->get_future();
  const auto waiting = redis_lock::async_lock_for(
      lock, limit, [given](const redis_lock::Error* error, std::unique_lock<L> guard) {
        if (error) {
          // A plain copy would share its text with `error`. The count of references to that text is
          // inside libstdc++, so ThreadSanitizer would report a race with the waiting thread.
          const auto code = static_cast<redis_lock::errc>(error->code().value());
          const auto unshared = std::make_exception_ptr(redis_lock::Error{code, error->what()});
          return given->set_exception(unshared);
        }
        given->set_value(guard.release() != nullptr);
      });
  if (should_cancel(acquired)) waiting.cancel();
  return acquired.get();
}

/// Acquires a lock like acquire_by_callback_unless(), and cancels the wait after `cancelled_after`.
template <class L, class Rep, class Period>
[[nodiscard]] bool acquire_by_callback(
    L& lock, const std::chrono::duration<Rep, Period>& limit,
    std::chrono::milliseconds cancelled_after = std::chrono::hours{24}) {
  return acquire_by_callback_unless(lock, limit, [&](const std::future<bool>& acquired) {
    return acquired.wait_for(cancelled_after) == std::future_status::timeout;
  });
}

/// A lock whose acquisitions all use async_lock_for().
template <class L>
class Awaited {
 public:
  template <class Where>
  Awaited(const Where& where, const std::string& name) : lock_(where, name) {}
  Awaited(const Awaited&) = delete;
  Awaited& operator=(const Awaited&) = delete;

  void lock() { (void)acquire_by_callback(lock_, std::chrono::hours::max()); }
  [[nodiscard]] bool try_lock() { return acquire_by_callback(lock_, std::chrono::seconds::zero()); }
  template <class Rep, class Period>
  [[nodiscard]] bool try_lock_for(const std::chrono::duration<Rep, Period>& limit) {
    return acquire_by_callback(lock_, limit);
  }
  template <class Clock, class Duration>
  [[nodiscard]] bool try_lock_until(const std::chrono::time_point<Clock, Duration>& deadline) {
    const auto left = std::chrono::duration<double>{deadline.time_since_epoch()} -
                      std::chrono::duration<double>{Clock::now().time_since_epoch()};
    return try_lock_for(left + std::chrono::microseconds{1});  // what a double cannot hold
  }

  /// Waits for the reply to the release, which an asynchronous holder need not do.
  void unlock() {
    std::error_code error;
    lock_.unlock(error);
    if (error) throw std::system_error(error);
  }

 private:
  L lock_;
};

}  // namespace redis_lock_test
