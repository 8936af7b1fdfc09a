// Behaviour of a Semaphore with several permits, some of which also applies to the readers of a
// SharedLock. holder_test.cpp has the behaviour that all holders share.

#include "shared_types.hpp"
#include "support/role.hpp"

namespace redis_lock_test {
namespace {

using ::testing::Ge;

/// Three objects of one name with two permits, as three processes have them.
class SemaphorePermits : public OnSharedTypes {
 protected:
  [[nodiscard]] long long taken() { return redis.integer("ZCARD", permits.set); }

  Semaphore first{client, name, 2}, second{client, name, 2}, third{client, name, 2};
};

TEST_F(SemaphorePermits, ResetFreesAllAndWakesAll) {
  EXPECT_FALSE(first.reset()) << "none is taken";
  first.acquire();
  second.acquire();
  Semaphore fourth{client, name, 2};
  auto one = in_background([&] { third.acquire(); });
  auto two = in_background([&] { fourth.acquire(); });
  ASSERT_TRUE(are_waiting(2));
  EXPECT_FALSE(first.reset("nobody"));
  EXPECT_TRUE(first.reset());
  EXPECT_TRUE(all_are_woken());
  one.get();
  two.get();
  EXPECT_EQ(taken(), 2);
}

// Order.

using SemaphoreOrder = SemaphorePermits;

TEST_F(SemaphoreOrder, NoMorePermitsAreSignalledThanFree) {
  for (int i = 0; i < 10; ++i) {
    first.acquire();
    second.acquire();
    EXPECT_EQ(redis.integer("LLEN", permits.signal), 0);
    second.release();
    first.release();
    EXPECT_EQ(redis.integer("LLEN", permits.signal), 2);
    first.acquire();
    EXPECT_EQ(redis.integer("LLEN", permits.signal), 1);
    second.acquire();
    EXPECT_TRUE(first.reset());
    EXPECT_EQ(redis.integer("LLEN", permits.signal), 2);
    first.release();
    second.release();
  }
  EXPECT_THAT(redis.integer("PTTL", permits.signal), AllOf(Gt(0), Le(1000)));
}

TEST_F(SemaphoreOrder, AvailableCountsNoExpiredLease) {
  add_dead_holder(redis, permits.set, 1h);
  redis.command("ZADD", permits.set, server_time(redis) - 1, "over");
  EXPECT_EQ(first.available(), 1U);
  EXPECT_EQ(taken(), 2) << "to look changes nothing";
}

TEST_F(SemaphoreOrder, HoldersApplyTheirOwnNumbers) {
  Semaphore small{client, name, 1}, large{client, name, 4};
  first.acquire();
  EXPECT_FALSE(small.try_acquire());
  EXPECT_TRUE(second.try_acquire());
  EXPECT_TRUE(large.try_acquire());
  EXPECT_EQ(first.available(), 0U) << "three are taken of two";
  EXPECT_EQ(large.available(), 1U);
  first.release();
  EXPECT_FALSE(third.try_acquire());
}

TEST_F(SemaphoreOrder, AnExpiredPermitIsLost) {
  second.acquire();
  for (const bool extends : {false, true}) {
    first.acquire();
    // On the server only: as for a client that was paused behind its look at the clock.
    redis.command("ZADD", permits.set, server_time(redis) - 1, first.id());
    if (extends) {
      EXPECT_EQ(error_of([&] { first.extend(); }), errc::lease_lost);
    }
    std::error_code error;
    first.release(error);
    EXPECT_EQ(error, errc::lease_lost);
    EXPECT_EQ(first.loss_reason(), redis_lock::LossReason::gone);
    EXPECT_EQ(taken(), 1);
    EXPECT_FALSE(redis.exists(permits.signal)) << "it frees nothing";
  }
}

// Holders that share a lock, each with its own lease: readers of a SharedLock, and permits of a
// Semaphore.

/// A reader, or one of two permits.
class Sharer {
 public:
  Sharer(Role role, const Client& client, const std::string& name, const Options& options)
      : reads_{role == Role::reader},
        reader_{client, name, options},
        permit_{client, name, 2, options} {}
  void acquire() { reads_ ? reader_.lock_shared() : permit_.acquire(); }
  [[nodiscard]] std::error_code release() {
    std::error_code error;
    reads_ ? reader_.unlock_shared(error) : permit_.release(error);
    return error;
  }
  [[nodiscard]] bool owns() const {
    return reads_ ? reader_.owns_lock_shared() : permit_.owns_lock();
  }

