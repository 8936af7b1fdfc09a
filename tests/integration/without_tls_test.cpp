// What a program that was built without TLS does with a rediss:// URI.

#include <string>

#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

TEST(ClientFails, OverTlsThatIsNotBuiltIn) {
  for (const auto* parameters : {"", "?insecure=true&retry_for=60s"}) {
    const auto uri = "rediss://127.0.0.1:" + std::to_string(free_port()) + parameters;
    const Stopwatch watch;
    Lock lock{uri, "x"};
    EXPECT_EQ(error_of([&] { return lock.try_lock(); }), errc::connection_failed);
    EXPECT_THAT(message_of<Error>([&] { lock.lock(); }),
                AllOf(HasSubstr("redis_lock::tls"), HasSubstr("libssl-dev"),
                      HasSubstr("redis_lock_compiled_tls")));
    EXPECT_LT(watch.elapsed(), soon) << "not worth a retry";
  }
}

}  // namespace
}  // namespace redis_lock_test
