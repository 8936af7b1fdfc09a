// What [thread.sharedtimedmutex.requirements] and [thread.lock.shared] ask of a shared mutex, asked of
// std::shared_timed_mutex, which shows that the case is right, and of redis_lock::SharedLock.

#include "fixtures.hpp"

namespace redis_lock_test {
namespace {

#define ON_EACH_READ_MUTEX(name) \
  TEMPLATE_TEST_CASE(name, "[conformance]", StdSharedMutex, SharedLockOfAll, SharedLockOfEachThread)

/// Returns whether another thread can read; leaves the mutex as it was.
template <class Fixture>
bool may_be_read(Fixture& fixture) {
  return elsewhere([&] {
    const bool taken = fixture.get().try_lock_shared();
    if (taken) fixture.get().unlock_shared();
    return taken;
  });
}

ON_EACH_READ_MUTEX("readers share, and writers keep all out") {
  TestType fixture;
  fixture.get().lock_shared();
  CHECK(may_be_read(fixture));
  CHECK_FALSE(is_free(fixture));
  fixture.get().unlock_shared();
  fixture.get().lock();
  CHECK_FALSE(may_be_read(fixture));
  CHECK_FALSE(is_free(fixture));
  fixture.get().unlock();
  CHECK(may_be_read(fixture));
}

ON_EACH_READ_MUTEX("a timed reader is never early") {
  TestType fixture;
  fixture.get().lock();
  elsewhere([&] {
    check_never_early([&](auto limit) { return fixture.get().try_lock_shared_for(limit); },
                      [&](auto deadline) { return fixture.get().try_lock_shared_until(deadline); });
  });
  fixture.get().unlock();
}

ON_EACH_READ_MUTEX("std::shared_lock reads for its scope") {
  TestType fixture;
  auto& mutex = fixture.get();
  const auto reads = [&](auto&& guard) {
    CHECK_FALSE(is_free(fixture));
    return guard.owns_lock();
  };
  CHECK(reads(std::shared_lock{mutex}));
  CHECK(reads(std::shared_lock{mutex, std::try_to_lock}));
  CHECK(reads(std::shared_lock{mutex, patience}));
  CHECK(reads(std::shared_lock{mutex, -1s}));
  CHECK(reads(std::shared_lock{mutex, system_clock::now() - 1s}));
  CHECK(reads(std::shared_lock{mutex, steady_clock::now() + patience}));
  CHECK(is_free(fixture));
}

ON_EACH_READ_MUTEX("a writer excludes readers and other writers") {
  TestType fixture;
  std::atomic<int> reading{0}, writing{0}, overlaps{0};
  in_threads(5, [&](int i) {
    for (int round = 0; round < 15; ++round) {
      if ((i + round) % 3 == 0) {
        const std::unique_lock guard{fixture.get()};
        if (++writing != 1 || reading != 0) ++overlaps;
        stay_inside();
        --writing;
      } else {
        const std::shared_lock guard{fixture.get()};
        ++reading;
        if (writing != 0) ++overlaps;
        stay_inside();
        --reading;
      }
    }
  });
  CHECK(overlaps == 0);
}

}  // namespace
}  // namespace redis_lock_test
