#include <redis_lock/detail/base/version_check.hpp>

#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

TEST(TwoVersionsInOneProcess, AreRefusedByTheFirstClient) {
  Child child{[] {
    redis_lock::detail::MetReleases::add(10203);
    try {
      const Client client{"redis://localhost"};
    } catch (const std::logic_error& error) {
      const std::string text = error.what();
      return text.find("others with 1.2.3") != text.npos ? 0 : 1;
    }
    return 2;
  }};
  EXPECT_EQ(child.exit_code(), 0);
  EXPECT_NO_THROW(Client{"redis://localhost"});
}

}  // namespace
}  // namespace redis_lock_test
