// The end of a process, and forks, while the library is at work in it.

#include <cstdlib>
#include <filesystem>
#include <optional>
#include <string>
#include <vector>

#include "integration/async.hpp"
#include "role_fault.hpp"
#include "support/await_sleep.hpp"
#include "support/shared_keys.hpp"

#ifdef REDIS_LOCK_TEST_WITH_ASAN
namespace {
/// True in a forked child. The child has the memory of all its parent's threads, but not the stacks
/// that point to that memory, so the memory looks leaked.
bool is_forked = false;
}  // namespace
extern "C" int __lsan_is_turned_off() { return is_forked ? 1 : 0; }
#endif

namespace redis_lock_test {
namespace {

/// A process that exits while locks are in use. exit() destroys static objects, as a return from
/// main() would.
using ProcessExit = OnOwnServer;

TEST_F(ProcessExit, ReportsTheLossOfAStaticLock) {
  const Shared<std::atomic<bool>> reported;
  Child child{[&]() -> int {
    static const Client client{server.uri()};
    static auto options = leased_for(60s);
    options.on_error = [&](const Error& error) {
      *reported = error.code() == errc::lease_lost &&
                  std::string(error.what()).find("lost") != std::string::npos;
    };
    static Lock lock{client, name, options};
    lock.lock();
    // Provokes the first error only after the Lock is constructed. Any static object that errors
    // need is then destroyed before the Lock.
    if (error_of([] { Lock{"unix:///nowhere?retry_for=0", "name"}.lock(); }) == errc::not_owned)
      return 1;
    (void)redis.integer("DEL", key);
    std::exit(0);
  }};
  EXPECT_EQ(end_of(child), exit_with(0));
  EXPECT_TRUE(*reported);
}

TEST_F(ProcessExit, WakesNoWaiterBeforeAMinHoldHasEnded) {
  Child child{[&]() -> int {
    auto options = with(&Options::min_hold, 2s, leased_for(60s));
    options.signal_expire = 60s;
    static Lock lock{server.uri(), name, options};
    lock.lock();
    std::exit(0);
  }};
  const Stopwatch watch;
  EXPECT_EQ(end_of(child), exit_with(0));
  EXPECT_TRUE(!redis.exists(servers.signal()) || watch.elapsed() > 1500ms)
      << "the first waiter would lose its position";
}

TEST_F(ProcessExit, AwaitsTheQueuedReleaseOfAStaticLockWhoseClientIsNeverDestroyed) {
  Child child{[&]() -> int {
    auto endpoint = server.endpoint();
    endpoint.connect_timeout = endpoint.command_timeout = patience;
    endpoint.credentials = [] {
      std::this_thread::sleep_for(200ms);  // a new connection takes longer than the exit
      return redis_lock::Credentials{};
    };
    static const auto* const client = new Client{endpoint};
    static Lock lock{*client, name, leased_for(600s)};
    auto given = acquired(lock);
    redis.command("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes");
    given.guard.unlock();
    std::exit(0);
  }};
  EXPECT_EQ(end_of(child), exit_with(0));
  EXPECT_FALSE(redis.exists(key));
}

TEST_F(ProcessExit, MayBeginInACallback) {
  Child child{[&]() -> int {
    static const Client client{server.uri()};
    const auto exit = [](std::error_code) { std::exit(7); };
    static Lock lock{client, name, with(&Options::on_lost, exit, renewed_for(200ms))};
    static Lock other{client, name + "-2", renewed_for(60s)};
    static Lock of_main{client, name + "-3", renewed_for(60s)};
    std::thread{[] { other.lock(); }}.join();
    of_main.lock();
    lock.lock();
    (void)redis.integer("DEL", key);
    std::this_thread::sleep_for(patience);
    return 1;
  }};
  EXPECT_EQ(end_of(child), exit_with(7));
  EXPECT_FALSE(redis.exists(key + "-2"));
  EXPECT_TRUE(redis.exists(key + "-3")) << "the main thread was still running";
}

TEST_F(ProcessExit, MayBeginInAReportThatADestructorAwaits) {
  Child child{[&]() -> int {
    static const Client client{server.uri()};
    static std::atomic<bool> is_reporting{false};
    const auto exit = [](const Error&) {
      is_reporting = true;
      std::this_thread::sleep_for(200ms);  // until the owner waits in ~Lock()
      std::exit(7);
    };
    static Lock outer{client, name + "-outer"};
    static const std::jthread owner{[&] {  // exit() joins this thread
      Lock inner{client, name, with(&Options::on_error, exit)};
      async_lock(outer, [&](const Error*, std::unique_lock<Lock>) {
        const std::lock_guard guard{inner};
        (void)redis.integer("DEL", key);
      });
      (void)eventually([] { return is_reporting.load(); });
    }};
    std::this_thread::sleep_for(patience);
    return 1;
  }};
  EXPECT_EQ(end_of(child), exit_with(7));
}

TEST_F(ProcessExit, RightAfterAnAsynchronousUnlockLeavesNoLockHeld) {
  constexpr auto distance = 100ms;
  Proxy distant{server.endpoint()};
  distant.delay_replies(distance);
  for (const std::string id : {"", "host-1"}) {
    for (const bool is_cut_off : {false, true}) {
      redis.command("SCRIPT", "FLUSH");
      Child child{[&]() -> int {
#ifdef REDIS_LOCK_TEST_WITH_ASAN
        is_forked = true;
#endif
        {
          const Client client{distant.uri()};
          Lock lock{client, name, with(&Options::id, id, leased_for(600s))};
          auto given = acquired(lock);
          if (!given.guard || !redis.exists(key)) return 1;
          if (is_cut_off) {
            redis.command("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes");
            std::this_thread::sleep_for(2 * distance);  // until the client can know
          }
          given.guard.unlock();
          std::this_thread::sleep_for(distance / 3);  // a thread of the library releases it now
        }
        std::exit(0);
      }};
      EXPECT_EQ(end_of(child), exit_with(0));
      EXPECT_FALSE(redis.exists(key)) << "id \"" << id << "\", cut off: " << is_cut_off;
      redis.command("DEL", key);
    }
  }
}

/// The socket of a server that starts later. Its Client is constructed before main(), and before
/// the constants of a separately compiled library.
const std::string early_path = "/tmp/redis_lock_test." + std::to_string(::getpid());
const Client early_client{"unix://" + early_path + "?retry_for=200"};
using EarlyClient = OnOwnServer;

TEST_F(EarlyClient, PausesBetweenItsAttemptsToRelease) {
  Proxy proxy{server.endpoint(), Transport::unix_socket};
  std::filesystem::create_symlink(proxy.endpoint().unix_socket, early_path);
  Lock lock{early_client, name, with(&Options::on_error, [](const Error&) {}, leased_for(600s))};
  lock.lock();
  proxy.refuse_connections();
  proxy.drop_connections();
  lock.unlock();
  const auto before = proxy.accepted();
  ASSERT_TRUE(eventually([&] { return proxy.accepted() > before; })) << "it tries again";
  std::this_thread::sleep_for(1s);
  EXPECT_LT(proxy.accepted() - before, 100) << "with pauses";
  proxy.refuse_connections(false);
  EXPECT_TRUE(servers.comes_free());
  std::filesystem::remove(early_path);
}

/// Threads that lock and unlock in all ways, as fast as they can.
class BusyThreads {
 public:
  BusyThreads(const Client& client, const std::string& name)
      : shared_(client, name + "-shared", with(&Options::local_handoffs, 3U, renewed_for(3s))) {
    for (int i = 0; i < 2; ++i) threads_.emplace_back([this] { work(shared_); });
    threads_.emplace_back([this, client, name] {
      Lock lock{client, name + "-deferred", deferred(renewed_for(3s))};
      work(lock);
    });
    threads_.emplace_back([this, client, name] {
      while (!stops_) {
        Lock lock{client, name + "-own", renewed_for(300ms)};
        const std::lock_guard guard{lock};
        std::this_thread::sleep_for(1ms);
      }
    });
  }
  ~BusyThreads() {
    stops_ = true;
    for (auto& thread : threads_) thread.join();
  }

