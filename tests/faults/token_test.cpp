// A fencing token is greater than all earlier ones of its name, also after Redis has lost data.
// The tests of Sentinel and clusters have further failovers.

#include <cstddef>
#include <cstdint>
#include <map>
#include <string>

#include "support/fleet.hpp"
#include "support/least_rights.hpp"
#include "token_sources.hpp"

namespace redis_lock_test {
namespace {

/// One source of tokens, and a server that saves its data only on request.
class Tokens : public ::testing::TestWithParam<TokenSource> {
 protected:
  [[nodiscard]] static std::uint64_t take_at(const std::string& any_uri) {
    return take_token(GetParam(), any_uri, "name");
  }
  [[nodiscard]] std::uint64_t take() const { return take_at(uri); }

  /// Returns the server's time in the unit and from the origin that the protocol gives tokens.
  [[nodiscard]] std::uint64_t time_as_token() {
    const auto time = redis.command("TIME").elements;
    return ((std::stoull(time.at(0).text) - 1'700'000'000) * 100'000) +
           (std::stoull(time.at(1).text) / 10);
  }

  /// Makes take() log in as a user who has only the rights that docs/acl.md lists for the source.
  void log_in_with_documented_rights() {
    auto granted = GetParam() == TokenSource::writer
                       ? rights::shared_locks + ' ' + rights::shared_fencing
                       : rights::locks + ' ' + rights::fencing;
    if (GetParam() == TokenSource::call_once) granted += ' ' + rights::once;
    if (GetParam() == TokenSource::borrowed) granted += " +echo";
    auto words = words_of(granted);
    words.insert(words.begin(), {"ACL", "SETUSER", "fencer"});
    redis.send(words);
    uri = server.uri_as(std::string{"fencer:"} + least_password, patient);
  }

  /// Returns how many refusals of TIME are in ACL LOG, which merges similar entries.
  [[nodiscard]] long long refusals_of_time() {
    long long count = 0;
    for (const auto& entry : redis.command("ACL", "LOG").elements) {
      std::map<std::string, Reply> fields;
      for (std::size_t i = 0; i + 1 < entry.elements.size(); i += 2)
        fields[entry.elements[i].text] = entry.elements[i + 1];
      if (fields["object"].text == "time") count += fields["count"].integer;
    }
    return count;
  }

  /// With a shorter timeout, a stall would repeat an attempt, and so skip a token.
  static constexpr auto patient = "command_timeout=1m&connect_timeout=1m";
  const std::string counter = GetParam() == TokenSource::writer      ? "shared-lock-fence:name"
                              : GetParam() == TokenSource::call_once ? "lock-fence:once:name"
                                                                     : "lock-fence:name";
  RedisServer server;
  Redis redis{server.endpoint()};
  std::string uri = server.uri(patient);
};

const auto all_token_sources = Values(TokenSource::lock, TokenSource::borrowed, TokenSource::writer,
                                      TokenSource::call_once, TokenSource::leader);

INSTANTIATE_TEST_SUITE_P(, Tokens, all_token_sources, ::testing::PrintToStringParamName());

TEST_P(Tokens, IncreaseAfterARestartWithoutData) {
  const auto last = take();
  server.restart();
  ASSERT_FALSE(redis.exists(counter));
  EXPECT_GT(take(), last);
}

TEST_P(Tokens, IncreaseAfterARestartFromAnOldSnapshot) {
  const auto saved = take();
  redis.command("SAVE");
  const auto last = take();
  server.restart();
  ASSERT_EQ(redis.string("GET", counter), std::to_string(saved));
  EXPECT_GT(take(), last);
}

TEST_P(Tokens, IncreaseAfterFlushall) {
  const auto last = take();
  redis.command("FLUSHALL");
  EXPECT_GT(take(), last);
}

TEST_P(Tokens, AreTheTimeInStepsOfTenMicrosecondsFromAFixedOrigin) {
  for (const bool has_small_counter : {false, true}) {
    if (has_small_counter) redis.command("SET", counter, 7);
    const auto before = time_as_token();
    const auto token = take();
    EXPECT_GE(token, before);
    EXPECT_LE(token, time_as_token());
    EXPECT_EQ(redis.string("GET", counter), std::to_string(token));
    EXPECT_EQ(redis.integer("PTTL", counter), -1);
  }
}

TEST_P(Tokens, CountByOneIfTheCounterIsAheadOfTheClock) {
  // Lua would round the odd numbers above 2^53.
  for (const auto start : {counter_ahead_of_the_clock, 1LL << 53, 1LL << 62}) {
    redis.command("SET", counter, start);
    for (const int count : {1, 2, 3}) EXPECT_EQ(take(), start + count);
  }
}

TEST_P(Tokens, KeepAllTheirDigitsInALuaScript) {
  const auto token = std::to_string(take());
  EXPECT_EQ(redis.string("EVAL", "return cjson.encode(cjson.decode(ARGV[1]))", 0, token), token);
  EXPECT_EQ(redis.string("EVAL", "return tostring(tonumber(ARGV[1]))", 0, token), token);
}

TEST_P(Tokens, KeepTheExpiryThatAnOperatorHasGivenTheCounter) {
  for (const auto start : {7LL, counter_ahead_of_the_clock}) {
    redis.command("SET", counter, start, "EX", 3600);
    const auto token = take();
    EXPECT_EQ(redis.string("GET", counter), std::to_string(token));
    EXPECT_THAT(redis.integer("TTL", counter), AllOf(Gt(3000), Le(3600)));
  }
}

TEST_P(Tokens, IncreaseAfterALossOfDataUnderTheDocumentedRights) {
  log_in_with_documented_rights();
  const auto last = take();
  redis.command("FLUSHALL");
  EXPECT_GT(take(), last);
  EXPECT_EQ(refusals_of_time(), 0);
}

TEST_P(Tokens, IncreaseWhileProcessesThatOnlyCountTakeTurns) {
  // The script of a Lock in version 3.1.0. The other sources also only sent INCR.
  constexpr auto counting_script = R"(if redis.call('EXISTS', KEYS[1]) == 1 then return false end
redis.call('INCR', KEYS[2])
if ARGV[2] == '' then
  redis.call('SET', KEYS[1], ARGV[1])
else
  redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])
end
return redis.call('GET', KEYS[2]))";
  std::uint64_t last = 0;
  for (int turn = 0; turn < 10; ++turn) {
    const auto counted = redis.string("EVAL", counting_script, 2, "lock:name", counter, "id", "");
    redis.command("DEL", "lock:name");
    EXPECT_EQ(counted, std::to_string(last + 1));
    const auto token = take();
    EXPECT_GT(token, last + 1);
    last = token;
  }
}

