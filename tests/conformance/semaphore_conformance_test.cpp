// What [thread.sema.cnt] asks of a semaphore, asked of std::counting_semaphore, which shows that the case is right, and
// of redis_lock::Semaphore.

#include <deque>
#include <semaphore>

#include "fixtures.hpp"

namespace redis_lock_test {
namespace {

constexpr int permits = 3;

/// One counter, of which each user takes one at a time.
struct StdSemaphore {
  std::counting_semaphore<permits> semaphore{permits};
  auto& user(std::size_t) { return semaphore; }
};

/// One name, for which each user has an object of its own.
struct SemaphoreOfEachUser {
  redis_lock::Client client{test_uri()};
  const std::string name = unique_name("conformance");
  std::mutex mutex;  // guards `users`
  std::deque<redis_lock::Semaphore> users;

  redis_lock::Semaphore& user(std::size_t number) {
    const std::lock_guard guard{mutex};
    while (users.size() <= number) users.emplace_back(client, name, std::size_t{permits});
    return users[number];
  }
};

#define ON_EACH_SEMAPHORE(name) \
  TEMPLATE_TEST_CASE(name, "[conformance]", StdSemaphore, SemaphoreOfEachUser)

template <class Fixture>
void take_all(Fixture& fixture) {
  for (std::size_t i = 0; i < permits; ++i) fixture.user(i).acquire();
}
template <class Fixture>
void return_all(Fixture& fixture) {
  for (std::size_t i = 0; i < permits; ++i) fixture.user(i).release();
}

ON_EACH_SEMAPHORE("a semaphore has as many permits as it says") {
  TestType fixture;
  for (int round = 0; round < 2; ++round) {
    for (std::size_t i = 0; i < permits; ++i) CHECK(fixture.user(i).try_acquire());
    CHECK_FALSE(fixture.user(permits).try_acquire());
    fixture.user(1).release();
    CHECK(fixture.user(permits).try_acquire());
    CHECK_FALSE(fixture.user(1).try_acquire());
    fixture.user(permits).release();
    fixture.user(0).release();
    fixture.user(2).release();
  }
}

ON_EACH_SEMAPHORE("each release admits one waiter") {
  TestType fixture;
  take_all(fixture);
  std::atomic<int> inside{0};
  std::vector<std::thread> waiters;
  for (std::size_t i = 0; i < permits; ++i) {
    waiters.emplace_back([&, i] {
      fixture.user(permits + i).acquire();
      ++inside;
    });
  }
  for (int i = 0; i < permits; ++i) {
    CHECK(inside == i);
    fixture.user(static_cast<std::size_t>(i)).release();
    CHECK(eventually([&] { return inside == i + 1; }));
  }
  for (auto& waiter : waiters) waiter.join();
  CHECK_FALSE(fixture.user(0).try_acquire());
}

ON_EACH_SEMAPHORE("a timed acquire is never early") {
  TestType fixture;
  take_all(fixture);
  auto& user = fixture.user(permits);
  check_never_early([&](auto limit) { return user.try_acquire_for(limit); },
                    [&](auto deadline) { return user.try_acquire_until(deadline); });
  return_all(fixture);
}

ON_EACH_SEMAPHORE("any thread may release") {
  TestType fixture;
  take_all(fixture);
  elsewhere([&] {
    fixture.user(0).release();
    return true;
  });
  CHECK(fixture.user(permits).try_acquire());
}

ON_EACH_SEMAPHORE("holders never outnumber the permits") {
  TestType fixture;
  Inside inside{permits};
  in_threads(6, [&](int i) {
    auto& user = fixture.user(static_cast<std::size_t>(i));
    for (int round = 0; round < 15; ++round) {
      if (round % 2 == 0) {
        user.acquire();
      } else {
        repeat_until_acquired([&] { return user.try_acquire_for(100ms); });
      }
      inside.enter_and_leave();
      user.release();
    }
  });
  CHECK(inside.entered() == 90);
}

}  // namespace
}  // namespace redis_lock_test
