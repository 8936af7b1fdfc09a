// The limits of docs/options.md: what exceeds them is refused, and large data below them works.

#include <memory>
#include <stdexcept>
#include <string_view>

#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

class SizeLimit : public OnRedis {
 protected:
  template <class Call>
  static void expect_refused(const std::string& what, const Call& call) {
    EXPECT_THAT(message_of<std::invalid_argument>(call),
                HasSubstr(what + " is longer than the limit of"));
  }

  const std::string longest_name = std::string(1 << 20, 'x');
  const std::string too_long = longest_name + 'x';
};

TEST_F(SizeLimit, OfNamesIdsAndUrisIsOneMiB) {
  EXPECT_TRUE((Lock{client, longest_name, with(&Options::id, longest_name)}.try_lock()));
  expect_refused("name", [&] { Lock{client, too_long}; });
  expect_refused("name", [&] { SharedLock{client, too_long}; });
  expect_refused("name", [&] { Semaphore{client, too_long, 1}; });
  expect_refused("name", [&] {
    QuorumLock{{Client{"unix:///a"}, Client{"unix:///b"}, Client{"unix:///c"}}, too_long};
  });
  expect_refused("name", [&] { return redis_lock::held_lock(client, too_long); });
  expect_refused("key", [&] { return redis_lock::Cache{client}.get(too_long); });
  expect_refused("id", [&] { Lock{client, name, with(&Options::id, too_long)}; });
  expect_refused("key_prefix", [&] { Lock{client, name, with(&Options::key_prefix, too_long)}; });
  expect_refused("URI", [&] { return redis_lock::Endpoint::parse("redis://" + too_long); });
}

TEST_F(SizeLimit, OfValuesIs512MiB) {
  constexpr std::size_t size = (std::size_t{512} << 20) + 1;
  const std::unique_ptr<char[]> untouched{new char[size]};  // takes no memory until it is used
  const std::string_view value{untouched.get(), size};
  Lock lock{client, name};
  const std::lock_guard guard{lock};
  expect_refused("value", [&] { lock.guarded_set("data:" + name, value); });
  expect_refused("script", [&] { return lock.guarded_eval(value); });
  expect_refused("value", [&] { redis_lock::Cache{client}.set(name, value, 1min); });
}

/// Returns the answers of a server on which the lock is held, and which begins a string of 33 MiB
/// in reply to the command `large`.
FakeServer::Answer begins_a_large_reply_to(const std::string& large) {
  return FakeServer::each_command([large](const Command& command) -> std::string {
    if (command.front() == large) return "$34603008\r\n";
    if (command.front() == "PING") return "+PONG\r\n";
    return command.front() == "SET" || command.front() == "GET" ? "$-1\r\n" : ":30000\r\n";
  });
}

TEST(SizeLimitOfReplies, EndsAWaitThatGetsALargeReply) {
  const FakeServer server{begins_a_large_reply_to("BLPOP")};
  Lock lock{server.uri("command_timeout=5s"), "job"};
  EXPECT_THAT(message_of<Error>([&] { return lock.try_lock_for(2s); }),
              HasSubstr("the reply is larger than the limit of 32 MiB"));
}

TEST(SizeLimitOfReplies, IsHigherForAValue) {
  const auto get = [](redis_lock::Cache& cache) { return cache.get("page"); };
  const auto get_or_create = [](redis_lock::Cache& cache) {
    return cache.get_or_create("page", 1min, [] { return "own"; });
  };
  const auto expect_to_wait_for_the_rest = [](const char* large, const auto& read) {
    const FakeServer server{begins_a_large_reply_to(large)};
    redis_lock::Cache cache{Client{server.uri("command_timeout=100&retry_for=0")}};
    EXPECT_EQ(error_of([&] { return read(cache); }), errc::timed_out) << large;
  };
  expect_to_wait_for_the_rest("GET", get);
  expect_to_wait_for_the_rest("GET", get_or_create);
  expect_to_wait_for_the_rest("EVALSHA", get_or_create);
}

}  // namespace
}  // namespace redis_lock_test
