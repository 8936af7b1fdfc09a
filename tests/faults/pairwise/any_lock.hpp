#pragma once

#include <coroutine>
#include <functional>
#include <future>
#include <optional>
#include <set>

#ifdef __clang__  // whose coroutines this version of Asio does not recognise
#define ASIO_HAS_CO_AWAIT
#define ASIO_HAS_STD_COROUTINE
#endif
#include <asio.hpp>

#include <redis_lock/asio.hpp>
#include <redis_lock/async.hpp>
#include <redis_lock/coroutine.hpp>
#include <redis_lock/redis_lock.hpp>

#include "support/reading.hpp"
#include "trial_config.hpp"

namespace redis_lock_test::trials {

/// One interface for all lock classes of the library, and for all ways of waiting for them.
class AnyLock {
 public:
  using Guard = std::unique_lock<AnyLock>;
  using Limit = std::optional<milliseconds>;
  /// The function that is called when a wait has ended. `error` is null unless the wait has failed.
  using Done = std::function<void(const char* error, Guard guard)>;

  virtual ~AnyLock() = default;

  /// Blocks until it has the lock, and calls `work` with the guard. Returns false if the wait ended
  /// without the lock. With a Cache or call_once(), also returns true if another caller did the
  /// work.
  virtual bool use(const Limit& limit, const std::stop_token* stop,
                   const std::function<void(Guard)>& work) = 0;
  virtual void unlock() {}
  [[nodiscard]] virtual bool owns_lock() const { return true; }

  /// Makes unlock() do nothing. The library's own guard then releases the lock, after the
  /// completion handler has returned.
  virtual void leave_guard() {}
  /// These four start an asynchronous wait: with a callback, with an Asio handler, in an Asio
  /// coroutine, and in a plain coroutine that resumes on the io_context.
  virtual redis_lock::Waiting wait(const Limit&, Done) { return {}; }
  virtual void wait_on(asio::io_context&, asio::cancellation_slot, Done) {}
  virtual void await_on(asio::io_context&, asio::cancellation_slot, Done) {}
  virtual void resume_on(asio::io_context&, Done) {}

 protected:
  [[nodiscard]] Guard guard() { return Guard{*this, std::adopt_lock}; }
};

/// An AnyLock for blocking waits on the class L. `Side` is the type whose lock() and unlock() are
/// used: a reference to L, or Reading for the read lock of a SharedLock.
template <class L, class Side = L&>
class LockOf : public AnyLock {
 public:
  template <class... Arguments>
  explicit LockOf(Arguments&&... arguments)
      : owned_(std::make_unique<L>(std::forward<Arguments>(arguments)...)) {}

  bool use(const Limit& limit, const std::stop_token* stop,
           const std::function<void(Guard)>& work) override {
    const bool got = limit             ? side_.try_lock_for(*limit)
                     : stop != nullptr ? side_.lock(*stop)
                                       : (side_.lock(), true);
    if (got) work(guard());
    return got;
  }
  void unlock() override { side_.unlock(); }
  [[nodiscard]] bool owns_lock() const override { return side_.owns_lock(); }

 protected:
  std::unique_ptr<L> owned_;
  L& lock_ = *owned_;
  Side side_{lock_};
};

/// The result type of a coroutine that nothing awaits.
struct Detached {
  struct promise_type {
    promise_type() {
      const std::lock_guard alone{mutex};
      all.insert(this);
    }
    ~promise_type() {
      const std::lock_guard alone{mutex};
      all.erase(this);
    }
    Detached get_return_object() { return {}; }
    std::suspend_never initial_suspend() noexcept { return {}; }
    std::suspend_never final_suspend() noexcept { return {}; }
    void return_void() {}
    void unhandled_exception() { std::terminate(); }
  };

  /// Destroys all suspended coroutines. Their event loop must not be running.
  static void destroy_all() {
    while (!all.empty()) std::coroutine_handle<promise_type>::from_promise(**all.begin()).destroy();
  }

  static inline std::mutex mutex;
  static inline std::set<promise_type*>& all =
      *new std::set<promise_type*>;  // leaked, for calls during exit()
};

/// An AnyLock that also supports asynchronous waits.
template <class L>
class AsyncLockOf final : public LockOf<L> {
 public:
  using LockOf<L>::LockOf;
  using typename AnyLock::Done;
  using typename AnyLock::Guard;
  using typename AnyLock::Limit;

  /// Destroys the lock first, because its callbacks may still use the members of this class.
  ~AsyncLockOf() override { this->owned_.reset(); }

  void unlock() override {
    if (!leaves_guard_) LockOf<L>::unlock();
  }
  void leave_guard() override { leaves_guard_ = true; }

