// The library produces each message of error_samples.txt, and docs/errors.md quotes only these.
// The exceptions are a full disk, and a Unix socket with a full backlog (see connect_test.cpp).

#include <atomic>
#include <cstdlib>
#include <fstream>
#include <map>
#include <regex>
#include <set>
#include <stdexcept>

#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

using namespace std::chrono_literals;
using redis_lock::Endpoint;
using redis_lock::no_expiry;

const std::string name = "nightly-report";

/// Times differ from run to run.
std::string without_times(const std::string& text) {
  return std::regex_replace(text, std::regex("failed for [0-9]+ ms"), "failed for some ms");
}

/// Returns what a message says between the name of the server and the code in words.
std::string middle_of(const std::string& message) {
  static const std::regex begin{
      R"(^redis_lock: (\w+ of "nightly-report": )?((server|sentinel) [\w.]+:\d+: )?)"};
  auto text = std::regex_replace(message, begin, "");
  const auto unknown = redis_lock::category().message(0);
  for (int code = 1; redis_lock::category().message(code) != unknown; ++code) {
    const auto words = ": " + redis_lock::category().message(code);
    if (text.size() > words.size() && text.rfind(words) == text.size() - words.size())
      return text.substr(0, text.size() - words.size());
  }
  return text;
}

std::string replaced(std::string text, const std::string& from, const std::string& to) {
  for (auto at = text.find(from); at != std::string::npos; at = text.find(from, at + to.size()))
    text.replace(at, from.size(), to);
  return text;
}

/// An endpoint whose operations make one attempt.
template <class Server>
Endpoint once_at(const Server& server) {
  auto endpoint = server.endpoint();
  endpoint.retry_for = 0s;
  return endpoint;
}

/// Returns the messages of error_samples.txt, by the name of the test that provokes them.
std::map<std::string, std::set<std::string>> samples_by_test() {
  std::ifstream file{REDIS_LOCK_DOCS "/../tests/docs/error_samples.txt"};
  std::map<std::string, std::set<std::string>> samples;
  std::string test;
  for (std::string line; std::getline(file, line);) {
    if (line.empty() || line.front() == '#') continue;
    if (line.front() == '[') {
      test = line.substr(1, line.size() - 2);
    } else {
      samples[test].insert(without_times(line));
    }
  }
  return samples;
}

/// Returns the messages in the blocks of docs/errors.md, without their explanations.
std::vector<std::string> samples_in_the_manual() {
  std::ifstream page{REDIS_LOCK_DOCS "/errors.md"};
  std::vector<std::string> samples;
  bool inside = false;
  for (std::string line; std::getline(page, line);) {
    if (line.rfind("```", 0) == 0) {
      inside = line == "```text";
    } else if (inside && line.rfind("# ", 0) != 0) {
      samples.push_back(without_times(line));
    }
  }
  return samples;
}

/// Returns whether `text` equals `sample`, in which a final ellipsis stands for any text.
bool fits_sample(const std::string& text, const std::string& sample) {
  const std::string ellipsis = " …";
  if (!sample.ends_with(ellipsis)) return text == sample;
  return text.starts_with(sample.substr(0, sample.size() - ellipsis.size()));
}

/// Fails a test unless it provokes exactly the messages that error_samples.txt lists for it.
class ErrorSamples : public ::testing::Test {
 protected:
  void TearDown() override { EXPECT_THAT(unseen, ::testing::IsEmpty()); }

  /// Expects that this test has a sample for `message`, which is an error about `endpoint`.
  void expect_sample(const std::string& message, const Endpoint& endpoint = {}) {
    const auto address = endpoint.host + ":" + std::to_string(endpoint.port);
    const auto whole = without_times(replaced(message, address, "redis.example:6379"));
    const auto middle = middle_of(whole);
    const auto found = std::find_if(samples.begin(), samples.end(), [&](const auto& sample) {
      return sample == whole || fits_sample(middle, sample);
    });
    if (found == samples.end()) {
      ADD_FAILURE() << middle;
    } else {
      unseen.erase(*found);
    }
  }

