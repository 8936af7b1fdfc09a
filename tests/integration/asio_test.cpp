// Locks on the event loop of standalone Asio, and in coroutines with and without it.

#include <memory_resource>

#include <asio/bind_allocator.hpp>
#include <asio/bind_cancellation_slot.hpp>
#include <asio/bind_executor.hpp>
#include <asio/co_spawn.hpp>
#include <asio/compose.hpp>
#include <asio/detached.hpp>
#include <asio/experimental/parallel_group.hpp>
#include <asio/io_context.hpp>
#include <asio/io_context_strand.hpp>
#include <asio/post.hpp>
#include <asio/steady_timer.hpp>
#include <asio/strand.hpp>
#include <asio/use_awaitable.hpp>
#include <asio/use_future.hpp>
#include <asio/version.hpp>
#if ASIO_VERSION >= 102400
#include <asio/append.hpp>
#include <asio/as_tuple.hpp>
#include <asio/deferred.hpp>
#include <asio/prepend.hpp>
namespace tokens = asio;
#else
#include <asio/experimental/append.hpp>
#include <asio/experimental/as_tuple.hpp>
#include <asio/experimental/deferred.hpp>
#include <asio/experimental/prepend.hpp>
namespace tokens = asio::experimental;
#endif

#include <redis_lock/asio.hpp>
#include <redis_lock/coroutine.hpp>

#include "async.hpp"
#include "support/quorum.hpp"

namespace redis_lock_test {
namespace {

using redis_lock::resume_on;

std::error_code code_of(const std::exception_ptr& error) {
  return error_of([&] {
    if (error) std::rethrow_exception(error);
  });
}

class AsioLock : public OnRedis {
 protected:
  /// A handler that runs on the context and keeps what it is given.
  [[nodiscard]] auto handler() {
    return asio::bind_executor(context,
                               [this](std::exception_ptr error, std::unique_lock<Lock> guard) {
                                 EXPECT_TRUE(context.get_executor().running_in_this_thread());
                                 EXPECT_FALSE(given) << "called again";
                                 given = Given<Lock>{std::move(guard), code_of(error)};
                               });
  }
  /// Runs the context, and returns what the handler is given.
  [[nodiscard]] Given<Lock> run() {
    context.run();
    EXPECT_TRUE(given);
    return std::move(given).value_or(Given<Lock>{});
  }
  void expect_aborted() {
    const auto aborted = run();
    EXPECT_EQ(aborted.error, asio::error::operation_aborted);
    EXPECT_FALSE(aborted.guard.owns_lock());
  }

