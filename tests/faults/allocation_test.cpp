// The library when memory runs out. These tests are a program of their own, because they replace
// operator new with one that fails on demand. Most let the n-th allocation of a thread fail, for n
// = 1, 2, …, until the operation completes without a failure.

#include <cstdint>
#include <cstdlib>
#include <new>
#include <stop_token>
#include <type_traits>

#include <malloc.h>

#include <redis_lock/detail/client/renewer.hpp>

#include "role_fault.hpp"
#include "support/immediate_renewals.hpp"

namespace {

/// Which allocations of a thread fail.
struct Plan {
  long good = -1;           // how many succeed before the first failure; -1 means all
  bool fails_once = false;  // whether the allocations after the failure succeed again
  bool has_failed = false;
};
thread_local Plan plan;
thread_local bool is_spared = false;
// Whether allocations fail on all threads but the spared ones.
std::atomic<bool> others_fail{false};

[[nodiscard]] bool fails() {
  if (others_fail.load(std::memory_order_relaxed) && !is_spared) return true;
  if (plan.good < 0 || plan.good-- > 0) return false;
  plan.has_failed = true;
  plan.good = plan.fails_once ? -1 : 0;
  return true;
}

std::atomic<long long> bytes_in_use{0};
thread_local long allocations = 0;

[[nodiscard]] void* allocate(std::size_t size) noexcept {
  ++allocations;
  void* const memory = fails() ? nullptr : std::malloc(size == 0 ? 1 : size);
  bytes_in_use += static_cast<long long>(::malloc_usable_size(memory));
  return memory;
}

void deallocate(void* memory) noexcept {
  bytes_in_use -= static_cast<long long>(::malloc_usable_size(memory));
  std::free(memory);
}

[[nodiscard]] void* allocate_or_throw(std::size_t size) {
  void* const memory = allocate(size);
  if (memory == nullptr) throw std::bad_alloc{};
  return memory;
}

}  // namespace

void* operator new(std::size_t size) { return allocate_or_throw(size); }
void* operator new[](std::size_t size) { return allocate_or_throw(size); }
void* operator new(std::size_t size, const std::nothrow_t&) noexcept { return allocate(size); }
void* operator new[](std::size_t size, const std::nothrow_t&) noexcept { return allocate(size); }
void operator delete(void* memory) noexcept { deallocate(memory); }
void operator delete[](void* memory) noexcept { deallocate(memory); }
void operator delete(void* memory, std::size_t) noexcept { deallocate(memory); }
void operator delete[](void* memory, std::size_t) noexcept { deallocate(memory); }
void operator delete(void* memory, const std::nothrow_t&) noexcept { deallocate(memory); }
void operator delete[](void* memory, const std::nothrow_t&) noexcept { deallocate(memory); }