  /// Calls lock(), `meanwhile` and unlock(), and returns the message of the error.
  static std::string locking(
      Client target, Options options = {}, const std::function<void()>& meanwhile = [] {}) {
    std::string said;
    options.on_error = [&said](const Error& error) { said = error.what(); };
    try {
      Lock lock{std::move(target), name, std::move(options)};
      lock.lock();
      meanwhile();
      lock.unlock();
    } catch (const std::exception& error) {
      said = error.what();
    }
    return said;
  }

  /// Expects a sample for a server that grants the lock, but replies to scripts with `error`.
  void expect_refused_script(const std::string& error) {
    const FakeServer refusing{FakeServer::each_command([&](const Command& command) -> std::string {
      if (command.front() == "SET") return "+OK\r\n";
      if (command.front() == "PTTL") return ":1000\r\n";
      return '-' + error + "\r\n";
    })};
    expect_sample(locking(once_at(refusing), leased_for(10s)), refusing.endpoint());
  }

  const std::set<std::string> samples =
      samples_by_test().at(::testing::UnitTest::GetInstance()->current_test_info()->name());
  std::set<std::string> unseen = samples;
  RedisServer server{Transport::tcp};
  Redis redis{server.endpoint()};
  const Client client{server.uri()};
  const std::string once = server.uri("retry_for=0");
  const std::string at = address_of(server.endpoint());
};

TEST(ErrorsPage, QuotesOnlyTestedMessages) {
  std::set<std::string> tested;
  for (auto& entry : samples_by_test()) tested.merge(entry.second);
  const auto quoted = samples_in_the_manual();
  ASSERT_GT(quoted.size(), 10U);
  for (const auto& sample : quoted) {
    if (sample == "Resource temporarily unavailable" || sample.starts_with("MISCONF")) continue;
    const auto fits = [&](const std::string& text) { return fits_sample(text, sample); };
    EXPECT_TRUE(std::any_of(tested.begin(), tested.end(), fits)) << sample;
  }
}

TEST_F(ErrorSamples, UnreachableServer) {
  const Endpoint gone = Endpoint::parse("redis://127.0.0.1:1?retry_for=0");
  expect_sample(locking(gone), gone);
  ASSERT_EQ(::setenv("REDIS_URL", "redis://127.0.0.1:1?retry_for=0", 1), 0);
  expect_sample(locking(Endpoint::from_env()), gone);
  expect_sample(locking("unix:///run/redis/none.sock?retry_for=0"));
  expect_sample(locking(replaced(once, "redis://", "rediss://")), server.endpoint());
  const FakeServer closing{[](std::string&) { return std::optional<std::string>{}; }};
  auto plain = closing.endpoint();
  plain.retry_for = 0ms;
  expect_sample(locking(plain), plain);
  const FakeServer silent{FakeServer::silence()};
  auto slow = silent.endpoint();
  slow.password = "secret";
  expect_sample(message_of([&] { return Lock{slow, name}.try_lock_for(10ms); }), slow);
}

TEST_F(ErrorSamples, Quorum) {
  const std::vector<Client> nodes{once, "redis://127.0.0.1:1?retry_for=0",
                                  "redis://127.0.0.1:2?retry_for=0"};
  const auto by_nodes = message_of([&] { QuorumLock{nodes, name}.lock(); });
  expect_sample(replaced(replaced(by_nodes, "127.0.0.1:1)", "b.example:6379)"), "127.0.0.1:2)",
                         "c.example:6379)"));

  const auto port = at.substr(at.find(':'));
  const std::vector<Client> aliases{"redis://127.0.0.1" + port, "redis://localhost" + port,
                                    "redis://127.1" + port};
  QuorumLock of_one_server{aliases, name};
  std::string by_aliases;  // empty if two refusals were read before the grant
  EXPECT_TRUE(eventually([&] {
    by_aliases = message_of([&] { return of_one_server.try_lock(); });
    return !by_aliases.empty();
  }));
  expect_sample(std::regex_replace(by_aliases, std::regex(R"(node \d \([\w.:]+\))"),
                                   "node 2 (b.example:6379)"));  // the one that was asked last
}

