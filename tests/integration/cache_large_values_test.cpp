// A Cache recognizes a large value in Redis without uploading that value.

#include <cstddef>
#include <optional>
#include <string>

#include <redis_lock/detail/base/sha1.hpp>

#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

class CacheLargeValue : public ::testing::Test {
 protected:
  static constexpr std::size_t size = 100'000;

  /// Returns how many large values the cache has sent.
  [[nodiscard]] int uploads() const {
    int count = 0;
    for (const auto& command : proxy.commands()) {
      for (const auto& word : command) count += word.size() >= size ? 1 : 0;
    }
    return count;
  }
  /// Stores `old_value`, and refreshes it with `create`.
  template <class Create>
  void refresh(const Create& create) {
    other.set("key", old_value, 5min);
    redis_lock::CacheTerms terms;
    terms.refresh_before = 10min;
    (void)cache.get_or_create("key", 1h, create, {}, terms);
  }

  const std::string old_value = std::string(size, 'a');
  const std::string new_value = std::string(size, 'b');
  RedisServer server;
  Proxy proxy{server.endpoint()};
  redis_lock::Cache cache{Client{proxy.uri("command_timeout=1m")}};
  redis_lock::Cache other{Client{server.uri("command_timeout=1m")}};
};

TEST_F(CacheLargeValue, HasTheDigestThatRedisComputes) {
  Redis redis{server.endpoint()};
  std::string bytes;
  for (int i = 0; i < 260; ++i) {  // each size of the last block, and each value of a byte
    EXPECT_EQ(redis_lock::detail::sha1_hex(bytes),
              redis.string("EVAL", "return redis.sha1hex(ARGV[1])", 0, bytes));
    bytes += static_cast<char>(i);
  }
}

TEST_F(CacheLargeValue, IsNotUploadedByItsRefresh) {
  refresh([&] { return new_value; });
  EXPECT_TRUE(other.get("key") == new_value);
  EXPECT_EQ(uploads(), 1);
}

TEST_F(CacheLargeValue, ThatAnotherCallerHasSetDuringARefreshStays) {
  const auto last_byte_changed = old_value.substr(1) + 'c';
  for (const auto& value : {last_byte_changed, redis_lock::detail::sha1_hex(old_value)}) {
    refresh([&] {
      in_background([&] { other.set("key", value, 1min); }).get();
      return new_value;
    });
    EXPECT_TRUE(other.get("key") == value);
  }
}

TEST_F(CacheLargeValue, ThatIsProvisionalIsReplacedWithoutAFurtherUpload) {
  (void)cache.get_or_create("key", 1h, [&] {
    cache.set("key", old_value, 1h);
    return new_value;
  });
  EXPECT_TRUE(other.get("key") == new_value);
  EXPECT_EQ(uploads(), 2);
}

TEST_F(CacheLargeValue, ThatIsProvisionalIsRemovedWithoutAFurtherUpload) {
  Lock holder = other.lock("key");
  const std::lock_guard guard{holder};
  redis_lock::CacheTerms terms;
  terms.max_wait = 1ms;
  const auto create = [&] {
    cache.set("key", old_value, 1h);
    return new_value;
  };
  (void)cache.get_or_create("key", 1h, create, {}, terms);
  EXPECT_FALSE(other.get("key").has_value());
  EXPECT_EQ(uploads(), 1);
}

}  // namespace
}  // namespace redis_lock_test
