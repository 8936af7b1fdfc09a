// What callbacks receive while Redis is unresponsive, also if the lock, the Client or an object
// that a callback owns is destroyed meanwhile.

#include <stdexcept>

#include "integration/async.hpp"
#include "role_fault.hpp"

namespace redis_lock_test {
namespace {

/// The classes that can be acquired without a thread.
class CallbacksDuringOutage : public OnRoleServers, public ::testing::WithParamInterface<Role> {
 protected:
  CallbacksDuringOutage() : OnRoleServers(GetParam()) {}

  /// Calls `use(lock)` with an object of the class.
  template <class Use>
  void with_lock(const std::vector<Client>& clients, const Options& options, const Use& use) {
    switch (role) {
      case Role::quorum: return use(std::make_unique<QuorumLock>(clients, name, options));
      case Role::writer: return use(std::make_unique<SharedLock>(clients.at(0), name, options));
      case Role::permit: return use(std::make_unique<Semaphore>(clients.at(0), name, 1U, options));
      default: return use(std::make_unique<Lock>(clients.at(0), name, options));
    }
  }
  /// Returns options whose callbacks count their calls.
  [[nodiscard]] Options counting() {
    auto options = renewed_for(60s);
    options.on_event = [this](const Event&) { ++calls; };
    options.on_error = [this](const Error&) { ++calls; };
    options.on_lost = [this](std::error_code) { ++calls; };
    return options;
  }
  /// Acquires the lock without a thread, and unlocks it, while the servers are silent.
  template <class L>
  void unlock_in_silence(L& lock) {
    // A busy server can miss the short timeouts that some tests need for the silence.
    std::unique_lock<L> guard;
    ASSERT_TRUE(eventually([&] { return (guard = acquired(lock).guard).owns_lock(); }));
    servers.pause();
    guard.unlock();
  }

  std::atomic<int> calls{0};
};
INSTANTIATE_TEST_SUITE_P(, CallbacksDuringOutage,
                         Values(Role::lock, Role::quorum, Role::writer, Role::permit), by_role);

TEST_P(CallbacksDuringOutage, NoneRunsAfterTheLockIsDestroyed) {
  const auto clients = servers.clients();
  with_lock(clients, counting(), [&](auto lock) {
    unlock_in_silence(*lock);
    const Stopwatch watch;
    lock.reset();
    EXPECT_LT(watch.elapsed(), 900ms) << "it waits for callbacks, not for Redis";
  });
  const auto before = calls.load();
  servers.resume();
  const auto& stats = clients.front();
  EXPECT_TRUE(eventually([&] { return stats.stats().released + stats.stats().abandoned == 1; }))
      << "but it is counted";
  std::this_thread::sleep_for(50ms);
  EXPECT_EQ(calls, before);
}

TEST_P(CallbacksDuringOutage, NoneRunsAfterTheLastClientIsDestroyed) {
  auto options = counting();
  options.deferred_unlock = role != Role::quorum;  // which has none
  with_lock(servers.clients("command_timeout=200&retry_for=300"), options, [&](auto lock) {
    unlock_in_silence(*lock);
    lock.reset();
  });
  const auto before = calls.load();
  std::this_thread::sleep_for(1s);  // longer than anything of the client lasts
  servers.resume();
  std::this_thread::sleep_for(100ms);
  EXPECT_EQ(calls, before);
}

/// The only owner of a service that has a lock and the client is a callback of another lock.
TEST_P(CallbacksDuringOutage, ACallbackMayOwnAnotherLockThatIsWaiting) {
  struct Service {
    Service(std::vector<Client> its_clients, std::atomic<bool>& its_end)
        : clients(std::move(its_clients)),
          lock(clients.front(), "of the service"),
          ended(its_end) {}
    ~Service() { ended = true; }
    Service(const Service&) = delete;
    Service& operator=(const Service&) = delete;

    const std::vector<Client> clients;
    Lock lock;
    std::atomic<bool>& ended;
  };
  for (const bool is_deferred : {false, true}) {
    if (is_deferred && role == Role::quorum) continue;  // which has none
    std::atomic<bool> ended{false};
    auto service = std::make_shared<Service>(servers.clients(), ended);
    const auto clients = service->clients;
    auto options = leased_for(60s);
    options.deferred_unlock = is_deferred;
    options.on_error = [service](const Error&) {};
    servers.redis().command("SET", "lock:of the service", "another holder");
    with_lock(clients, options, [&](auto lock) {
      options = {};
      unlock_in_silence(*lock);
      lock.reset();
    });
    auto waits = begin(service->lock);
    service.reset();
    servers.resume();
    EXPECT_FALSE(waits.get().guard) << "it ended with the service";
    EXPECT_TRUE(eventually([&] { return ended.load(); }));
    Lock other{clients.front(), "other"};
    EXPECT_TRUE(acquired(other).guard) << "the loop of the client goes on";
  }
}

TEST_P(CallbacksDuringOutage, StackUnwindingCancelsAWaitWithoutAnError) {
  servers.block();
  SyncLog<redis_lock::EndedWait::Kind> ends;
  SyncLog<std::error_code> errors;
  auto options = leased_for(60s);
  options.on_wait_ended = [&](const redis_lock::EndedWait& wait) {
    ends.add(wait.kind);
    errors.add(wait.error);
  };
  const auto fail = [&] {
    with_lock(servers.clients(), options, [&](auto lock) {
      const auto waits = begin(*lock);
      EXPECT_TRUE(servers.are_waiting(1));
      throw std::runtime_error{"of the application"};
    });
    return 0;
  };
  EXPECT_EQ(message_of(fail), "of the application");
  EXPECT_THAT(ends.values(), ElementsAre(redis_lock::EndedWait::Kind::cancelled));
  EXPECT_THAT(errors.values(), ElementsAre(std::error_code{}));
}

}  // namespace
}  // namespace redis_lock_test