namespace redis_lock_test {
namespace {

using redis_lock::Cache;

/// Whether only one allocation fails, or all from that one on.
enum class Memory { short_once, gone };

/// While this object lives, the calling thread's allocations fail after `good` have succeeded.
class Shortage : redis_lock::detail::Pinned {
 public:
  Shortage(long good, Memory memory) { plan = {good, memory == Memory::short_once, false}; }
  ~Shortage() { plan = {}; }
};

/// Replaces EXPECT_TRUE during a Shortage. Reporting a failure allocates, so this function first
/// ends the shortage.
void expect_during_shortage(bool is_good, const char* what) {
  if (is_good) return;
  plan = {};
  ADD_FAILURE() << what;
}

/// While this object lives, all allocations of other threads fail.
class ShortageElsewhere : redis_lock::detail::Pinned {
 public:
  ShortageElsewhere() {
    is_spared = true;
    others_fail = true;
  }
  ~ShortageElsewhere() { others_fail = false; }
};

/// Runs `work` repeatedly, and lets one more allocation succeed each time, until none fails. Calls
/// `prepare` before each run and `check` after it, both with enough memory.
template <class Prepare, class Work, class Check>
void at_each_allocation(const Prepare& prepare, const Work& work, const Check& check) {
  for (const auto memory : {Memory::short_once, Memory::gone}) {
    bool has_failed = true;
    for (long good = 0; has_failed && good < 5000; ++good) {
      SCOPED_TRACE((memory == Memory::gone ? "all but the first " : "the one after ") +
                   std::to_string(good));
      prepare();
      {
        const Shortage shortage{good, memory};
        try {
          work();
        } catch (const std::bad_alloc&) {
        } catch (const Error&) {
        }
        has_failed = plan.has_failed;
      }
      check();
      if (::testing::Test::HasFailure()) return;
    }
    EXPECT_FALSE(has_failed);
  }
}

inline void nothing() {}

/// One operation on a lock. `before` prepares the lock, and `use` runs while memory is short.
template <class AnyLock>
struct Uses {
  const char* name;
  std::function<void(AnyLock&)> before, use;
};

template <class AnyLock>
[[nodiscard]] std::vector<Uses<AnyLock>> uses() {
  const auto is_free = [](AnyLock&) {};
  const auto is_held = [](AnyLock& lock) { lock.lock(); };
  return {
      {"lock", is_free, [](AnyLock& lock) { lock.lock(); }},
      {"try_lock_for", is_free, [](AnyLock& lock) { (void)lock.try_lock_for(1s); }},
      {"lock(token)", is_free, [](AnyLock& lock) { (void)lock.lock(std::stop_token{}); }},
      {"lock(error)", is_free,
       [](AnyLock& lock) {
         std::error_code error;
         lock.lock(error);
         expect_during_shortage(lock.owns_lock() == !error, "it is held if there is no error");
       }},
      {"try_lock(error)", is_free,
       [](AnyLock& lock) {
         std::error_code error;
         const bool acquired = lock.try_lock(error);
         expect_during_shortage(acquired == !error, "there is an error if it is not held");
         expect_during_shortage(lock.owns_lock() == acquired, "it is held if that was returned");
       }},
      {"extend", is_held, [](AnyLock& lock) { lock.extend(); }},
      {"owner", is_held, [](AnyLock& lock) { (void)lock.owner(); }},
      {"lost_token", is_held, [](AnyLock& lock) { (void)lock.lost_token(); }},
      {"unlock", is_held, [](AnyLock& lock) { lock.unlock(); }},
      {"lock and unlock, twice", is_free,
       [](AnyLock& lock) {
         for (int i = 0; i < 2; ++i) {
           lock.lock();
           lock.unlock();
         }
       }},
  };
}

/// A Lock or a QuorumLock on servers of the test's own.
template <class AnyLock>
class WithoutMemory : public ::testing::Test {
 protected:
  static constexpr bool is_lock = std::is_same_v<AnyLock, Lock>;

  WithoutMemory() {
    options.push_back(leased_for(10s));
    options.push_back({});
    options.back().on_lost = [](std::error_code) {};
    options.back().on_event = [](const Event&) {};
    if (is_lock) {
      options.push_back(deferred(leased_for(10s)));
      options.push_back(fenced(leased_for(10s)));
      options.push_back(leased_for(10s));
      options.back().local_handoffs = 3;
    }
    for (auto& each : options) each.on_error = [](const Error&) {};
  }

  /// Returns a new lock object over `clients`.
  [[nodiscard]] AnyLock lock_with(const Options& each) const {
    if constexpr (is_lock) {
      return AnyLock{clients.front(), name, each};
    } else {
      return AnyLock{clients, name, each};
    }
  }

  /// Checks that the statistics count each acquisition exactly once as released, lost or abandoned.
  void expect_balance() {
    EXPECT_TRUE(eventually([this] {
      const auto stats = clients.front().stats();
      return stats.acquired == stats.released + stats.lost + stats.abandoned;
    }));
  }
  /// Checks that the lock can be acquired and released again. A failed operation may have left its
  /// key behind, so the key is deleted first. That is repeated, because Redis may still run an
  /// attempt that was sent on a connection which is now closed.
  void expect_works(AnyLock& lock) {
    std::error_code error;
    if (lock.owns_lock()) lock.unlock(error);
    ASSERT_TRUE(eventually([&] {
      servers.command("DEL", servers.key());
      return lock.try_lock();
    }));
    const auto id = lock.id();
    EXPECT_EQ(lock.owner(), id);
    lock.unlock(error);
    EXPECT_FALSE(error) << error.message();
    EXPECT_TRUE(eventually([&] {
      const auto ids = servers.ids();
      return std::find(ids.begin(), ids.end(), id) == ids.end();
    }));
  }

