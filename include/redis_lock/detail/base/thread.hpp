#pragma once

// Starting and identifying threads.

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <system_error>
#include <thread>
#include <utility>

#include <redis_lock/detail/base/failure.hpp>
#include <redis_lock/detail/base/fork.hpp>
#include <redis_lock/detail/base/system.hpp>
#include <redis_lock/error.hpp>

namespace redis_lock::detail {

/// Returns a non-zero number that identifies the calling thread. Unlike a std::thread::id, it is
/// never reused within the process.
[[nodiscard]] inline std::uint64_t this_thread_number() noexcept {
  static std::atomic<std::uint64_t> latest{0};
  thread_local const std::uint64_t number = latest.fetch_add(1, std::memory_order_relaxed) + 1;
  return number;
}

/// Returns the calling thread's flag that is true while it runs an application callback.
[[nodiscard]] inline bool& is_in_callback() noexcept {
  return ForkSafeThreadLocal<class Callback, bool>::get();
}

/// Identifies the calling thread, with the same result in each copy of the library.
///
/// A shared library with hidden symbols has its own copy of every static and thread-local variable,
/// and the application may pass objects from one copy to another. So an object that remembers
/// threads has a member of this type, which always asks the copy that constructed the member.
struct CallingThread {
  std::uint64_t (*number)() noexcept = this_thread_number;
  bool& (*is_in_callback)() noexcept = detail::is_in_callback;
};

/// Returns a message for a failure to start a thread, with advice if a container is the likely
/// cause.
[[nodiscard]] inline std::string describe_refused_thread(const std::error_code& error) {
  auto text = error.message();
  if (error == std::errc::operation_not_permitted) {
    text +=
        ": if this is a container, update its runtime, or start it with --security-opt "
        "seccomp=unconfined";
  }
  return text;
}

/// Starts a library thread that runs `function`. The thread blocks signals, which are meant for the
/// application's threads. As far as the system permits, it gets the affinity and priority of the
/// main thread, because the caller may be pinned to one processor or have idle priority. Throws a
/// Failure of errc::no_thread if the system cannot start a thread.
[[nodiscard]] inline std::thread spawn_thread(std::function<void()> function) {
  const SignalBlock inherited;
  try {
    return std::thread{[run = std::move(function)]() mutable {
      system::reset_thread_scheduling();
      run();
    }};
  } catch (const std::system_error& error) {
    throw Failure{errc::no_thread,
                  "no background thread can be started: " + describe_refused_thread(error.code())};
  }
}

/// Joins `thread` if it is joinable. If it is the calling thread, detaches it instead.
inline void join_or_detach(std::thread& thread) {
  if (thread.get_id() == std::this_thread::get_id()) {
    thread.detach();
  } else if (thread.joinable()) {
    thread.join();
  }
}

/// Returns the single State of this process. The first call creates it, and a forked child gets its
/// own. It is never destroyed, because destructors of static objects may still use it.
///
/// It is not a static variable with an initializer: if another thread were running that initializer
/// during fork(), the child would wait for it forever.
template <class State>
[[nodiscard]] State& process_singleton() {
  static std::atomic<ProcessLocal<State>*> latest{nullptr};
  auto* all = latest.load(std::memory_order_acquire);
  if (!all) {
    auto made = std::make_unique<ProcessLocal<State>>([] { return std::make_unique<State>(); });
    if (latest.compare_exchange_strong(all, made.get())) all = made.release();
  }
  return **all;
}

}  // namespace redis_lock::detail