  asio::io_context context;
  asio::cancellation_signal canceller;
  std::optional<Lock> lock{std::in_place, client, name};
  std::optional<Given<Lock>> given;
};

TEST_F(AsioLock, KeepsRunGoingUntilTheHandlerHasRun) {
  held_by_somebody();
  async_lock(*lock, handler());
  std::thread releases{[this] {
    EXPECT_TRUE(are_waiting(1));
    released_by("somebody");
  }};
  const auto granted = run();
  releases.join();
  EXPECT_FALSE(granted.error);
  EXPECT_TRUE(granted.guard.owns_lock());
}

TEST_F(AsioLock, GivesAnEmptyGuardAtItsLimit) {
  held_by_somebody();
  const Stopwatch watch;
  async_lock_for(*lock, 50ms, handler());
  const auto refused = run();
  EXPECT_GE(watch.elapsed(), 50ms);
  EXPECT_FALSE(refused.error) << refused.error;
  EXPECT_FALSE(refused.guard.owns_lock());
}

TEST_F(AsioLock, IsAbortedThroughItsCancellationSlot) {
  held_by_somebody();
  async_lock(*lock, asio::bind_cancellation_slot(canceller.slot(), handler()));
  ASSERT_TRUE(are_waiting(1));
  canceller.emit(asio::cancellation_type::total);
  expect_aborted();
  canceller.emit(asio::cancellation_type::total);
}

TEST_F(AsioLock, MayEndTogetherWithItsCancellationSignal) {
  held_by_somebody();
  auto source = std::make_unique<asio::cancellation_signal>();
  async_lock(*lock, asio::bind_cancellation_slot(source->slot(), handler()));
  lock.reset();
  source.reset();  // AddressSanitizer watches
  expect_aborted();
}

TEST_F(AsioLock, IsReleasedWhenCancelledBeforeTheHandlerRuns) {
  async_lock(*lock, asio::bind_cancellation_slot(canceller.slot(), handler()));
  ASSERT_TRUE(eventually([&] { return lock->owns_lock(); }));
  canceller.emit(asio::cancellation_type::terminal);
  EXPECT_TRUE(eventually([this] { return !redis.exists(key); }));
  expect_aborted();
}

TEST_F(AsioLock, IsAbortedWhenItEndsBeforeTheHandlerRuns) {
  async_lock(*lock, handler());
  ASSERT_TRUE(eventually([&] { return lock->owns_lock(); }));
  lock.reset();
  EXPECT_TRUE(eventually([this] { return !redis.exists(key); }));
  expect_aborted();
}

TEST_F(AsioLock, WaitsInItsDestructorForAHandlerThatHasIt) {
  std::promise<void> begun;
  std::atomic<bool> ended{false};
  async_lock(*lock,
             asio::bind_executor(context, [&](std::exception_ptr, std::unique_lock<Lock> guard) {
               begun.set_value();
               std::this_thread::sleep_for(50ms);
               guard.unlock();
               ended = true;
             }));
  std::thread loop{[this] { context.run(); }};
  begun.get_future().wait();
  lock.reset();
  EXPECT_TRUE(ended);
  loop.join();
}

TEST_F(AsioLock, OwnedByItsHandlerIsReleasedOnce) {
  auto owned = std::make_shared<Lock>(client, name, reporting_errors());
  auto& its_lock = *owned;
  async_lock(its_lock,
             asio::bind_executor(context, [owned = std::move(owned)](
                                              std::exception_ptr, std::unique_lock<Lock>&& guard) {
               EXPECT_TRUE(guard);  // which stays where it is
             }));
  context.run();
  EXPECT_TRUE(eventually([this] { return client.stats().released == 1; }));
}

TEST_F(AsioLock, ReportsThatRedisIsUnreachable) {
  lock.emplace("unix:///nonexistent/socket?retry_for=0", name);
  async_lock(*lock, handler());
  EXPECT_EQ(run().error, errc::connection_failed);
}

TEST_F(AsioLock, RefusesBadInputByName) {
  using Function = std::function<void(std::exception_ptr, std::unique_lock<Lock>)>;
  EXPECT_THAT(message_of([&] { return async_lock(*lock, Function{}), 0; }),
              ::testing::HasSubstr("token must not be null"));
  const auto connection = connect_hiredis(redis_lock::Endpoint::parse(test_uri()));
  Lock borrowed{connection.get(), name, 30s};
  async_lock(borrowed, handler());
  EXPECT_THAT(message_of([this] { return context.run(); }),
              ::testing::HasSubstr("lock must not be over a borrowed connection"));
}

/// Each class takes the same tokens.
template <class L>
void expect_future_of(L&& lock) {
  const auto guard = async_lock(lock, asio::use_future).get();
  EXPECT_TRUE(guard.owns_lock());
  EXPECT_FALSE(async_lock_for(lock, 1ms, asio::use_future).get().owns_lock());
}

TEST_F(AsioLock, OfEachClassCanBeAcquiredThroughAFuture) {
  expect_future_of(*lock);
  expect_future_of(redis_lock::Semaphore{client, name, 1});
  expect_future_of(redis_lock::SharedLock{client, name});
  const QuorumServers nodes{3};
  expect_future_of(redis_lock::QuorumLock{nodes.clients(), name});
}

TEST_F(AsioLock, WaitsInItsDestructorForAFutureThatWasGivenUp) {
  struct Result {  // of any type: the promise owns it
    ~Result() {
      if (!guard) return;
      std::this_thread::sleep_for(50ms);
      guard.unlock();
      *has_ended = true;
    }
    Result(std::unique_lock<Lock> given, std::atomic<bool>& ended)
        : guard(std::move(given)), has_ended(&ended) {}
    Result(Result&&) = default;
    std::unique_lock<Lock> guard;
    std::atomic<bool>* has_ended;
  };
  held_by_somebody();
  std::atomic<bool> has_begun{false}, has_ended{false};
  async_lock(*lock, asio::use_future([&](std::exception_ptr, std::unique_lock<Lock> guard) {
    has_begun = true;
    return Result{std::move(guard), has_ended};
  }));
  ASSERT_TRUE(are_waiting(1));
  released_by("somebody");
  ASSERT_TRUE(eventually([&] { return has_begun.load(); }));
  lock.reset();
  EXPECT_TRUE(has_ended);
}

TEST_F(AsioLock, WorksWithAnAdaptedToken) {
  std::vector<int> reported;
  const auto first = [&](int one, std::exception_ptr, const std::unique_lock<Lock>& guard) {
    if (guard) reported.push_back(one);
  };
  const auto last = [&](std::exception_ptr, const std::unique_lock<Lock>& guard, int two) {
    if (guard) reported.push_back(two);
  };
  async_lock(*lock, tokens::prepend(asio::bind_executor(context, first), 1));
  async_lock(*lock, tokens::append(asio::bind_executor(context, last), 2));
  context.run();
  context.restart();
  asio::co_spawn(
      context,
      [&]() -> asio::awaitable<void> {
        const auto [error, guard] =
            co_await async_lock_for(*lock, 10s, tokens::as_tuple(asio::use_awaitable));
        if (!error && guard) reported.push_back(3);
      },
      asio::detached);
  context.run();
  EXPECT_THAT(reported, ElementsAre(1, 2, 3));
}

/// An operation for async_compose() that passes its `self` to `begin`, and completes with the
/// result of the wait that `begin` starts.
template <class Begin>
struct ComposedWait {
  void operator()(auto& self) { begin(self); }
  void operator()(auto& self, std::exception_ptr error, std::unique_lock<Lock> guard) {
    self.complete(std::move(error), std::move(guard));
  }
  Begin begin;
};

class ComposedAsioLock : public AsioLock {
 protected:
  template <class Begin>
  void compose(Begin begin) {
    auto done = asio::bind_cancellation_slot(canceller.slot(), handler());
    asio::async_compose<decltype(done), void(std::exception_ptr, std::unique_lock<Lock>)>(
        ComposedWait<Begin>{begin}, done, context);
  }
};

TEST_F(ComposedAsioLock, IsGivenToTheOperation) {
  compose([this](auto& self) { async_lock(*lock, std::move(self)); });
  EXPECT_TRUE(run().guard.owns_lock());
}

TEST_F(ComposedAsioLock, IsAbortedWithTheOperation) {
  held_by_somebody();
  compose([this](auto& self) { async_lock_for(*lock, 1h, std::move(self)); });
  canceller.emit(asio::cancellation_type::terminal);
  expect_aborted();
}

TEST_F(ComposedAsioLock, AcceptsAnOperationInsideABinder) {
  compose([this](auto& self) {
    async_lock(*lock, asio::bind_cancellation_slot(asio::cancellation_slot{}, std::move(self)));
  });
  EXPECT_TRUE(run().guard.owns_lock());
}

TEST_F(AsioLock, IsWaitedForInAGroup) {
  Lock other{client, name + "-2"};
  int held = 0;
  asio::experimental::make_parallel_group(async_lock(*lock, tokens::deferred),
                                          async_lock(other, tokens::deferred))
      .async_wait(
          asio::experimental::wait_for_all(),
          asio::bind_executor(
              context, [&](std::array<std::size_t, 2>, std::exception_ptr,
                           const std::unique_lock<Lock>& one, std::exception_ptr,
                           const std::unique_lock<Lock>& two) { held = one && two ? 2 : 0; }));
  context.run();
  EXPECT_EQ(held, 2);
}

TEST_F(AsioLock, RunsItsHandlerOnAStrandOfAnyExecutor) {
  const asio::strand<asio::any_io_executor> strand{context.get_executor()};
  bool is_inside = false;
  const auto look = [&](std::exception_ptr, const std::unique_lock<Lock>&) {
    is_inside = strand.running_in_this_thread();
  };
  async_lock(*lock, asio::bind_executor(strand, look));
  context.run();
  EXPECT_TRUE(is_inside);
}

/// An executor that runs a function at once, and cannot be asked to do otherwise: like that of an any_completion_handler, and
/// from Asio 1.37 on the default.
struct InlineExecutor {
  template <class Function>
  void execute(Function&& function) const {
    std::forward<Function>(function)();
  }
  bool operator==(const InlineExecutor&) const noexcept { return true; }
  bool operator!=(const InlineExecutor&) const noexcept { return false; }
};

TEST_F(AsioLock, RunsAHandlerWithoutALoopOnAThreadOfAsio) {
  Lock other{client, name + "-2", renewed_for(renewable_lease)};
  other.lock();
  std::promise<bool> called, called_inline;
  const auto look = [&](std::promise<bool>& seen) {
    return [&](std::exception_ptr, std::unique_lock<Lock> guard) {
      // If this were the thread that renews, no renewal of `other` would come.
      const bool is_renewed = renews(client);
      guard.unlock();
      seen.set_value(is_renewed && other.owns_lock());
    };
  };
  const auto handler = look(called);  // not moved
  async_lock(*lock, handler);
  async_lock(*lock, asio::bind_executor(InlineExecutor{}, look(called_inline)));
  EXPECT_TRUE(called.get_future().get());
  EXPECT_TRUE(called_inline.get_future().get());
}

TEST_F(AsioLock, IsTakenByADeferredOperationWhenThatBegins) {
  auto operation = async_lock(*lock, tokens::deferred);
  EXPECT_TRUE(lock->try_lock());
  lock->unlock();
  std::move(operation)(handler());
  EXPECT_TRUE(run().guard.owns_lock());
}

/// Counts what it has handed out and not got back.
struct CountingMemory : std::pmr::memory_resource {
  void* do_allocate(std::size_t size, std::size_t alignment) override {
    ++in_use;
    return std::pmr::new_delete_resource()->allocate(size, alignment);
  }
  void do_deallocate(void* memory, std::size_t size, std::size_t alignment) override {
    --in_use;
    std::pmr::new_delete_resource()->deallocate(memory, size, alignment);
  }
  bool do_is_equal(const memory_resource& other) const noexcept override { return this == &other; }
  int in_use = 0;
};

TEST_F(AsioLock, FreesTheHandlersMemoryBeforeInvokingIt) {
  CountingMemory memory;
  std::optional<int> in_use_then;
  const auto look = [&](std::exception_ptr, std::unique_lock<Lock>) {
    in_use_then = memory.in_use;
  };
  const std::pmr::polymorphic_allocator<void*> allocator{&memory};
  async_lock(*lock, asio::bind_executor(context, asio::bind_allocator(allocator, look)));
  EXPECT_GT(memory.in_use, 0);
  context.run();
  EXPECT_EQ(in_use_then, 0);
}

TEST_F(AsioLock, MayBeDestroyedWithItsContextWhileItWaits) {
  held_by_somebody();
  bool was_resumed = false;
  {
    asio::io_context short_lived;
    asio::co_spawn(
        asio::make_strand(short_lived),
        [&]() -> asio::awaitable<void> {
          Lock own{client, name};  // destroyed with this coroutine
          std::unique_lock guard = co_await async_lock(own, asio::use_awaitable);
          was_resumed = true;
        },
        asio::detached);
    short_lived.poll();
    ASSERT_TRUE(are_waiting(1));
  }
  EXPECT_TRUE(are_waiting(0));
  EXPECT_FALSE(was_resumed);
}

TEST_F(AsioLock, EndsWithTheContextOfAnOldStrand) {
  held_by_somebody();
  {
    asio::io_context short_lived;
    asio::io_context::strand strand{short_lived};
    async_lock(*lock, asio::bind_executor(strand, [](std::exception_ptr, std::unique_lock<Lock>) {
      ADD_FAILURE() << "it was called";
    }));
    ASSERT_TRUE(are_waiting(1));
  }
  EXPECT_TRUE(are_waiting(0));
}

/// A service that calls `on_shutdown` when the context shuts down. The call comes after newer services
/// have shut down, and before older ones do.
struct ShutdownHook final : asio::execution_context::service {
  static inline asio::execution_context::id id;
  explicit ShutdownHook(asio::execution_context& context) : service(context) {}
  // Newer versions of Asio call this twice.
  void shutdown() override {
    std::exchange(on_shutdown, [] {})();
  }
  std::function<void()> on_shutdown = [] {};
};

/// A context that has been used for a wait before it gets its first strand. Strands are unsafe to use
/// once their service has shut down, so the library must stop posting earlier.
class AsioLockOnALaterStrand : public AsioLock {
 protected:
  AsioLockOnALaterStrand() {
    held_by_somebody();
    const auto ignored = [](std::exception_ptr, const std::unique_lock<Lock>&) {};
    async_lock_for(*lock, 0s, asio::bind_executor(*short_lived, ignored));
    short_lived->run();
    hook = &asio::use_service<ShutdownHook>(*short_lived);
  }