  const std::string name = "name";
  RoleServers servers{is_lock ? Role::lock : Role::quorum, name};
  std::vector<Client> clients = servers.clients();
  std::vector<Options> options;
};
using LocksWithoutMemory = ::testing::Types<Lock, QuorumLock>;
TYPED_TEST_SUITE(WithoutMemory, LocksWithoutMemory, );

TYPED_TEST(WithoutMemory, AnOperationFailsAndTheNextOneWorks) {
  for (const auto& each : this->options) {
    for (const auto& use : uses<TypeParam>()) {
      SCOPED_TRACE(use.name);
      {
        auto lock = this->lock_with(each);
        const auto prepare = [&] { use.before(lock); };
        at_each_allocation(prepare, [&] { use.use(lock); }, [&] { this->expect_works(lock); });
      }
      this->expect_balance();
      if (this->HasFailure()) return;
    }
  }
}

TYPED_TEST(WithoutMemory, ANewClientFailsAndTheNextWorks) {
  for (const auto& each : this->options) {
    at_each_allocation(
        nothing,
        [&] {
          this->clients = this->servers.clients();
          this->lock_with(each).lock();  // the temporary lock is destroyed while it is held
          this->clients.clear();
        },
        [&] {
          this->clients = this->servers.clients();
          auto another = this->lock_with(leased_for(10s));
          this->expect_works(another);
        });
  }
}

TYPED_TEST(WithoutMemory, ATimedWaitFailsOrEnds) {
  this->servers.block();
  for (const auto& each : this->options) {
    auto lock = this->lock_with(each);
    at_each_allocation(
        nothing, [&] { expect_during_shortage(!lock.try_lock_for(5ms), "another holds it"); },
        [&] { EXPECT_FALSE(lock.owns_lock()); });
  }
  this->servers.unblock();  // throws if a wait has taken the lock from the other holder
}

TYPED_TEST(WithoutMemory, AFailedExtensionAssumesTheShorterLease) {
  auto lock = this->lock_with(leased_for(60s));
  at_each_allocation(
      [&] { lock.lock(); }, [&] { lock.extend(5s); },
      [&] {
        std::vector<long long> left;
        for (std::size_t i = 0; i < this->servers.size(); ++i)
          left.push_back(this->servers.redis(i).integer("PTTL", this->servers.key()));
        std::sort(left.begin(), left.end());
        const milliseconds majority{left[left.size() / 2]};  // the lease that a majority has
        EXPECT_TRUE(lock.owns_lock());
        EXPECT_LE(lock.expires_at(), steady_clock::now() + majority + clock_error);
        this->expect_works(lock);
      });
}

TYPED_TEST(WithoutMemory, RenewalsContinueAfterwards) {
  RecordedErrors complaints;
  auto renewed = complaints.lost_from(renewed_for(3s));
  renewed.on_event = [](const Event&) {};
  auto lock = this->lock_with(renewed);
  lock.lock();
  {
    const ShortageElsewhere shortage;
    std::this_thread::sleep_until(lock.expires_at() - 1500ms);  // the first renewal is due
  }
  EXPECT_TRUE(renews(this->clients.front(), 2));
  EXPECT_TRUE(lock.owns_lock());
  EXPECT_EQ(complaints.count(), 0U);
}

using LockWithoutMemory = WithoutMemory<Lock>;

TEST_F(LockWithoutMemory, ALossIsReported) {
  RecordedErrors complaints;
  auto lock = lock_with(complaints.lost_from({}));
  at_each_allocation(
      [&] {
        lock.lock();
        (void)servers.redis().integer("DEL", servers.key());
      },
      [&] { lock.extend(); },
      [&] {
        if (!lock.owns_lock()) lock.unlock();
        expect_works(lock);
      });
  expect_balance();
}

TEST_F(LockWithoutMemory, UnlockWithoutRedisDoesNotEndTheProcess) {
  Proxy proxy{servers.server().endpoint()};
  const auto uri = proxy.uri("retry_for=0");
  for (const auto& each : options) {
    at_each_allocation(
        [&] {
          proxy.refuse_connections(false);
          servers.command("DEL", servers.key());
        },
        [&] {
          Client client{uri};
          Lock lock{client, name, each};
          lock.lock();
          proxy.refuse_connections();
          proxy.drop_connections();
          lock.unlock();
        },
        nothing);
    if (HasFailure()) return;
  }
}

TEST_F(LockWithoutMemory, ACacheReturnsWhatWasCreated) {
  Cache cache{servers.server().uri()};
  bool created = false;
  std::string value;
  const std::string expected(100, 'x');
  at_each_allocation(
      [&] {
        (void)servers.redis().integer("DEL", "cache:key", "lock:cache:key");
        created = false;
        value.clear();
      },
      [&] {
        value = cache.get_or_create("key", 1min, [&] {
          auto result = expected;
          created = true;
          return result;
        });
      },
      [&] { EXPECT_EQ(value, created ? expected : std::string{}); });
}

TEST_F(LockWithoutMemory, ALossIsReportedAfterwards) {
  RecordedErrors complaints;
  auto lock = lock_with(complaints.lost_from(renewed_for(600ms)));
  lock.lock();
  const auto token = lock.lost_token();
  {
    const ShortageElsewhere shortage;
    std::this_thread::sleep_until(lock.expires_at() + 50ms);
    EXPECT_FALSE(lock.owns_lock());
  }
  EXPECT_TRUE(eventually([&] { return complaints.count() == 1 && token.stop_requested(); }));
  lock.unlock();
  expect_works(lock);
}

TEST_F(LockWithoutMemory, ALeaderLeadsAgainAfterwards) {
  RecordedErrors complaints;
  std::atomic<int> terms{0};
  const redis_lock::Leader leader{servers.server().uri(), name,
                                  [&](std::stop_token, std::uint64_t) {
                                    ++terms;
                                    throw 42;
                                  },
                                  with(&Options::on_error, complaints.on_error())};
  ASSERT_TRUE(eventually([&] { return terms >= 2; }));
  {
    const ShortageElsewhere shortage;
    const auto begun = terms.load();
    std::this_thread::sleep_for(600ms);  // a Leader retries within 200 ms, so an attempt fails
    EXPECT_LE(terms, begun + 1);
  }
  const auto before = terms.load();
  EXPECT_TRUE(eventually([&] { return terms >= before + 2; }));
  EXPECT_GE(complaints.count(), 2U);
}

TEST(RenewalWithoutMemory, LeavesNoLeaseInFlight) {
  using redis_lock::detail::EventDispatcher;
  using redis_lock::detail::Lease;
  const ImmediateRenewals renewals{[](const redis_lock::detail::Leases&, redis_lock::detail::Time) {
    others_fail = true;  // until the lease is over
  }};
  const auto lease = std::make_shared<Lease>(3s);
  lease->dispatcher = std::make_shared<EventDispatcher>(
      std::make_shared<redis_lock::detail::Counters>(), "name", Options{});
  constexpr auto left = 1200ms;  // so the renewal is due at once
  lease->end.on_granted(redis_lock::detail::Time::clock::now() - 3s + left, 3s);
  lease->stop_renewing_at = redis_lock::detail::never;
  {
    const ShortageElsewhere shortage;
    others_fail = false;
    renewals.renewer->start();
    renewals.renewer->track_lease(lease);
    std::this_thread::sleep_for(left + 100ms);
    EXPECT_TRUE(others_fail);
  }
  EXPECT_TRUE(eventually([&] { return lease->is_lost(); }));
  EXPECT_FALSE(lease->is_renewal_in_flight) << "unlock() would wait for ever";
  EXPECT_GT(lease->dispatcher->counters().snapshot().renewals_failed, 0U);
}

TEST(QuorumWithoutMemory, OpensConnectionsAfterwards) {
  const RoleServers servers{Role::quorum};
  for (auto time = 0ms; time < 40ms; time += 10ms) {
    QuorumLock lock{servers.clients("retry_for=0"), "name", leased_for(10s)};
    std::error_code error;
    {
      const ShortageElsewhere shortage;
      EXPECT_FALSE(lock.try_lock(error));
      EXPECT_TRUE(error);
      std::this_thread::sleep_for(time);  // varies the state that the connections are in
    }
    EXPECT_TRUE(eventually([&] { return lock.try_lock(error); }));
  }
}

/// Many cycles of lock() and unlock(), on servers of the test's own.
class ManyCycles : public ::testing::TestWithParam<Role> {
 protected:
  /// Checks that neither memory nor connections grow with the number of cycles.
  void expect_no_growth(const char* name, const std::function<void()>& cycle) {
    SCOPED_TRACE(name);
    constexpr int settling = 300, cycles = 3000;
    constexpr long long slack = 16 * 1024;  // bytes, for buffers and queues
    for (int i = 0; i < settling; ++i) cycle();
    const auto before = bytes_in_use.load();
    const auto connected = servers.sum("connected_clients");
    for (int i = 0; i < cycles; ++i) cycle();
    EXPECT_TRUE(eventually([&] { return bytes_in_use <= before + slack; }))
        << bytes_in_use - before << " bytes more";
    // The I/O loop may have opened a connection of its own to each node of a QuorumLock.
    const auto of_loop = GetParam() == Role::quorum ? static_cast<long long>(servers.size()) : 0;
    EXPECT_LE(servers.sum("connected_clients"), connected + of_loop);
  }
  template <class AnyLock>
  void expect_no_growth_of(const char* title, AnyLock&& lock) {
    expect_no_growth(title, [&] {
      lock.lock();
      lock.unlock();
    });
  }