class TokensAtAReplica : public ::testing::TestWithParam<TokenSource> {
 protected:
  [[nodiscard]] static std::uint64_t take_at(const Member& member) {
    return take_token(GetParam(), "redis://" + member.address() + "?command_timeout=1m", "name");
  }

  Member master{""};
  Member replica{"", {"--replicaof", master.host(), std::to_string(master.port())}};
};

INSTANTIATE_TEST_SUITE_P(, TokensAtAReplica, all_token_sources,
                         ::testing::PrintToStringParamName());

TEST_P(TokensAtAReplica, IncreaseAfterAFailoverThatLosesWrites) {
  ASSERT_TRUE(eventually([&] { return master.online_replicas() == 1; }));
  const auto replicated = take_at(master);
  replica.catch_up_with(master);
  replica.redis().say("REPLICAOF NO ONE");
  const auto last = take_at(master);
  master.kill();
  const auto counters = replica.redis().say("KEYS *fence:*").elements;
  ASSERT_EQ(counters.size(), 1U);
  ASSERT_EQ(replica.redis().string("GET", counters.front().text), std::to_string(replicated));
  EXPECT_GT(take_at(replica), last);
}

/// A server that refuses TIME. A SharedLock does not work there.
using TokensWithoutTime = Tokens;

INSTANTIATE_TEST_SUITE_P(, TokensWithoutTime,
                         Values(TokenSource::lock, TokenSource::borrowed, TokenSource::call_once,
                                TokenSource::leader),
                         ::testing::PrintToStringParamName());

TEST_P(TokensWithoutTime, CountByOneIfTheUserLacksTheRight) {
  log_in_with_documented_rights();
  const auto with_time = take();
  redis.say("ACL SETUSER fencer -time");
  EXPECT_EQ(take(), with_time + 1);
  redis.command("FLUSHALL");
  EXPECT_EQ(take(), 1U);
  EXPECT_EQ(take(), 2U);
  EXPECT_EQ(refusals_of_time(), 3);
}

TEST_P(TokensWithoutTime, CountByOneIfTheServerLacksTheCommand) {
  const RedisServer managed{any_transport, {"--rename-command", "TIME", ""}};
  for (const auto token : {1U, 2U, 3U}) EXPECT_EQ(take_at(managed.uri(patient)), token);
}

}  // namespace
}  // namespace redis_lock_test