  redis_lock::Waiting wait(const Limit& limit, Done done) override {
    const auto receive = [this, done](const redis_lock::Error* error, std::unique_lock<L>&& guard) {
      done(error != nullptr ? error->what() : nullptr, any(this, guard));
    };
    return limit ? async_lock_for(this->lock_, *limit, receive) : async_lock(this->lock_, receive);
  }
  void wait_on(asio::io_context& context, asio::cancellation_slot slot, Done done) override {
    const auto receive = [this, done](const std::exception_ptr& error,
                                      std::unique_lock<L>&& guard) {
      finish(done, error, any(this, guard));
    };
    async_lock(this->lock_,
               asio::bind_cancellation_slot(slot, asio::bind_executor(context, receive)));
  }
  void await_on(asio::io_context& context, asio::cancellation_slot slot, Done done) override {
    asio::co_spawn(context, await(this, life_, slot, std::move(done)), asio::detached);
  }
  void resume_on(asio::io_context& context, Done done) override {
    [](AsyncLockOf* self, asio::io_context& loop, Done finally) -> Detached {
      std::exception_ptr error;
      std::unique_lock<L> guard;
      const auto post = [&loop](auto function) { asio::post(loop, std::move(function)); };
      try {
        guard = co_await async_lock(self->lock_, redis_lock::resume_on(post));
      } catch (...) {
        error = std::current_exception();
      }
      finish(finally, error, any(self, guard));
    }(this, context, std::move(done));
  }

 private:
  /// The body of await_on(). It starts only when the event loop runs it, and the lock may have been
  /// destroyed by then. `life` has expired in that case.
  static asio::awaitable<void> await(AsyncLockOf* self, std::weak_ptr<void> life,
                                     asio::cancellation_slot slot, Done done) {
    std::exception_ptr error;
    std::unique_lock<L> guard;
    auto token = asio::bind_cancellation_slot(slot, asio::use_awaitable);
    try {
      if (!life.expired()) guard = co_await async_lock(self->lock_, std::move(token));
    } catch (...) {
      error = std::current_exception();
    }
    finish(done, error, any(self, guard));
  }
  /// Converts the library's guard into a Guard. If `guard` is empty, `self` may have been
  /// destroyed.
  [[nodiscard]] static Guard any(AsyncLockOf* self, std::unique_lock<L>& guard) {
    if (!guard) return {};
    if (!self->leaves_guard_) guard.release();
    return self->guard();
  }
  static void finish(const Done& done, const std::exception_ptr& error, Guard guard) {
    try {
      if (error) std::rethrow_exception(error);
    } catch (const std::exception& thrown) {
      return done(thrown.what(), {});
    }
    done(nullptr, std::move(guard));
  }

  const std::shared_ptr<void> life_ = std::make_shared<char>();
  bool leaves_guard_ = false;
};

/// Whether this thread produces the value that the other callers wait for, once it has the lock.
/// False if the thread only takes the lock of a Cache value.
inline thread_local bool makes_value = true;

/// An AnyLock for Cache, call_once() and Leader, which hold the lock around a function themselves.
class CallLock final : public AnyLock {
 public:
  using Call = std::function<void(const Limit& limit, const std::function<void()>& work)>;
  explicit CallLock(Call call) : call_(std::move(call)) {}

  bool use(const Limit& limit, const std::stop_token*,
           const std::function<void(Guard)>& work) override {
    call_(limit, [&] { work(guard()); });
    return true;
  }

 private:
  const Call call_;
};

/// Returns a lock for the factor "class", whose value is `kind`. With several clients, returns a
/// QuorumLock.
inline std::unique_ptr<AnyLock> make_lock(const std::string& kind,
                                          const std::vector<redis_lock::Client>& clients,
                                          const std::string& name,
                                          const redis_lock::Options& options) {
  using namespace redis_lock;
  const auto& client = clients.front();
  using Limit = AnyLock::Limit;
  using Work = std::function<void()>;
  if (clients.size() > 1) return std::make_unique<AsyncLockOf<QuorumLock>>(clients, name, options);
  if (kind == "SharedLock") return std::make_unique<AsyncLockOf<SharedLock>>(client, name, options);
  if (kind == "Semaphore")
    return std::make_unique<AsyncLockOf<Semaphore>>(client, name, std::size_t{1}, options);
  if (kind == "reading")
    return std::make_unique<LockOf<SharedLock, Reading>>(client, name, options);
  if (kind == "Cache") {
    // One caller computes the value. Every third untimed caller only takes the value's lock.
    const auto uses = std::make_shared<std::atomic<int>>(0);
    return std::make_unique<CallLock>([=](const Limit& limit, const Work& work) {
      Cache cache{client, ""};
      makes_value = limit || ++*uses % 3 != 2;
      if (!makes_value) {
        auto lock = cache.lock(name, options);
        const std::lock_guard alone{lock};
        return work();
      }
      CacheTerms terms;
      if (limit) terms.max_wait = *limit;
      const auto make = [&work](const redis_lock::Lock& lock) {
        if (lock.owns_lock()) work();  // after max_wait, the function runs without the lock
        return "value";
      };
      static_cast<void>(cache.get_or_create(name, 1min, make, options, terms));
    });
  }
  if (kind == "call_once") {
    return std::make_unique<CallLock>(
        [=](const Limit&, const Work& work) { call_once(client, name, 1min, work, options); });
  }
  if (kind == "Leader") {  // leads for one term
    return std::make_unique<CallLock>([=](const Limit&, const Work& work) {
      std::promise<void> term;
      std::atomic<bool> has_led{false};
      const auto lead = [&](const std::stop_token&, std::uint64_t) {
        if (has_led.exchange(true)) return;
        work();
        term.set_value();
      };
      const Leader leader{client, name, lead, options};
      term.get_future().wait();
    });
  }
  return std::make_unique<AsyncLockOf<Lock>>(client, name, options);
}

}  // namespace redis_lock_test::trials