  /// Starts a wait whose handler runs on `executor`. Returns a pointer that expires with the handler.
  template <class Executor>
  [[nodiscard]] std::weak_ptr<int> wait_on(const Executor& executor) {
    const auto owned = std::make_shared<int>();
    const auto owner = [owned](std::exception_ptr, const std::unique_lock<Lock>&) {};
    async_lock(*lock, asio::bind_executor(executor, owner));
    return owned;
  }

  /// Destroys the context. After the strands have shut down, another thread ends the wait of
  /// `handler`. That thread must leave the handler for the context to destroy.
  void expect_context_to_destroy(const std::weak_ptr<int>& handler) {
    hook->on_shutdown = [&] {
      std::thread{[this] { lock.reset(); }}.join();
      EXPECT_FALSE(handler.expired());
    };
    short_lived.reset();
    EXPECT_TRUE(handler.expired());
  }

  std::optional<asio::io_context> short_lived{std::in_place};
  ShutdownHook* hook = nullptr;
};

TEST_F(AsioLockOnALaterStrand, IsNotPostedAfterTheStrandHasShutDown) {
  const auto handler = wait_on(asio::any_io_executor{asio::make_strand(*short_lived)});
  ASSERT_TRUE(are_waiting(1));
  expect_context_to_destroy(handler);
}

/// An io_context::strand that fails the test if anything is posted to it.
struct UnusedOldStrand : asio::io_context::strand {
  using strand::strand;
  void post(auto&&, const auto&) const { ADD_FAILURE() << "a function was posted"; }
};

TEST_F(AsioLockOnALaterStrand, IsNotPostedAfterAnOldStrandHasShutDown) {
  const auto handler = wait_on(UnusedOldStrand{*short_lived});
  ASSERT_TRUE(are_waiting(1));
  expect_context_to_destroy(handler);
}

// The handler of the wait may own a Lock, and the handler of the timer a guard of that Lock.
TEST_F(AsioLockOnALaterStrand, KeepsItsHandlerLongerThanALaterTimerDoes) {
  std::weak_ptr<int> handler;
  bool has_outlived_timer = false;
  {
    const auto timer = std::make_shared<asio::steady_timer>(asio::make_strand(*short_lived), 1h);
    const auto on_destruction = [&](void*) { has_outlived_timer = !handler.expired(); };
    const std::shared_ptr<void> job{nullptr, on_destruction};
    timer->async_wait([timer, job](std::error_code) {});
  }
  handler = wait_on(short_lived->get_executor());
  short_lived.reset();
  EXPECT_TRUE(has_outlived_timer);
  EXPECT_TRUE(handler.expired());
}

TEST_F(AsioLockOnALaterStrand, LosesItsHandlerWithTheStrandIfItHasEnded) {
  const auto handler = wait_on(asio::make_strand(*short_lived));
  lock.reset();
  ASSERT_TRUE(eventually([] { return all_others_sleep(); }));
  hook->on_shutdown = [&] { EXPECT_TRUE(handler.expired()); };
  short_lived.reset();
}

TEST_F(AsioLockOnALaterStrand, EndsWithTheContextIfItBeginsDuringTheShutdown) {
  std::weak_ptr<int> handler;
  hook->on_shutdown = [&, &ending = *short_lived] { handler = wait_on(asio::make_strand(ending)); };
  short_lived.reset();
  EXPECT_TRUE(handler.expired());
}

TEST_F(AsioLockOnALaterStrand, IsNotPostedIfItBeginsAfterTheStrandHasShutDown) {
  std::optional strand{asio::make_strand(*short_lived)};
  auto handler = wait_on(*strand);
  hook->on_shutdown = [&] {
    handler = wait_on(*strand);
    strand.reset();
    lock.reset();
    EXPECT_FALSE(handler.expired());
  };
  short_lived.reset();
  EXPECT_TRUE(handler.expired());
}

TEST_F(AsioLock, IsReleasedWhenItsContextEnds) {
  bool was_called = false;
  {
    asio::io_context short_lived;
    async_lock(*lock,
               asio::bind_executor(short_lived, [&](std::exception_ptr, std::unique_lock<Lock>) {
                 was_called = true;
               }));
    ASSERT_TRUE(eventually([this] { return lock->owns_lock(); }));
  }
  EXPECT_TRUE(eventually([this] { return !redis.exists(key); }));
  EXPECT_FALSE(was_called);
}

TEST_F(AsioLock, IsAbortedInAForkedChild) {
  async_lock(*lock, handler());
  ASSERT_TRUE(eventually([this] { return lock->owns_lock() && all_others_sleep(); }));
  Child child{[this] {
    context.notify_fork(asio::io_context::fork_child);
    context.run();
    return given && given->error == asio::error::operation_aborted && !given->guard.mutex() ? 0 : 1;
  }};
  EXPECT_EQ(child.exit_code(), 0);
  EXPECT_TRUE(run().guard.owns_lock());
}

TEST_F(AsioLock, EndsWithItsContextInAForkedChild) {
  async_lock(*lock, handler());
  ASSERT_TRUE(eventually([this] { return lock->owns_lock() && all_others_sleep(); }));
  Child child{[this] {
    lock.reset();
    context.~io_context();  // with the handler that waits to run
    ::_exit(given ? 1 : 0);
    return 0;
  }};
  EXPECT_EQ(child.exit_code(), 0);
  EXPECT_TRUE(run().guard.owns_lock());
}

/// Whoever ends the wait, and whoever destroys the lock, when both do it at once: neither uses what is gone.
TEST_F(AsioLock, MayBeDestroyedWhileAnotherThreadEndsItsWait) {
  for (int round = 0; round < 300; ++round) {
    auto own = std::make_unique<asio::io_context>();
    asio::cancellation_signal stop;
    Lock other{client, name};
    auto shared = std::make_unique<Lock>(client, name);
    const auto ignored = [](std::exception_ptr, const std::unique_lock<Lock>&) {};
    async_lock(*shared,
               asio::bind_executor(*own, asio::bind_cancellation_slot(stop.slot(), ignored)));
    ASSERT_TRUE(eventually([&] { return shared->owns_lock(); }));
    std::thread ends{[&] {
      if (round % 2 == 0) {
        own.reset();
      } else {
        stop.emit(asio::cancellation_type::terminal);
      }
    }};
    shared.reset();
    ends.join();
    ASSERT_TRUE(other.try_lock_for(10s));
  }
}

TEST_F(AsioLock, IsReleasedIfAStoppedLoopDoesNotTakeIt) {
  Lock endless{client, name + "-2", leased_for(redis_lock::no_expiry)};
  lock.emplace(client, name, renewed_for(6s));
  int given_to = 0, calls = 0;
  auto count =
      asio::bind_executor(context, [&](std::exception_ptr, const std::unique_lock<Lock>& guard) {
        ++calls;
        if (guard) ++given_to;
      });
  const Stopwatch watch;
  for (int i = 0; i < 4; ++i) async_lock(*lock, count);
  async_lock(endless, count);
  ASSERT_TRUE(eventually([&] { return lock->owns_lock() && endless.owns_lock(); }));
  const auto is_free = [this] { return !redis.exists(key) && !redis.exists(key + "-2"); };
  EXPECT_TRUE(eventually(is_free, 60s));
  EXPECT_GE(watch.elapsed(), 29s);
  std::this_thread::sleep_for(500ms);
  EXPECT_TRUE(is_free()) << "the next in line holds it in vain";
  context.run();
  EXPECT_EQ(given_to, 5) << "the waits go on with the loop";
  EXPECT_EQ(calls, 5);
}

/// A coroutine that nobody waits for. It begins at once; its frame is destroyed at its end, or by destroy().
struct Task {
  struct promise_type {
    Task get_return_object() { return {std::coroutine_handle<promise_type>::from_promise(*this)}; }
    std::suspend_never initial_suspend() noexcept { return {}; }
    std::suspend_never final_suspend() noexcept { return {}; }
    void return_void() {}
    void unhandled_exception() { ADD_FAILURE() << "the coroutine threw"; }
  };
  std::coroutine_handle<promise_type> handle;
};

class CoroutineLock : public OnRedis {
 protected:
  /// Has coroutines go on in the thread that calls goes_on(), by nothing but a function.
  [[nodiscard]] auto on_loop() {
    return resume_on([this](std::function<void()> go_on) { asio::post(loop, std::move(go_on)); });
  }
  /// Waits for the next function, and calls it.
  [[nodiscard]] bool goes_on() {
    return eventually([this] {
      loop.restart();
      return loop.poll_one() == 1;
    });
  }
  asio::io_context loop;
};

TEST_F(CoroutineLock, ResumesOnItsLoopWhateverTheResult) {
  Lock lock{client, name}, refused{client, name + "-2"};
  redis.command("RPUSH", key + "-2", "another type");
  std::error_code error;
  const auto work = [&]() -> Task {  // outlives its coroutine
    const auto thread = std::this_thread::get_id();
    const std::unique_lock guard = co_await async_lock(lock, on_loop());
    EXPECT_TRUE(guard.owns_lock());
    const std::unique_lock late = co_await async_lock_for(lock, 20ms, on_loop());
    EXPECT_FALSE(late.owns_lock());
    try {
      const std::unique_lock none = co_await async_lock(refused, on_loop());
    } catch (const Error& thrown) {
      error = thrown.code();
    }
    EXPECT_EQ(std::this_thread::get_id(), thread);
  };
  work();
  for (int i = 0; i < 3; ++i) ASSERT_TRUE(goes_on());
  EXPECT_EQ(error, errc::server_error);
  EXPECT_TRUE(eventually([this] { return !redis.exists(key); })) << "the guard is destroyed";
}

TEST_F(CoroutineLock, IsReleasedWhenTheCoroutineIsDestroyed) {
  Lock lock{client, name};
  bool was_resumed = false;
  const auto task = [&]() -> Task {
    const std::unique_lock guard = co_await async_lock(lock, on_loop());
    was_resumed = true;
  }();
  ASSERT_TRUE(eventually([&] { return lock.owns_lock(); }));
  task.handle.destroy();
  EXPECT_TRUE(eventually([this] { return !redis.exists(key); }));
  loop.poll();
  EXPECT_FALSE(was_resumed);
}

TEST_F(CoroutineLock, WaitsInItsDestructorForACoroutineThatHasIt) {
  auto lock = std::make_unique<Lock>(client, name);
  std::promise<void> begun;
  std::atomic<bool> ended{false};
  const auto work = [&]() -> Task {
    std::unique_lock guard = co_await async_lock(*lock, on_loop());
    begun.set_value();
    std::this_thread::sleep_for(50ms);
    guard.unlock();
    ended = true;
  };
  work();
  std::thread thread{[this] { EXPECT_TRUE(goes_on()); }};
  begun.get_future().wait();
  lock.reset();
  EXPECT_TRUE(ended);
  thread.join();
}

TEST_F(CoroutineLock, DoesNotUseTheLoopOnceTheCoroutineIsDestroyed) {
  held_by_somebody();
  for (int i = 0; i < 20; ++i) {
    Lock lock{client, name};
    std::atomic<bool> is_gone{false}, called_late{false};
    const auto post = [&](std::function<void()> go_on) {
      if (is_gone) called_late = true;
      asio::post(loop, std::move(go_on));
    };
    const auto task = [&]() -> Task {
      const std::unique_lock guard = co_await async_lock(lock, resume_on(post));
    }();
    ASSERT_TRUE(are_waiting(1));
    task.handle.destroy();
    is_gone = true;
    ASSERT_TRUE(are_waiting(0));
    ASSERT_TRUE(eventually([] { return all_others_sleep(); }));
    ASSERT_FALSE(called_late) << i;
  }
}

TEST_F(CoroutineLock, RefusesANullPost) {
  EXPECT_THAT(message_of([] { return resume_on(std::function<void(std::function<void()>)>{}); }),
              ::testing::HasSubstr("post must not be null"));
}

}  // namespace
}  // namespace redis_lock_test