  [[nodiscard]] Lock& shared() { return shared_; }

 private:
  void work(Lock& lock) {
    while (!stops_) const std::lock_guard guard{lock};
  }

  std::atomic<bool> stops_{false};
  Lock shared_;
  std::vector<std::thread> threads_;
};

TEST_F(ProcessExit, FreesAStaticLockAtAnyMoment) {
  for (int i = 0; i < 15; ++i) {
    Child child{[&, i]() -> int {
      static const Client client{server.uri()};
      static Lock lock{client, name, renewed_for(300ms)};
      lock.lock();
      [[maybe_unused]] static const auto* const threads =  // which nothing stops
          i % 3 == 0 ? new BusyThreads{client, name} : nullptr;
      std::this_thread::sleep_for(milliseconds{15 * i});  // somewhere between two renewals
      std::exit(0);
    }};
    EXPECT_EQ(end_of(child), exit_with(0));
    EXPECT_FALSE(redis.exists(key));
  }
}

/// A static object whose destructor gives other threads the time to get a lock.
struct SlowEnd {
  ~SlowEnd() { std::this_thread::sleep_for(50ms); }
};

/// How long other threads pause before they acquire a lock, counted from the start of exit().
constexpr auto pause_at_exit = 500ms;

/// Runs `main` in a child, which passes the result to exit(). Expects status 0, and that `is_free`
/// then returns true. Both functions get the name of a new lock on `servers`.
///
/// If the child outlives the pause, as on a busy machine, its waiters may take the lock, as
/// documented. Only then does a lock that stays taken cause a repetition instead of a failure.
void expect_free_after_exit(QuorumServers& servers,
                            const std::function<int(const std::string&)>& main,
                            const std::function<bool(const std::string&)>& is_free) {
  for (const Stopwatch watch; watch.elapsed() < 3 * patience;) {
    // A waiter must not find an earlier child's signal. After a stale signal it sends nudges, and
    // a server that reads a nudge does not yet see that exit() has closed the connection. The
    // release could then grant that waiter a claim.
    static int children = 0;
    const auto lock_name = std::to_string(++children);
    ASSERT_TRUE(eventually([&] { return servers.sum("blocked_clients") == 0; }));
    const Shared<Stopwatch> exiting;
    Child child{[&]() -> int {
#ifdef REDIS_LOCK_TEST_WITH_ASAN
      is_forked = true;
#endif
      const int status = main(lock_name);
      *exiting = {};
      std::exit(status);
    }};
    ASSERT_EQ(end_of(child), exit_with(0));
    const bool has_outlived_pause = exiting->elapsed() >= pause_at_exit;
    if (is_free(lock_name)) return;
    ASSERT_TRUE(has_outlived_pause) << "the lock stays taken after a prompt exit";
  }
  FAIL() << "each exit outlasts the pause, and leaves the lock taken";
}

/// Like the overload with `is_free`, for a Lock on the first server, whose key must not exist.
void expect_free_after_exit(QuorumServers& servers,
                            const std::function<int(const std::string&)>& main) {
  expect_free_after_exit(servers, main, [&](const std::string& lock_name) {
    return !servers.redis().exists("lock:" + lock_name);
  });
}

/// How a thread that is never joined uses the lock that the main thread holds at exit.
enum class Use { waits, waits_by_its_own, waits_without_a_thread };
class ProcessExitAmongThreads : public OnOwnServer, public ::testing::WithParamInterface<Use> {};

TEST_P(ProcessExitAmongThreads, FreesAStaticLockForOthers) {
  for (int i = 0; i < 10 && !HasFailure(); ++i) {
    expect_free_after_exit(servers, [&](const std::string& lock_name) {
      static const Client client{server.uri()};
      static Lock lock{client, lock_name, renewed_for(60s)};
      static Lock* const own = new Lock{client, lock_name, renewed_for(60s)};
      lock.lock();
      if (GetParam() == Use::waits_without_a_thread) {
        async_lock(*own, [](const Error*, std::unique_lock<Lock> guard) {
          if (guard) sleep_for_ever();
        });
      } else {
        static std::atomic<bool> has_begun{false};
        std::thread{[use = GetParam()] {
          auto& wanted = use == Use::waits_by_its_own ? *own : lock;
          has_begun = true;
          wanted.lock();
          sleep_for_ever();
        }}.detach();
        if (!eventually([] { return has_begun.load(); })) return 1;
      }
      // A thread that is still about to send its attempt could get the lock during exit().
      const bool waits_in_redis =
          GetParam() == Use::waits_by_its_own || GetParam() == Use::waits_without_a_thread;
      if (waits_in_redis && !eventually([&] { return redis.info("blocked_clients") == 1; }))
        return 2;
      std::this_thread::sleep_for(50ms);
      return 0;
    });
  }
}
INSTANTIATE_TEST_SUITE_P(, ProcessExitAmongThreads,
                         ::testing::Values(Use::waits, Use::waits_by_its_own,
                                           Use::waits_without_a_thread));

TEST_F(ProcessExit, LeavesNoLockHeldIfAllWaitsWereAsynchronous) {
  expect_free_after_exit(servers, [&](const std::string& lock_name) {
    static const SlowEnd end;
    static const Client client{server.uri()};
    static Lock lock{client, lock_name, renewed_for(60s)};
    static Lock* const own = new Lock{client, lock_name, renewed_for(60s)};
    if (acquired(lock).guard.release() == nullptr) return 1;
    async_lock(*own, [](const Error*, std::unique_lock<Lock> guard) { guard.release(); });
    return servers.are_waiting(1) ? 0 : 2;
  });
}

TEST(QuorumAtProcessExit, GoesToNoThreadThatWaitsForIt) {
  QuorumServers nodes{3};
  const auto program = [&](const std::string& name) {
    static const SlowEnd end;
    static redis_lock::QuorumLock lock{nodes.clients(), name};
    static auto* const own = new redis_lock::QuorumLock{nodes.clients(), name};
    if (!nodes.lock_on_all(lock, "lock:" + name)) return 1;
    std::thread{[] {
      own->lock();
      sleep_for_ever();
    }}.detach();
    return eventually([&] { return nodes.redis().info("blocked_clients") == 1; }) ? 0 : 2;
  };
  expect_free_after_exit(nodes, program, [&](const std::string& name) {
    return redis_lock::QuorumLock{nodes.clients(), name}.try_lock();
  });
}

TEST_F(ProcessExit, DoesNotReleaseAStaticSharedLockThatAThreadReads) {
  static std::atomic<bool> reads{false}, is_destroyed{false}, has_unlocked{false};
  Child child{[&]() -> int {
#ifdef REDIS_LOCK_TEST_WITH_ASAN
    is_forked = true;
#endif
    (void)std::atexit([] {
      is_destroyed = true;
      if (!eventually([] { return has_unlocked.load(); })) ::_exit(1);
    });
    static redis_lock::SharedLock lock{server.uri(), name};
    std::thread{[] {
      lock.lock_shared();
      reads = true;
      if (eventually([] { return is_destroyed.load(); })) lock.unlock_shared();
      has_unlocked = true;
      sleep_for_ever();
    }}.detach();
    std::exit(eventually([] { return reads.load(); }) ? 0 : 2);
  }};
  EXPECT_EQ(end_of(child), exit_with(0));
  EXPECT_FALSE(redis.exists(SharedKeys{name}.readers));
}

TEST_F(ProcessExit, OpensTheGateOfAWriterThatWaits) {
  const SharedKeys keys{name};
  redis_lock::SharedLock reader{server.uri(), name, leased_for(600s)};
  reader.lock_shared();
  Child child{[&]() -> int {
#ifdef REDIS_LOCK_TEST_WITH_ASAN
    is_forked = true;
#endif
    static const struct End {
      ~End() {
        ::_exit(eventually([this] { return !redis.exists(gate); }) ? 0 : 1);
      }
      Redis& redis;
      std::string gate;
    } end{redis, keys.gate};
    static redis_lock::SharedLock lock{server.uri(), name};
    std::thread{[] { lock.lock(); }}.detach();
    std::exit(servers.are_waiting(1) && redis.exists(keys.gate) ? 0 : 2);
  }};
  EXPECT_EQ(end_of(child), exit_with(0));
}

TEST_F(ProcessExit, WaitsForAThreadThatAStaticObjectJoins) {
  Child child{[&]() -> int {
    static const Client client{server.uri()};
    struct Worker {
      ~Worker() {
        stops = true;
        thread.join();
      }
      std::atomic<bool> stops{false};
      std::thread thread;
    };
    static Worker worker;
    worker.thread = std::thread{[&] {
      Lock lock{client, name, renewed_for(60s)};
      while (!worker.stops) const std::lock_guard guard{lock};
    }};
    std::this_thread::sleep_for(20ms);
    std::exit(0);
  }};
  EXPECT_EQ(end_of(child), exit_with(0));
  EXPECT_FALSE(redis.exists(key));
}

/// A static object whose destructor runs a function. Declare it before the objects that exit() must
/// have destroyed by then.
class AtExit {
 public:
  explicit AtExit(std::function<void()> function) : function_(std::move(function)) {}
  ~AtExit() { function_(); }

