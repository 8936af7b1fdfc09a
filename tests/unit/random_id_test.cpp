#include <cstddef>
#include <set>
#include <string>
#include <vector>

#include <gtest/gtest.h>

#include <redis_lock/detail/base/backoff.hpp>
#include <redis_lock/detail/protocol/id.hpp>
#include <redis_lock/host_and_pid.hpp>

namespace redis_lock_test {
namespace {

using redis_lock::detail::IdSource;

TEST(RandomId, IsThirtyTwoDigitsAfterItsPrefix) {
  const std::string prefix("any\0bytes:", 10);
  const IdSource source{prefix};
  std::vector<std::set<char>> digits(32);
  for (int i = 0; i < 2000; ++i) {
    const auto id = source.next();
    ASSERT_EQ(id.size(), prefix.size() + 32);
    ASSERT_EQ(id.substr(0, prefix.size()), prefix);
    for (std::size_t index = 0; index < 32; ++index)
      digits[index].insert(id[prefix.size() + index]);
  }
  const std::string hexadecimal = "0123456789abcdef";
  for (const auto& seen : digits) EXPECT_EQ(std::string(seen.begin(), seen.end()), hexadecimal);
}

TEST(RandomId, NeverRepeatsEitherHalf) {
  std::set<std::string> halves;
  constexpr std::size_t sources = 200, of_each = 100;
  for (std::size_t i = 0; i < sources; ++i) {
    const IdSource source;
    for (std::size_t j = 0; j < of_each; ++j) {
      const auto id = source.next();
      halves.insert({id.substr(0, 16), id.substr(16)});
    }
  }
  EXPECT_EQ(halves.size(), 2 * sources * of_each);
}

TEST(RandomId, CanNameItsHostAndProcess) {
  const auto prefix = redis_lock::host_and_pid();
  const auto host_size = prefix.find(':');
  EXPECT_GT(host_size, 0U);
  EXPECT_EQ(prefix.substr(host_size),
            ':' + std::to_string(redis_lock::detail::system::process_id()) + ':');
}

}  // namespace
}  // namespace redis_lock_test
