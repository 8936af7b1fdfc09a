// Unlocking and destroying a lock leave errno unchanged, as with std::mutex.

#include <cerrno>

#include "support/integration.hpp"
#include "support/quorum.hpp"

namespace redis_lock_test {
namespace {

class ErrnoOfTheCaller : public OnRedis {
 protected:
  /// Returns the errno after `call`, before which it was ENOENT.
  template <class Call>
  [[nodiscard]] static int errno_after(const Call& call) {
    errno = ENOENT;
    call();
    return errno;
  }

  /// Checks both forms of unlock(), and the destruction of the held `lock`.
  template <class Lockable>
  static void expect_unchanged_by(std::unique_ptr<Lockable> lock) {
    lock->lock();
    EXPECT_EQ(errno_after([&] { lock->unlock(); }), ENOENT);
    if constexpr (!std::is_same_v<Lockable, redis_lock::MultiLock>) {
      std::error_code error;
      lock->lock();
      EXPECT_EQ(errno_after([&] { lock->unlock(error); }), ENOENT);
      EXPECT_FALSE(error);
    }
    lock->lock();
    EXPECT_EQ(errno_after([&] { lock.reset(); }), ENOENT);
  }
};

TEST_F(ErrnoOfTheCaller, SurvivesEachLockClass) {
  expect_unchanged_by(std::make_unique<Lock>(client, name));
  expect_unchanged_by(std::make_unique<SharedLock>(client, name));
  expect_unchanged_by(std::make_unique<redis_lock::ReadLock>(client, name));
  expect_unchanged_by(std::make_unique<Semaphore>(client, name, std::size_t{1}));
  expect_unchanged_by(
      std::make_unique<redis_lock::MultiLock>(client, std::vector{name, name + "-2"}));
  const QuorumServers nodes{3};
  expect_unchanged_by(std::make_unique<QuorumLock>(nodes.clients("retry_for=20s"), name));
}

TEST_F(ErrnoOfTheCaller, SurvivesTheEndOfAReadLock) {
  auto lock = std::make_unique<SharedLock>(client, name);
  std::error_code error;
  lock->lock_shared();
  EXPECT_EQ(errno_after([&] { lock->unlock_shared(); }), ENOENT);
  lock->lock_shared();
  EXPECT_EQ(errno_after([&] { lock->unlock_shared(error); }), ENOENT);
  lock->lock_shared();
  EXPECT_EQ(errno_after([&] { lock.reset(); }), ENOENT);
}

TEST_F(ErrnoOfTheCaller, SurvivesALockWithItsOwnClient) {
  expect_unchanged_by(std::make_unique<Lock>(test_uri(), name));
}

}  // namespace
}  // namespace redis_lock_test
