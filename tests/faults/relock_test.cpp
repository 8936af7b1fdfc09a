// After a loss, the holding thread must unlock before it locks the same object again. Otherwise the
// old guard, and the old work's guarded writes, would act on the new acquisition.

#include <mutex>
#include <stop_token>
#include <system_error>
#include <thread>

#include "role_fault.hpp"

namespace redis_lock_test {
namespace {

template <class Attempt>
void expect_advice_to_unlock(const Attempt& attempt) {
  EXPECT_EQ(error_of(attempt), std::errc::resource_deadlock_would_occur);
  EXPECT_THAT(message_of(attempt), HasSubstr("call unlock()"));
}

class RoleRelock : public OnEachRole {};
INSTANTIATE_TEST_SUITE_P(, RoleRelock, ValuesIn(all_roles), by_role);

TEST_P(RoleRelock, IsRefusedAfterALossUntilUnlock) {
  LockActor user{role, servers.clients(), name, leased_for(expiring_lease)};
  user.acquire();
  ASSERT_TRUE(eventually([&] { return !user.owns(); }));
  expect_advice_to_unlock([&] { user.acquire(); });
  expect_advice_to_unlock([&] { return user.try_once(); });
  expect_advice_to_unlock([&] { return user.try_for(soon); });
  expect_advice_to_unlock([&] { return user.start_acquire(std::stop_token{}).get(); });

  EXPECT_EQ(user.release(), errc::lease_lost);
  EXPECT_TRUE(user.try_for(soon));
}

class Relock : public OnOwnServer {
 protected:
  const Client client{server.uri()};
};

TEST_F(Relock, OfALostSharedLockIsRefusedInTheOtherModeToo) {
  SharedLock lock{client, name, leased_for(expiring_lease)};
  lock.lock();
  ASSERT_TRUE(eventually([&] { return !lock.owns_lock(); }));
  expect_advice_to_unlock([&] { return lock.try_lock_shared(); });
  lock.unlock();

  lock.lock_shared();
  ASSERT_TRUE(eventually([&] { return !lock.owns_lock_shared(); }));
  expect_advice_to_unlock([&] { return lock.try_lock(); });
}

TEST_F(Relock, OfSeveralLocksIsRefusedIfOneIsLost) {
  redis_lock::MultiLock locks{client, {"a", "b"}};
  locks.lock();
  redis.say("DEL lock:b");
  ASSERT_EQ(error_of([&] { locks.at("b").extend(); }), errc::lease_lost);
  expect_advice_to_unlock([&] { locks.lock(); });
  expect_advice_to_unlock([&] { return locks.try_lock(); });
}

TEST_F(Relock, OnlyFailsToAcquireWhileAnotherThreadUnlocksAHeldLock) {
  Lock lock{client, name};
  lock.lock();
  for (int i = 0; i < 200; ++i) {
    const std::jthread worker{[&] { lock.unlock(); }};
    while (!lock.try_lock()) std::this_thread::yield();
  }
  EXPECT_TRUE(lock.owns_lock());
}

}  // namespace
}  // namespace redis_lock_test
