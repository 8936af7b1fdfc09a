// The result of create() replaces what create() itself has written under its key.

#include <stdexcept>
#include <string>
#include <system_error>
#include <vector>

#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

class CacheOwnWrite : public OnRedis {
 protected:
  /// Computes the value while another caller holds its lock. create() sets a provisional value,
  /// and then calls `then`.
  template <class Then>
  void compute_without_lock(const Then& then) {
    auto other = cache.lock(name);
    other.lock();
    redis_lock::CacheTerms terms;
    terms.max_wait = 1ms;
    const auto create = [&] {
      cache.set(name, "provisional", 1h);
      then(other);
      return std::string{"final"};
    };
    EXPECT_EQ(cache.get_or_create(name, 1h, create, {}, terms), "final");
  }

  redis_lock::Cache cache{client};
};

TEST_F(CacheOwnWrite, ThroughAGuardedWriteIsReplaced) {
  (void)cache.get_or_create(name, 1h, [&](Lock& lock) {
    lock.guarded_set("cache:" + name, "provisional");
    return std::string{"final"};
  });
  EXPECT_EQ(cache.get(name), "final");
}

TEST_F(CacheOwnWrite, ToAnotherKeyDoesNotUndoTheValueOfAnotherCaller) {
  (void)cache.get_or_create(name, 1h, [&](Lock& lock) {
    lock.guarded_set("data:" + name, "other");
    redis.command("SET", "cache:" + name, "newer");
    return std::string{"final"};
  });
  EXPECT_EQ(cache.get(name), "newer");
}

TEST_F(CacheOwnWrite, WithoutTheLockIsRemoved) {
  compute_without_lock([](Lock&) {});
  EXPECT_EQ(cache.get(name), std::nullopt);
}

TEST_F(CacheOwnWrite, WithoutTheLockIsRemovedAfterAnException) {
  EXPECT_THROW(compute_without_lock([](Lock&) { throw std::out_of_range{"no such row"}; }),
               std::out_of_range);
  EXPECT_EQ(cache.get(name), std::nullopt);
}

TEST_F(CacheOwnWrite, AfterALossIsRemoved) {
  auto options = redis_lock::Options::without_renewal();
  options.expire = 50ms;
  const auto create = [&](Lock& lock) {
    EXPECT_TRUE(eventually([&] { return !lock.owns_lock(); }));
    cache.set(name, "provisional", 1h);
    return std::string{"final"};
  };
  EXPECT_EQ(cache.get_or_create(name, 1h, create, options), "final");
  EXPECT_EQ(cache.get(name), std::nullopt);
}

TEST_F(CacheOwnWrite, AfterAnUnnoticedLossIsRemoved) {
  for (const bool throws : {false, true}) {
    std::vector<std::error_code> reported;
    auto options = leased_for(60s);
    options.on_error = [&](const Error& error) { reported.push_back(error.code()); };
    const auto create = [&](Lock& lock) {
      cache.set(lock, "provisional", 1h);
      redis.command("DEL", "lock:cache:" + name);
      if (throws) throw std::out_of_range{"no such row"};
      return std::string{"final"};
    };
    const auto get = [&] { return cache.get_or_create(name, 1h, create, options); };
    EXPECT_EQ(message_of<std::out_of_range>(get), throws ? "no such row" : "");
    EXPECT_EQ(cache.get(name), std::nullopt) << "throws: " << throws;
    EXPECT_EQ(reported, std::vector<std::error_code>{errc::lease_lost});
  }
}

TEST_F(CacheOwnWrite, ByInvalidateIsRefusedAndRemovesNothing) {
  const auto create = [&]() -> std::string {
    cache.set(name, "provisional", 1h);
    cache.invalidate(name);
    return "final";
  };
  EXPECT_THROW((void)cache.get_or_create(name, 1h, create), std::system_error);
  EXPECT_EQ(cache.get(name), "provisional");
}

TEST_F(CacheOwnWrite, OfTheHolderStaysAfterAnException) {
  const auto create = [&]() -> std::string {
    cache.set(name, "unavailable", 1h);
    throw std::out_of_range{"no such row"};
  };
  EXPECT_THROW((void)cache.get_or_create(name, 1h, create), std::out_of_range);
  EXPECT_EQ(cache.get(name), "unavailable");
}

TEST_F(CacheOwnWrite, WithoutTheLockSparesTheValueOfTheHolder) {
  compute_without_lock([&](Lock& other) { cache.set(other, "newer", 1h); });
  EXPECT_EQ(cache.get(name), "newer");
}

}  // namespace
}  // namespace redis_lock_test