TEST_F(ErrorSamples, Credentials) {
  expect_sample(locking("redis://:secret@" + at), server.endpoint());
  {
    const RedisServer closed{Transport::tcp, {"--requirepass", "secret"}, "secret"};
    for (const auto* const password : {"", "wrong"}) {
      auto endpoint = closed.endpoint();
      endpoint.password = password;
      expect_sample(locking(endpoint), closed.endpoint());
    }
  }

  expect_sample(locking("redis://secret@" + at), server.endpoint());
  const FakeServer redis_5{
      FakeServer::always("-ERR wrong number of arguments for 'auth' command\r\n")};
  expect_sample(locking("redis://app:secret@" + address_of(redis_5.endpoint())),
                redis_5.endpoint());
  auto without_token = once_at(server);
  without_token.credentials = []() -> redis_lock::Credentials {
    throw std::runtime_error{"no token"};
  };
  expect_sample(locking(without_token), server.endpoint());
}

TEST_F(ErrorSamples, ChangedCluster) {
  // A server with slots has been replaced. A server without slots has left the cluster.
  for (const bool has_slots : {true, false}) {
    std::atomic<int> own_port{0};
    const FakeServer member{FakeServer::each_command([&](const Command& command) -> std::string {
      if (command.at(1) == "MYID") return bulk("new");
      if (!has_slots) return "*0\r\n";
      return "*1\r\n*3\r\n:0\r\n:16383\r\n*3\r\n" + bulk("127.0.0.1") + ":" +
             std::to_string(own_port) + "\r\n" + bulk("old");
    })};
    own_port = member.endpoint().port;
    expect_sample(locking("redis+cluster://" + address_of(member.endpoint()) + "?retry_for=0"),
                  member.endpoint());
  }
}

TEST_F(ErrorSamples, RefusingServer) {
  const auto expect_no_permission = [&](const std::string& action) {
    const auto message = locking("redis://weak:pw@" + at);
    expect_sample(message);
    // The other words differ between versions of Redis.
    EXPECT_THAT(message, HasSubstr("permissions to " + action));
  };
  redis.send({"ACL", "SETUSER", "weak", "reset", "on", ">pw", "~*", "+get"});
  expect_no_permission("run");
  redis.send({"ACL", "SETUSER", "weak", "reset", "on", ">pw", "~other:*", "+@all"});
  expect_no_permission("access");
  expect_refused_script("ERR The user executing the script can't run this command or subcommand");
  redis.command("CONFIG", "SET", "maxmemory", 1);
  expect_sample(locking(once));
  redis.command("CONFIG", "SET", "maxmemory", 0);
  redis.command("REPLICAOF", "127.0.0.1", 1);
  expect_sample(locking(once));
  redis.command("REPLICAOF", "NO", "ONE");
  redis.command("CONFIG", "SET", "min-replicas-to-write", 1);
  expect_sample(locking(once));
  redis.command("CONFIG", "SET", "min-replicas-to-write", 0);
  redis.command("LPUSH", "lock:" + name, 1);
  expect_sample(locking(once));
  redis.command("DEL", "lock:" + name);
  redis.command("CONFIG", "SET", "maxclients", 1);
  expect_sample(locking(once), server.endpoint());
}

