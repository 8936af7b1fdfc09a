// Waits for a lock without blocking an event loop, first with a callback and then with a coroutine.
// The class Loop represents your own loop. With libuv, Loop::post() would add the function
// to a queue and call uv_async_send().
//
// Prints:
//   the loop goes on while both wait
//   callback: acquired
//   callback: released
//   coroutine: acquired

#include <condition_variable>
#include <coroutine>
#include <exception>
#include <functional>
#include <iostream>
#include <memory>
#include <mutex>
#include <queue>
#include <utility>

#include <redis_lock/async.hpp>
#include <redis_lock/coroutine.hpp>
#include <redis_lock/redis_lock.hpp>

#include "redis_url.hpp"

#ifdef __clang__  // its thread-safety analysis expects one function to both lock and unlock
#pragma clang diagnostic ignored "-Wthread-safety-analysis"
#endif

namespace {

class Loop {
 public:
  /// Runs `function` later, on the thread that calls run(). An empty function ends run().
  void post(std::function<void()> function) {
    {
      const std::lock_guard guard{mutex_};
      functions_.push(std::move(function));
    }
    changed_.notify_one();
  }

  void run() {
    while (const auto function = next()) function();
  }

 private:
  std::function<void()> next() {
    std::unique_lock guard{mutex_};
    changed_.wait(guard, [this] { return !functions_.empty(); });
    auto function = std::move(functions_.front());
    functions_.pop();
    return function;
  }

  std::mutex mutex_;
  std::condition_variable changed_;
  std::queue<std::function<void()>> functions_;
};

void by_callback(redis_lock::Lock& lock, Loop& loop) {
  async_lock(
      lock, [&loop](const redis_lock::Error* error, std::unique_lock<redis_lock::Lock> guard) {
        // Runs on another thread. std::function must be copyable, so post a pointer to the guard.
        if (error) std::cerr << error->what() << '\n';
        const auto held = std::make_shared<std::unique_lock<redis_lock::Lock>>(std::move(guard));
        loop.post([&loop, held] {
          std::cout << (held->owns_lock() ? "callback: acquired\n" : "callback: not acquired\n");
          loop.post([held] {  // a later step of the work
            std::cout << "callback: released\n";
            held->unlock();  // does not wait for Redis
          });
        });
      });
}

/// The return type of a coroutine that starts immediately and is never awaited.
struct Task {
  struct promise_type {
    Task get_return_object() { return {}; }
    std::suspend_never initial_suspend() noexcept { return {}; }
    std::suspend_never final_suspend() noexcept { return {}; }
    void return_void() {}
    void unhandled_exception() { std::terminate(); }
  };
};

Task by_coroutine(redis_lock::Lock& lock, Loop& loop) {
  const auto post = [&loop](std::function<void()> go_on) { loop.post(std::move(go_on)); };
  const std::unique_lock guard = co_await async_lock(lock, redis_lock::resume_on(post));
  std::cout << "coroutine: acquired\n";
  loop.post({});
}

}  // namespace

int main(int argc, char** argv) try {
  const redis_lock::Client client{redis_url(argc, argv)};
  redis_lock::Lock theirs{client, "example:event_loop"}, ours{client, "example:event_loop"};
  theirs.lock();

  Loop loop;
  by_callback(ours, loop);
  by_coroutine(ours, loop);
  loop.post([&theirs] {
    std::cout << "the loop goes on while both wait\n";
    theirs.unlock();
  });
  loop.run();
} catch (const std::exception& error) {
  std::cerr << "event_loop: " << error.what() << '\n';
  return 1;
}
