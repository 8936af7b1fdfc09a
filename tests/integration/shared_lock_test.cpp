// Behaviour of a SharedLock with many readers and a writer. holder_test.cpp has the behaviour that
// all holders share.

#include <shared_mutex>

#include <redis_lock/async.hpp>
#include <redis_lock/detail/protocol/scripts.hpp>

#include "shared_types.hpp"

namespace redis_lock_test {
namespace {

using ::testing::SizeIs;

/// Two objects of one name, as two processes have them.
class SharedLocking : public OnSharedTypes {
 protected:
  [[nodiscard]] long long readers() { return redis.integer("ZCARD", shared.readers); }

  SharedLock lock{client, name}, other{client, name};
};

TEST_F(SharedLocking, ReadersAndWritersExcludeEachOtherInANamespace) {
  auto endpoint = redis_lock::Endpoint::parse(test_uri());
  endpoint.key_namespace = "app";
  const Client in_namespace{endpoint};
  SharedLock reader{in_namespace, name}, writer{in_namespace, name};
  {
    const std::shared_lock reading{reader};
    ASSERT_FALSE(writer.try_lock());
  }
  const std::lock_guard writing{writer};
  EXPECT_FALSE(reader.try_lock_shared());
}

TEST_F(SharedLocking, UnlockWithoutHoldingIsNotOwned) {
  std::vector<std::error_code> reported;
  Options options;
  options.on_error = [&](const Error& error) { reported.push_back(error.code()); };
  SharedLock idle{client, name, options};
  idle.unlock_shared();
  idle.unlock();
  idle.lock();
  idle.unlock_shared();  // it writes, and does not read
  idle.unlock();
  idle.lock_shared();
  idle.unlock();  // it reads, and does not write
  EXPECT_TRUE(idle.owns_lock_shared());
  EXPECT_EQ(reported, std::vector(4, make_error_code(errc::not_owned)));
}

TEST_F(SharedLocking, ThrowIfLostChecksTheLockOfTheCallingThread) {
  SharedLock used{client, name, leased_for(500ms)};
  const auto reported = [&] { return error_of([&] { used.throw_if_lost(); }); };
  used.lock_shared();
  EXPECT_FALSE(reported());
  EXPECT_EQ(in_background(reported).get(), errc::not_owned);
  EXPECT_TRUE(eventually([&] { return reported() == errc::lease_lost; }));
  EXPECT_FALSE(used.reset("nobody"));
  EXPECT_EQ(reported(), errc::lease_lost) << "the lost read lock still belongs to this thread";
  used.unlock_shared();
  used.lock();
  EXPECT_FALSE(reported());
}

TEST_F(SharedLocking, ReadAndWriteLockInOneThreadIsADeadlock) {
  const auto deadlock = std::errc::resource_deadlock_would_occur;
  for (const bool reads : {true, false}) {
    reads ? lock.lock_shared() : lock.lock();
    std::error_code error;
    lock.lock(error);
    EXPECT_EQ(error, deadlock);
    lock.lock_shared(error);
    EXPECT_EQ(error, deadlock);
    const auto never = std::chrono::system_clock::time_point::max();
    EXPECT_EQ(error_of([&] { return lock.try_lock_until(never); }), deadlock);
    EXPECT_EQ(error_of([&] { return lock.try_lock_shared_until(never); }), deadlock);
    EXPECT_FALSE(lock.try_lock() || lock.try_lock_for(1ms));
    EXPECT_FALSE(lock.try_lock_shared() || lock.try_lock_shared_for(1ms));
    EXPECT_EQ(redis.exists(shared.gate), !reads) << "other readers get in";
    EXPECT_EQ(readers(), reads ? 1 : 0);
    reads ? lock.unlock_shared() : lock.unlock();
  }
}

TEST_F(SharedLocking, ResetOfAnIdEndsThatReadLock) {
  lock.lock_shared();
  const auto id = ids_in(redis, shared.readers).at(0);
  other.lock_shared();
  EXPECT_FALSE(other.reset("nobody"));
  EXPECT_TRUE(other.reset(id));
  EXPECT_EQ(readers(), 1);
  EXPECT_EQ(end_of_lease(redis, shared.readers, id), std::nullopt);
}

TEST_F(SharedLocking, AReadLockWhoseThreadHasEndedEndsWithItsGuard) {
  const auto read = [&] { return std::shared_lock{lock}; };
  {
    const auto guard = in_background(read).get();
    std::promise<void> end;
    std::thread reader{[&] {
      const auto own = read();
      end.get_future().wait();
    }};
    EXPECT_TRUE(eventually([this] { return readers() == 2; }));
    lock.unlock_shared();
    EXPECT_EQ(readers(), 1) << "that of the thread that has ended";
    lock.unlock_shared();
    EXPECT_EQ(readers(), 1) << "the other thread needs its own";
    end.set_value();
    reader.join();
  }
  EXPECT_TRUE(other.try_lock());
}

TEST_F(SharedLocking, WithManyReadLocksEndsInTimeAlthoughTheServerIsFrozen) {
  RedisServer server;
  const Client its_client{server.uri("command_timeout=700")};
  auto held = std::make_unique<SharedLock>(its_client, name);
  for (int i = 0; i < 12; ++i) std::thread{[&] { held->lock_shared(); }}.join();
  server.pause();
  const Stopwatch watch;
  held.reset();
  EXPECT_LT(watch.elapsed(), 3500ms) << "a timeout for each read lock would take 8.4 s";
  server.resume();
  Redis own{server.endpoint()};
  EXPECT_TRUE(
      eventually([&] { return own.integer("DBSIZE") == 0 || !own.exists(shared.readers); }));
}

TEST_F(SharedLocking, ReadLockBelongsToNoThread) {
  redis_lock::ReadLock one{client, name}, two{client, name};
  in_background([&] { one.lock(); }).get();
  std::promise<std::unique_lock<redis_lock::ReadLock>> granted;
  redis_lock::async_lock(two, [&](const Error*, std::unique_lock<redis_lock::ReadLock> guard) {
    granted.set_value(std::move(guard));
  });
  auto guard = granted.get_future().get();
  EXPECT_TRUE(guard && one.owns_lock() && two.owns_lock());
  EXPECT_EQ(readers(), 2);
  EXPECT_FALSE(lock.try_lock());
  one.throw_if_lost();
  one.unlock();
  guard.unlock();
  EXPECT_TRUE(lock.try_lock_for(soon)) << "any thread ends it";
  EXPECT_FALSE(one.try_lock());
}

// Order.

using SharedOrder = SharedLocking;

TEST_F(SharedOrder, ReadersEnterTogetherAfterAWriter) {
  constexpr int count = 64;
  lock.lock();
  std::atomic<int> inside{0};
  std::thread releases{[&] {
    EXPECT_TRUE(are_waiting(count));
    lock.unlock();
    EXPECT_TRUE(all_are_woken());
  }};
  in_threads(count, [&](int) {
    const std::shared_lock reading{other};
    ++inside;
    EXPECT_TRUE(eventually([&] { return inside == count; })) << "none leaves before";
  });
  releases.join();
}

TEST_F(SharedOrder, AWaitingWriterLearnsWhenTheFirstReadLockExpires) {
  const auto& close_gate = redis_lock::detail::write_lock_script;
  SharedLock live{client, name, leased_for(60s)};
  live.lock_shared();
  add_dead_holder(redis, shared.readers, 30s);
  for (const auto* once : {"once", ""}) {
    const auto reply = redis.command("EVAL", close_gate.text, "3", shared.gate, shared.readers,
                                     shared.signal, "writer", 60'000, once, "");
    ASSERT_THAT(reply.elements, SizeIs(2));
    EXPECT_LE(reply.elements[1].integer, 30'000)
        << "nothing will signal the end of the dead reader";
  }
}

TEST_F(SharedOrder, AStaleDrainedSignalAdmitsNoWriter) {
  redis.integer("LPUSH", shared.drained, 1);
  lock.lock_shared();
  auto writes = in_background([&] { const std::lock_guard guard{other}; });
  ASSERT_TRUE(eventually([&] { return !redis.exists(shared.drained); }));
  ASSERT_TRUE(are_waiting(1));
  EXPECT_EQ(writes.wait_for(0s), std::future_status::timeout);
  lock.unlock_shared();
  writes.get();
}

// Leases.

using SharedLease = SharedLocking;

TEST_F(SharedLease, AWaitingWriterKeepsItsGateClosed) {
  lock.lock_shared();
  SharedLock entering{client, name, leased_for(renewable_lease)};
  auto writes = in_background([&] { const std::lock_guard guard{entering}; });
  ASSERT_TRUE(eventually([&] { return redis.exists(shared.gate); }));
  const auto gate = redis.string("GET", shared.gate);
  const Stopwatch watch;
  while (watch.elapsed() < renewable_lease + 100ms) {
    ASSERT_EQ(redis.string("GET", shared.gate), gate);
    std::this_thread::sleep_for(10ms);
  }
  lock.unlock_shared();
  writes.get();
}

TEST_F(SharedLease, CallbacksMayQueryTheLockDuringItsDestruction) {
  for (const bool reads : {true, false}) {
    std::atomic<bool> is_inside{false}, is_ending{false}, has_asked{false};
    std::optional<SharedLock> ending;
    const SharedLock* lost = nullptr;  // the optional is already empty during the destruction
    auto options = renewed_for(300ms);
    options.on_lost = [&](std::error_code) {
      is_inside = true;
      (void)eventually([&] { return is_ending.load(); }, 1s);
      EXPECT_FALSE(lost->owns_lock_shared() || lost->owns_lock());
      has_asked = true;
    };
    options.on_error = [&](const Error&) { is_ending = true; };  // by the destructor's release
    lost = &ending.emplace(client, name, options);
    reads ? ending->lock_shared() : ending->lock();
    redis.command("DEL", reads ? shared.readers : shared.gate);
    ASSERT_TRUE(eventually([&] { return is_inside.load(); }));
    ending.reset();
    EXPECT_TRUE(has_asked) << "the destructor has waited for it";
  }
}

TEST_F(SharedLease, DestructorReleasesAllReadLocksAlthoughACallbackUnlocks) {
  Options options;
  SharedLock* all = nullptr;
  options.on_event = [&](const Event& event) {
    if (event.kind == Event::Kind::released)
      all->unlock_shared();  // of a thread that reads nothing
  };
  auto mine = std::make_unique<SharedLock>(client, name, options);
  all = mine.get();
  for (int i = 0; i < 4; ++i) std::thread{[&] { mine->lock_shared(); }}.join();
  ASSERT_EQ(readers(), 4);
  mine.reset();
  EXPECT_EQ(readers(), 0);
}

TEST_F(SharedLocking, AWaitingWriterHasNeitherTokenNorGuard) {
  SharedLock writer{client, name, with(&Options::fencing, true)};
  lock.lock_shared();
  auto waits = in_background([&] { return writer.try_lock_for(soon); });
  ASSERT_TRUE(eventually([&] { return redis.exists(shared.gate); }));
  EXPECT_FALSE(redis.exists(shared.fence)) << "it counts who writes, not who waits or reads";
  EXPECT_EQ(error_of([&] { writer.guarded_set(name, "too early"); }), errc::not_owned);
  lock.unlock_shared();
  ASSERT_TRUE(waits.get());
  EXPECT_EQ(redis.string("GET", shared.fence), std::to_string(writer.fencing_token()));
  writer.guarded_set(name, "by the writer");
  redis.command("SET", shared.gate, "somebody");
  EXPECT_EQ(error_of([&] { writer.guarded_set(name, "late"); }), errc::lease_lost);
  EXPECT_EQ(redis.string("GET", name), "by the writer");
}

TEST_F(SharedLocking, DeferredReadLocksCostOneAttemptEach) {
  SharedLock quick{client, name, with(&Options::deferred_unlock, true)};
  const auto read = [&](int times) {
    for (int i = 0; i < times; ++i) const std::shared_lock reading{quick};
  };
  read(2);
  ASSERT_TRUE(eventually([this] { return readers() == 0; })) << "these releases must not count";
  redis.reset_stats();
  read(10);
  EXPECT_FALSE(quick.locked()) << "the releases have run";
  EXPECT_EQ(redis.calls_of("evalsha"), 10);
  EXPECT_EQ(redis.calls_of("eval"), 10) << "deferred releases carry their script";
}

TEST_F(SharedLocking, DoesNotLetAThreadUnlockTheReadLockOfAnotherRunningThread) {
  SharedLock shared_lock{client, name};
  shared_lock.lock_shared();
  std::error_code error;
  std::thread{[&] { shared_lock.unlock_shared(error); }}.join();
  EXPECT_EQ(error, errc::not_owned);
  EXPECT_TRUE(shared_lock.owns_lock_shared());
  EXPECT_FALSE((SharedLock{client, name}.try_lock()));
  shared_lock.unlock_shared();
}

TEST_F(SharedLocking, KeepsTheReadLockOfAnEndedThreadWhileAnotherReaderComesAndGoes) {
  lock.lock_shared();
  lock.unlock_shared();  // leaves a used state for the next thread
  std::shared_lock<SharedLock> moved;
  std::thread{[&] { moved = std::shared_lock{lock}; }}.join();
  const auto moved_ids = ids_in(redis, shared.readers);
  ASSERT_TRUE(lock.try_lock_shared());
  EXPECT_EQ(readers(), 2);
  lock.unlock_shared();
  EXPECT_EQ(ids_in(redis, shared.readers), moved_ids);
  moved.unlock();
  EXPECT_EQ(readers(), 0);
}

}  // namespace
}  // namespace redis_lock_test