TEST_F(ErrorSamples, WrongKindOfServer) {
  expect_refused_script("ERR This instance has Lua scripting support disabled");
  const FakeServer speaking_tls{FakeServer::always(std::string("\x15\x03\x01\0\x02\x02\x46", 7))};
  expect_sample(locking(speaking_tls.endpoint()), speaking_tls.endpoint());
  const FakeServer http{[](std::string&) { return "<html>"; }};
  expect_sample(locking(http.endpoint()), http.endpoint());
  expect_sample(locking("redis://" + at + "/99"), server.endpoint());
  expect_sample(locking("redis+sentinel://" + at + "/mymaster?retry_for=0"), server.endpoint());
  expect_sample(locking("redis+cluster://" + at + "?retry_for=0"), server.endpoint());
  const RedisServer node{Transport::tcp, {"--cluster-enabled", "yes"}};
  Redis{node.endpoint()}.add_slots();
  std::string said;
  EXPECT_TRUE(eventually([&] {
    return (said = locking(node.uri("retry_for=0"))).find("CROSSSLOT") != std::string::npos;
  }));
  expect_sample(said);
}

TEST_F(ErrorSamples, LostLease) {
  const auto free_it = [&] { Lock{client, name}.reset(); };
  Lock lock{client, name};
  lock.lock();
  free_it();
  expect_sample(message_of([&] { lock.guarded_set("k", "v"); }));
  lock.unlock();
  lock.lock();
  redis.command("SET", "lock:" + name, "another");
  expect_sample(message_of([&] { lock.extend(); }));
  lock.unlock();
  redis.command("DEL", "lock:" + name);
  expect_sample(locking(client, leased_for(500ms), [] { std::this_thread::sleep_for(600ms); }));
  expect_sample(locking(client, with(&Options::max_hold, 1s, renewed_for(1500ms)),
                        [] { std::this_thread::sleep_for(3s); }));
}

TEST_F(ErrorSamples, MistakeInACall) {
  std::string said;
  auto telling = Options{};
  telling.on_error = [&said](const Error& error) { said = error.what(); };
  Lock idle{client, name, telling};
  idle.unlock();
  expect_sample(said);
  expect_sample(message_of([&] { return idle.fencing_token(); }));
  const auto context = connect_hiredis(server.endpoint());
  freeReplyObject(redisCommand(context.get(), "MULTI"));
  expect_sample(message_of([&] { Lock{context.get(), name, 30s}.lock(); }));
  Lock endless{client, name, leased_for(no_expiry)};
  endless.lock();
  expect_sample(message_of([&] { endless.extend(); }));
  expect_sample(message_of([&] { endless.lock(); }));
  endless.unlock();
  expect_sample(locking(client, with(&Options::replicas, redis_lock::Replicas{1, 100ms})));
}

TEST_F(ErrorSamples, InvalidSetting) {
  ::unsetenv("REDIS_URL");
  expect_sample(message_of([] { return Endpoint::from_env(); }));
  expect_sample(message_of([&] { return Lock{client, ""}.name(); }));
  expect_sample(locking(client, renewed_for(no_expiry)));
  expect_sample(
      message_of([] { return Endpoint::parse("redis://:pass/word@redis.example:6379"); }));
  expect_sample(message_of([] { return Endpoint::parse("redis://h?retry_for=5x"); }));
  expect_sample(message_of([] { return Endpoint::parse("redis://h?ssl_cert_reqs=none"); }));
}

TEST_F(ErrorSamples, Outage) {
  auto impatient = server.endpoint();
  impatient.command_timeout = 500ms;
  expect_sample(locking(impatient, renewed_for(2s), [&] {
    server.pause();
    std::this_thread::sleep_for(3s);
  }));
  expect_sample(locking(impatient), server.endpoint());
  server.resume();
  redis.command("DEL", "lock:" + name);
  const auto by_its_end = locking(client, renewed_for(2s), [&] {
    server.kill();
    std::this_thread::sleep_for(3s);
  });
  // On a busy machine the end of the lease may cut the last attempt to connect short.
  expect_sample(replaced(by_its_end, "Connection timed out", "Connection refused"),
                server.endpoint());
}

}  // namespace
}  // namespace redis_lock_test