 private:
  const std::function<void()> function_;
};

/// Tests in which a child runs exit() while other threads of it use the library.
class ExitBesideThreads : public OnOwnServer {
 protected:
  /// Runs `main` in a child, which then calls exit(). Expects that the child ends with status 0.
  static void run_program(const std::function<void()>& main) {
    Child child{[&]() -> int {
#ifdef REDIS_LOCK_TEST_WITH_ASAN
      is_forked = true;
#endif
      main();
      std::exit(0);
    }};
    EXPECT_EQ(end_of(child), exit_with(0));
  }
  /// Ends the child with `status` unless `holds`.
  static void require(bool holds, int status) {
    if (!holds) ::_exit(status);
  }
  /// Waits until the child has reached this stage.
  static void await_stage(int wanted) {
    require(eventually([wanted] { return stage >= wanted; }), 100 + wanted);
  }

  static inline std::atomic<int> stage{0};  // changed only in children
};

TEST_F(ExitBesideThreads, DoesNotReleaseALockThatAnotherThreadHolds) {
  run_program([&] {
    static const AtExit end{[] {
      stage = 2;
      await_stage(3);
    }};
    static Lock lock{server.uri(), name, renewed_for(2s)};
    std::thread{[&] {
      lock.lock();
      stage = 1;
      await_stage(2);
      const auto lease_end = lock.expires_at();
      require(redis.exists(key), 1);
      require(eventually([&] { return lock.expires_at() > lease_end; }), 2);  // it is renewed
      lock.unlock();
      require(!redis.exists(key), 3);
      stage = 3;
    }}.detach();
    await_stage(1);
  });
}

TEST_F(ExitBesideThreads, GivesTheHolderOfAStaticLockTimeToUnlock) {
  run_program([&] {
    static std::optional<Stopwatch> exiting;
    static const AtExit end{[] { require(exiting->elapsed() >= 80ms, 1); }};
    static Lock lock{server.uri(), name};
    std::thread{[] {
      lock.lock();
      stage = 1;
      sleep_for_ever();
    }}.detach();
    await_stage(1);
    exiting.emplace();
  });
}

/// The destructor of a static lock waits 80 ms for a thread that holds or acquires the lock. If
/// that thread stalls for longer, the lock stays held, as documented. So an exit may leave the key
/// only after that wait, and the test continues until it has seen ten exits that took less time.
TEST_F(ExitBesideThreads, FreesAStaticLockThatAThreadLocksAgainAndAgain) {
  const Shared<std::atomic<bool>> was_prompt;
  int prompt_exits = 0;
  const Stopwatch watch;
  for (int round = 0; prompt_exits < 10 && !HasFailure(); ++round) {
    ASSERT_LT(watch.elapsed(), 3 * patience) << "the destructor always waits until its timeout";
    const auto lock_name = std::to_string(round);
    run_program([&] {
      static std::optional<Stopwatch> exiting;
      static const AtExit end{[&] { *was_prompt = exiting->elapsed() < 80ms; }};
      static const Client client{server.uri()};
      static Lock lock{client, lock_name, renewed_for(60s)};
      std::thread{[] {
        while (true) {
          const std::lock_guard guard{lock};
          stage = 1;
        }
      }}.detach();
      await_stage(1);
      exiting.emplace();
    });
    if (!*was_prompt) continue;
    ++prompt_exits;
    EXPECT_FALSE(redis.exists("lock:" + lock_name)) << round;
  }
}

TEST_F(ExitBesideThreads, LetsNoThreadThroughAStaticLockThatIsDestroyed) {
  run_program([&] {
    static const AtExit end{[] {
      stage = 1;
      await_stage(2);
      await_sleep();
    }};
    static Lock lock{server.uri(), name};
    std::thread{[] {
      await_stage(1);
      stage = 2;
      lock.lock();
      ::_exit(1);  // lock() must not return
    }}.detach();
  });
}

TEST_F(ExitBesideThreads, DoesNotReleaseTheMainThreadsLockIfAWorkerExits) {
  run_program([&] {
    const auto use_another_lock = [this] { require(Lock{server.uri(), "other"}.try_lock(), 1); };
    use_another_lock();
    static Lock lock{server.uri(), name};  // younger than the library's exit handler
    lock.lock();
    std::thread{[&] {
      use_another_lock();
      std::exit(0);
    }}.join();
  });
  EXPECT_TRUE(redis.exists(key));
}

TEST_F(ExitBesideThreads, DoesNotWaitForEachOfManyHeldLocks) {
  std::vector<std::string> names{name};
  while (names.size() < 150) names.push_back(std::to_string(names.size()));
  const Shared<std::atomic<bool>> was_prompt;
  run_program([&] {
    static std::optional<Stopwatch> exiting;
    static const AtExit end{[&] { *was_prompt = exiting->elapsed() < 8s; }};  // 150 waits take 12 s
    static redis_lock::MultiLock locks{server.uri(), names};
    std::thread{[] {
      locks.lock();
      stage = 1;
      std::this_thread::sleep_for(1h);
    }}.detach();
    await_stage(1);
    exiting.emplace();
  });
  EXPECT_TRUE(*was_prompt);
  EXPECT_TRUE(redis.exists(key));
}

TEST_F(ExitBesideThreads, ReleasesTheLocksOfAThreadThatHasEnded) {
  run_program([&] {
    static Lock lock{server.uri(), name};
    static SharedLock shared{server.uri(), name};
    std::thread{[] {
      lock.lock();
      shared.lock_shared();
    }}.join();
  });
  EXPECT_FALSE(redis.exists(key));
  EXPECT_FALSE(redis.exists(SharedKeys{name}.readers));
}

TEST_F(ExitBesideThreads, KeepsTheStateOfLocksAndClients) {
  run_program([&] {
    static std::weak_ptr<int> credentials;  // expires with the state of the Client
    static const AtExit end{[] {
      require(!credentials.expired(), 1);
      stage = 1;
      await_stage(2);
    }};
    const auto make_endpoint = [&] {
      const auto owned = std::make_shared<int>();
      credentials = owned;
      auto endpoint = server.endpoint();
      endpoint.credentials = [owned] { return redis_lock::Credentials{}; };
      return endpoint;
    };
    static const Client client{make_endpoint()};
    static Lock lock{server.uri(), name};
    std::thread{[&] {
      await_stage(1);
      require(!lock.try_lock_for(1ms), 2);
      require(!Lock(client, name).locked(), 3);
      stage = 2;
    }}.detach();
  });
}

TEST_F(ExitBesideThreads, LetsDestructorsTakeReadLocks) {
  run_program([&] {
    const auto read = [this] {
      SharedLock lock{server.uri(), name};
      lock.lock_shared();
      // Another thread may release the read lock only of a thread that has ended.
      std::error_code error;
      std::thread{[&] { lock.unlock_shared(error); }}.join();
      require(error == errc::not_owned && lock.owns_lock_shared(), 1);
    };
    static const AtExit end{read};
    std::thread{[&] {
      thread_local const AtExit end_of_thread{read};
      read();
    }}.join();
    read();
  });
  EXPECT_FALSE(redis.exists(SharedKeys{name}.readers));
}

TEST_F(ExitBesideThreads, SendsReleasesOverANewConnection) {
  Proxy distant{server.endpoint()};
  distant.delay_requests("EVALSHA", 100ms);
  enum class End { holds, has_unlocked, has_destroyed };
  for (const auto end : {End::holds, End::has_unlocked, End::has_destroyed}) {
    redis.command("SCRIPT", "FLUSH");  // so the release takes a second round trip
    run_program([&] {
      static const Client client{distant.uri()};
      static std::optional<Lock> lock{std::in_place, client, name};
      static const auto* const copy = new Client{client};  // no destructor ends the Client
      require(copy != nullptr && acquired(*lock).guard.release() != nullptr, 1);
      redis.command("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes");
      if (end != End::holds) lock->unlock();
      if (end == End::has_destroyed) lock.reset();
    });
    EXPECT_EQ(redis.integer("DEL", key), 0) << static_cast<int>(end);
  }
}

TEST_F(ExitBesideThreads, DoesNotDeferTheUnlockOfAHolderAfterTheDestructor) {
  Proxy distant{server.endpoint()};
  distant.delay_requests("EVAL", 100ms);
  run_program([&] {
    static const AtExit end{[] {
      stage = 2;
      await_stage(3);
    }};
    auto options = leased_for(60s);
    options.deferred_unlock = true;
    static Lock lock{distant.uri(), name, options};
    std::thread{[&] {
      lock.lock();
      stage = 1;
      await_stage(2);
      lock.unlock();
      require(!redis.exists(key), 1);  // no destructor is left to send the release
      stage = 3;
    }}.detach();
    await_stage(1);
  });
}

TEST_F(ExitBesideThreads, DoesNotDeferAnUnlockOfTheExitingThread) {
  Proxy distant{server.endpoint()};
  distant.delay_requests("EVAL", 100ms);
  run_program([&] {
    // No destructor sends the release of this lock, as with a Leader that is a local variable.
    static auto* const lock = new Lock{distant.uri(), name, deferred(leased_for(60s))};
    static const AtExit end{[] { lock->unlock(); }};
    lock->lock();
    lock->unlock();
    lock->lock();  // begins with a BLPOP, so exit() shuts the connection down
  });
  EXPECT_FALSE(redis.exists(key));
}

TEST_F(ExitBesideThreads, BeginsNoJobOfACacheOrOfCallOnce) {
  run_program([&] {
    // On a busy machine, exit() can take longer than the pause.
    static const Stopwatch watch;
    static const auto is_pause_over = [] { return watch.elapsed() >= pause_at_exit; };
    static const AtExit end{[this] {
      stage = 1;
      std::this_thread::sleep_for(150ms);
      require(redis.integer("DBSIZE") == 0 || is_pause_over(), 2);
    }};
    static const Client client{server.uri()};
    const auto job = []() -> std::string {
      require(is_pause_over(), 1);
      sleep_for_ever();
    };
    const std::function<void()> calls[] = {
        [=, this] { redis_lock::call_once(client, name, 1h, [=] { job(); }); },
        [=, this] { (void)redis_lock::Cache{client}.get_or_create(name, 1h, job); },
        [=] { redis_lock::Cache{client}.invalidate("other", job); }};
    for (const auto& call : calls) std::thread{[call] { await_stage(1), call(); }}.detach();
  });
}

/// A process that forks while other threads of it are inside the library.
using ForkAmongThreads = OnOwnServer;

TEST_F(ForkAmongThreads, GivesAChildThatLocksAndHarmsNothing) {
  const Client client{server.uri()};
  Lock held{client, name, renewed_for(2s)};
  held.lock();
  const auto id = held.id();
  {
    BusyThreads threads{client, name};
    for (int i = 0; i < 20; ++i) {
      Child child{[&]() -> int {
        Lock own{Client{server.uri()}, name + "-child", renewed_for(60s)};
        own.lock();
        Lock inherited{client, name + "-child-2", renewed_for(60s)};
        inherited.lock();
        if (!own.owns_lock() || !inherited.owns_lock() || held.owns_lock()) return 1;
        if (!threads.shared().try_lock_for(patience)) return 2;
        threads.shared().unlock();
        held.unlock();  // which it does not hold
        inherited.unlock();
        own.unlock();
#ifdef REDIS_LOCK_TEST_WITH_ASAN
        is_forked = true;
#endif
        if (i % 2 == 0) std::exit(held.try_lock() ? 3 : 0);
        return held.try_lock() ? 3 : 0;
      }};
      ASSERT_EQ(end_of(child), exit_with(0)) << i;
      ASSERT_EQ(redis.string("GET", key), id);
    }
  }
  EXPECT_TRUE(held.owns_lock());
  release(held);
}

}  // namespace
}  // namespace redis_lock_test