 private:
  const bool reads_;
  SharedLock reader_;
  Semaphore permit_;
};

class Sharing : public OnSharedTypes, public ::testing::WithParamInterface<Role> {
 protected:
  [[nodiscard]] Sharer sharer(const Options& options) const {
    return {GetParam(), client, name, options};
  }
  /// Takes all that is left: as the writer, or the second permit.
  [[nodiscard]] bool take_the_rest() {
    return is_reader ? writer.try_lock() : second.try_acquire();
  }
  [[nodiscard]] long long holders() { return redis.integer("ZCARD", set); }
  [[nodiscard]] milliseconds time_left() { return milliseconds{redis.integer("PTTL", set)}; }

  const bool is_reader = GetParam() == Role::reader;
  const std::string set = is_reader ? shared.readers : permits.set;
  SharedLock writer{client, name};
  Semaphore second{client, name, 2};
};
INSTANTIATE_TEST_SUITE_P(, Sharing, ::testing::Values(Role::reader, Role::permit),
                         [](const auto& test) { return name_of(test.param); });

TEST_P(Sharing, ACrashedHolderIsNotKeptByLiveOnes) {
  const auto end = add_dead_holder(redis, set, 700ms);
  auto live = sharer(renewed_for(renewable_lease));
  live.acquire();
  ASSERT_TRUE(eventually([&] {
    const auto dead = end_of_lease(redis, set, "dead");
    EXPECT_EQ(dead.value_or(end), end) << "it is renewed";
    return !dead;
  }));
  EXPECT_TRUE(live.owns());
  EXPECT_EQ(holders(), 1);
  EXPECT_GE(server_time(redis), end);
}

TEST_P(Sharing, AShortLeaseDoesNotShortenThatOfAnotherHolder) {
  auto patient = sharer(leased_for(10min)), hasty = sharer(leased_for(expiring_lease));
  patient.acquire();
  hasty.acquire();
  EXPECT_GT(time_left(), 9min);
  ASSERT_TRUE(eventually([&] { return !hasty.owns(); }));
  std::this_thread::sleep_for(50ms);  // past its lease on the server
  EXPECT_EQ(hasty.release(), errc::lease_lost);
  // If the machine stalls, the renewed lease expires, and its permit is rightly free. Such a round
  // is repeated, until one holder has kept its lease through a renewal and all the checks.
  ASSERT_TRUE(eventually([&] {
    auto renewed = sharer(renewed_for(renewable_lease));
    const auto renewals = client.stats().renewed;
    renewed.acquire();
    EXPECT_TRUE(eventually([&] { return client.stats().renewed > renewals || !renewed.owns(); }));
    EXPECT_GT(time_left(), 9min) << "not by a release or a renewal either";
    const bool took_the_rest = take_the_rest();
    const bool kept_its_lease = renewed.owns();
    if (is_reader || kept_its_lease) {
      EXPECT_FALSE(took_the_rest);
    } else if (took_the_rest) {
      second.release();
    }
    return kept_its_lease;
  }));
  EXPECT_FALSE(patient.release());
}

TEST_P(Sharing, AReleaseWithinMinHoldDoesNotShortenTheLeaseOfAnotherHolder) {
  auto patient = sharer(leased_for(1h));
  auto hasty = sharer(with(&Options::min_hold, 5min, leased_for(10min)));
  patient.acquire();
  hasty.acquire();
  EXPECT_FALSE(hasty.release());
  EXPECT_EQ(holders(), 2) << "the patient holder, and the placeholder of the hasty one";
  EXPECT_GT(time_left(), 50min);
}

TEST_P(Sharing, LeasesEndByTheServersClock) {
  Proxy proxy{redis_lock::Endpoint::parse(test_uri())};
  const Client seen{proxy.uri()};
  const auto before = server_time(redis);
  {
    Sharer renewed{GetParam(), seen, name, renewed_for(3s)};
    renewed.acquire();
    const auto score = end_of_lease(redis, set, ids_in(redis, set).at(0));
    ASSERT_TRUE(score);
    EXPECT_THAT(*score, AllOf(Ge(before + 3'000), Le(server_time(redis) + 3'000)));
    EXPECT_TRUE(eventually([&] { return seen.stats().renewed > 0; }));
  }
  const auto now = server_time(redis);
  EXPECT_GE(proxy.commands().size(), 3U);
  for (const auto& command : proxy.commands()) {
    for (const auto& word : command) EXPECT_FALSE(looks_like_time(word, now)) << word;
  }
}

}  // namespace
}  // namespace redis_lock_test