  RoleServers servers{GetParam()};
  // After a timeout, a Client may open another connection, which would count as growth. A busy
  // machine can stall for longer than the default timeouts of 1 s.
  const std::vector<Client> clients = servers.clients("command_timeout=20s&connect_timeout=20s");
  const Client& client = clients.front();
};
INSTANTIATE_TEST_SUITE_P(, ManyCycles, ::testing::Values(Role::lock), by_role);
using ManyCyclesOfAQuorumLock = ManyCycles;
INSTANTIATE_TEST_SUITE_P(, ManyCyclesOfAQuorumLock, ::testing::Values(Role::quorum), by_role);

TEST_P(ManyCycles, NeedNoMoreMemoryOrConnections) {
  expect_no_growth_of("plain", Lock{client, "name", leased_for(60s)});
  expect_no_growth_of("renewed", Lock{client, "name", {}});
  expect_no_growth_of("fenced", Lock{client, "name", fenced()});
  expect_no_growth_of("deferred", Lock{client, "name", deferred({})});
  expect_no_growth("new locks", [&] {
    Lock lock{client, "name", {}};
    lock.lock();
    (void)lock.lost_token();
  });
}

TEST_P(ManyCycles, ThatFailNeedNoMoreMemoryOrConnections) {
  servers.block();
  Lock lock{client, "name", {}};
  expect_no_growth("busy", [&] { EXPECT_FALSE(lock.try_lock()); });
  expect_no_growth("refused", [&] {
    std::error_code error;
    Lock{redis_lock::Endpoint::parse("unix:///nowhere?retry_for=0"), "name"}.lock(error);
    EXPECT_TRUE(error);
  });
}

TEST_P(ManyCyclesOfAQuorumLock, NeedNoMoreMemoryOrConnections) {
  // A node gets at most a tenth of the lease to reply, so a long lease avoids timeouts in a stall.
  QuorumLock lock{clients, "name", renewed_for(200s)};
  // A cycle waits only for a majority, so a node that gets no CPU can fall behind by hundreds of
  // requests. Pipeline::requests_ then keeps its enlarged capacity, which looks like a leak. So
  // PING every node now and then, and wait for the replies. The PINGs use the test's own
  // connections, so they do not hide replies that the lock fails to read.
  constexpr int cycles_between_pings = 5;
  int cycles = 0;
  expect_no_growth("quorum", [&] {
    lock.lock();
    lock.unlock();
    if (++cycles % cycles_between_pings == 0) servers.command("PING");
  });
}

TEST(Allocations, PerLockAndUnlockStayWithinTheirLimit) {
  const RedisServer server;
  const Client client{server.uri()};
  const std::vector<std::pair<Options, double>> most{
      {{}, 2}, {leased_for(60s), 2}, {fenced(), 2}, {deferred({}), 6}};
  for (const auto& [options, allowed] : most) {
    Lock lock{client, "a name that does not fit into a std::string itself", options};
    constexpr int count = 100;
    for (int i = 0; i < 2 * count; ++i) {
      if (i == count) allocations = 0;  // count only once the connection is open
      lock.lock();
      lock.unlock();
    }
    EXPECT_LE(static_cast<double>(allocations) / count, allowed);
  }
}

}  // namespace
}  // namespace redis_lock_test
