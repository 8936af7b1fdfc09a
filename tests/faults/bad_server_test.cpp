// What listens there is no Redis, or one that talks nonsense: a clear Error, in bounded time.

#include <ostream>

#include "faults.hpp"

namespace redis_lock_test {
namespace {

using ::testing::Contains;

std::string repeated(const std::string& text, int times) {
  std::string all;
  for (int i = 0; i < times; ++i) all += text;
  return all;
}

/// As many replies as a first attempt asks for.
std::string for_each_command(const std::string& reply) { return repeated(reply, 5); }

/// What a peer says to whatever it is asked, and the errors that may be.
struct Nonsense {
  const char* name;
  std::string bytes;
  std::vector<errc> codes{errc::protocol_error};
};

void PrintTo(const Nonsense& nonsense, std::ostream* stream) { *stream << nonsense.name; }

const std::vector<Nonsense> all_nonsense{
    {"Http", "HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n"},
    {"SshBanner", "SSH-2.0-OpenSSH_9.2\r\n"},
    {"BinaryNoise", std::string("\x16\x03\x01\x00\xff\xfe\x80\x7f", 8) + "\r\n"},
    {"Zeros", std::string(64, '\0')},
    {"IntegersForEverything", for_each_command(":1\r\n")},
    {"StatusOfItsOwn", for_each_command("+PONG\r\n")},
    {"EmptyStatus", for_each_command("+\r\n")},
    {"StringsForEverything", for_each_command("$2\r\nOK\r\n")},
    {"EmptyArrays", for_each_command("*0\r\n")},
    {"NullsForEverything", for_each_command("$-1\r\n")},
    {"NullArrays", for_each_command("*-1\r\n")},
    {"UnknownErrors", for_each_command("-WHATEVER it is\r\n"), {errc::server_error}},
    {"EmptyErrors", for_each_command("-\r\n"), {errc::server_error}},
    {"Resp3", for_each_command("#t\r\n")},
    {"Resp3Map", for_each_command("%1\r\n+key\r\n:1\r\n")},
    {"NestedArrays", for_each_command(repeated("*1\r\n", 64) + ":1\r\n")},
    {"HugeString", "$9223372036854775807\r\nabc", {errc::protocol_error, errc::timed_out}},
    {"StringOf4GiB", "$4294967290\r\nabc", {errc::protocol_error, errc::timed_out}},
    {"HugerString", "$99999999999999999999999\r\nabc"},
    {"HugeArray", "*99999999999999\r\n"},
    {"NegativeString", "$-2\r\n"},
    {"NotANumber", ":one\r\n"},
    {"HalfAString", "$10\r\nabc", {errc::timed_out}},
    {"HalfAnArray", "*3\r\n:1\r\n", {errc::timed_out}},
    {"HalfALine", "+O", {errc::timed_out}},
    {"HalfOfTheRepliesAndAHalf", "$-1\r\n:600", {errc::protocol_error, errc::timed_out}},
    {"Silence", "", {errc::timed_out}},
};

using Peer = ::testing::TestWithParam<Nonsense>;
INSTANTIATE_TEST_SUITE_P(, Peer, ::testing::ValuesIn(all_nonsense),
                         ::testing::PrintToStringParamName());

TEST_P(Peer, ThatSendsInvalidRepliesCausesAClearError) {
  FakeServer peer{FakeServer::always(GetParam().bytes)};
  const bool times_out = GetParam().codes.back() == errc::timed_out;
  const auto uri =
      peer.uri(times_out ? "command_timeout=100&retry_for=100" : "command_timeout=2s&retry_for=2s");
  const auto expect_error = [&](const char* operation, auto&& acquire) {
    SCOPED_TRACE(operation);
    Lock lock{uri, "name", leased_for(60s)};
    const Stopwatch watch;
    try {
      (void)acquire(lock);
      ADD_FAILURE() << "no error";
    } catch (const Error& error) {
      EXPECT_THAT(GetParam().codes, Contains(error.code())) << error.what();
      EXPECT_THAT(error.what(), HasSubstr(std::string(operation) + " of \"name\": "));
    }
    EXPECT_LT(watch.elapsed(), soon);
    EXPECT_FALSE(lock.owns_lock());
  };
  expect_error("lock", [](Lock& lock) { return lock.lock(), true; });
  expect_error("try_lock", [](Lock& lock) { return lock.try_lock(); });
  expect_error("try_lock", [](Lock& lock) { return lock.try_lock_for(1s); });
}

}  // namespace
}  // namespace redis_lock_test
