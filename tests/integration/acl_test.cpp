// The ACL rights that docs/acl.md lists are sufficient, and each is necessary. With
// REDIS_LOCK_TEST_ACL, the other tests here also run with these rights: see CMakeLists.txt.

#include <fstream>
#include <iterator>
#include <sstream>

#include "support/integration.hpp"
#include "support/least_rights.hpp"
#include "support/quorum.hpp"

namespace redis_lock_test {
namespace {

using redis_lock::Endpoint;
using ::testing::AnyOf;

/// Returns the text from a heading of the manual to the next one. Throws if the heading is missing.
std::string section_of(const std::string& page, const std::string& heading) {
  std::ifstream file{REDIS_LOCK_DOCS "/" + page};
  const std::string text{std::istreambuf_iterator<char>{file}, {}};
  const auto begin = text.find("\n## " + heading + '\n');
  if (begin == std::string::npos) throw std::runtime_error(page + " has no section " + heading);
  return text.substr(begin, text.find("\n## ", begin + 1) - begin);
}

class Rights : public ::testing::Test {
 protected:
  /// Gives the user "somebody" these rights.
  static void allow(Redis& redis, const std::string& rights) {
    auto words = words_of(rights);
    words.insert(words.begin(), {"ACL", "SETUSER", "somebody"});
    const auto reply = redis.try_send(words);
    EXPECT_FALSE(reply.is_error()) << reply.text;
  }
  /// The endpoint for that user.
  [[nodiscard]] static Endpoint for_user(Endpoint endpoint) {
    endpoint.username = "somebody";
    endpoint.password = least_password;
    return endpoint;
  }

  /// Returns the rights in `all`, except `right`.
  static std::string without(const std::string& right, const std::string& all) {
    std::string others;
    std::istringstream words{all};
    for (std::string word; words >> word;) {
      if (word != right) others += word + ' ';
    }
    EXPECT_LT(others.size(), all.size()) << "there is no right " << right;
    return others;
  }

  /// Returns the first error of `use`, for a user with these rights, on a server that has cached no
  /// script.
  template <class Use>
  std::string first_error(const std::string& rights, const Use& use) {
    redis.command("FLUSHALL");
    redis.command("SCRIPT", "FLUSH");
    std::string words;
    Options options;
    options.expire = 60s;
    options.on_error = [&](const Error& error) {
      EXPECT_EQ(error.code(), errc::server_error);
      if (words.empty()) words = error.what();
    };
    allow(redis, rights);
    try {
      use(Client{user}, options);
    } catch (const Error& error) {
      EXPECT_EQ(error.code(), errc::server_error);
      if (words.empty()) words = error.what();
    }
    return words;
  }

  /// These rights suffice for that use, and none of them can be spared.
  template <class Use>
  void expect_least(const std::string& rights, const std::string& others, const Use& use) {
    EXPECT_EQ(first_error(others + ' ' + rights, use), "");
    std::istringstream words{rights};
    for (std::string right; words >> right;) {
      if (right == "+info") {  // it is needed only to recognize a server that evicts keys
        redis.say("CONFIG SET maxmemory 1gb");
        redis.say("CONFIG SET maxmemory-policy volatile-lru");
        EXPECT_THAT(first_error(others + ' ' + rights, use), HasSubstr("allow_eviction"));
        redis.say("CONFIG SET maxmemory 0");
        continue;
      }
      // On a busy machine, a short wait can end before its BLPOP is sent, so `use` is repeated. If
      // the right is superfluous, no repetition meets an error.
      std::string error;
      (void)eventually([&] {
        error = first_error(others + ' ' + without(right, rights), use);
        return !error.empty();
      });
      EXPECT_THAT(error, AnyOf(HasSubstr("NOPERM"), HasSubstr("ermission"), HasSubstr("can't run")))
          << "without " << right;
    }
  }

  /// All that a lock does.
  static void use_locks(const Client& client, const Options& options) {
    Lock lock{client, "x", options};
    Lock other{client, "x", options};
    lock.lock();
    if (other.try_lock_for(20ms)) ADD_FAILURE() << "held twice";
    lock.extend();
    EXPECT_TRUE(lock.locked());
    lock.unlock();
    if (lock.try_lock()) lock.unlock();
    lock.reset();
  }

  const RedisServer server{Transport::tcp};
  Redis redis{server.endpoint()};
  const Endpoint user = for_user(server.endpoint());
};

TEST_F(Rights, MatchTheDocumentation) {
  const auto text = section_of("acl.md", "Minimum ACL");
  const std::string everyone = "reset on >password ";
  EXPECT_THAT(text, HasSubstr('\n' + rights::locks + '\n'));
  EXPECT_THAT(text, HasSubstr(everyone + rights::operators + '\n'));
  for (const auto& more :
       {rights::shared_locks, rights::semaphores, rights::shared_fencing, rights::shared_operators,
        rights::fencing, rights::replicas, rights::cache, rights::once, rights::reset_all,
        rights::sentinel, rights::sentinel_channels, rights::cluster, std::string("+select"),
        std::string("+client|setname")}) {
    EXPECT_THAT(text, HasSubstr(" " + more + '\n'));
  }
  EXPECT_EQ(rights::endpoint, "+select +client|setname");
}

TEST_F(Rights, OfTheFrontPageWorkAsWritten) {
  const auto text = section_of("deploying.md", "A user for the locks");
  const auto begin = text.find("\nACL SETUSER ");
  ASSERT_NE(begin, std::string::npos);
  const auto line = text.substr(begin, text.find("\n```", begin) - begin);
  EXPECT_THAT(line, ::testing::EndsWith(" >password " + rights::locks + ' ' + rights::once));
  std::istringstream words{line};
  const auto reply = redis.try_send({std::istream_iterator<std::string>{words}, {}});
  ASSERT_FALSE(reply.is_error()) << reply.text;

  Options options;
  options.on_error = [](const Error& error) { ADD_FAILURE() << error.what(); };
  use_locks(Client{"redis://locks:password@" + address_of(server.endpoint())}, options);
}

TEST_F(Rights, OfLocksAreAllNeeded) {
  expect_least(rights::locks, "", &Rights::use_locks);
  // The right to TIME is optional: see faults/token_test.cpp.
  expect_least(without("+time", rights::fencing), rights::locks,
               [](const Client& client, const Options& options) {
                 use_locks(client, with(&Options::fencing, true, options));
               });
  expect_least(rights::endpoint, rights::locks, [this](const Client&, const Options& options) {
    auto endpoint = user;
    endpoint.database = 1;
    endpoint.client_name = "billing";
    EXPECT_TRUE(Lock(endpoint, "x", options).try_lock());
  });
}

TEST_F(Rights, OfLocksSufficeForAGuardedWriteUnderSeveral) {
  expect_least("~result", rights::locks, [](const Client& client, const Options& options) {
    redis_lock::MultiLock both{client, {"x", "y"}, options};
    const std::lock_guard guard{both};
    EXPECT_EQ(both.guarded_eval("return 6").integer, 6);
    EXPECT_EQ(both.guarded_once("result", 1h, "return 7").integer, 7);
    EXPECT_EQ(both.guarded_once("result", 1h, "return 8").integer, 7);
  });
}

/// A program that never unlocks, and lets its leases expire, needs no scripts.
TEST_F(Rights, OfScriptsAreNotCheckedByAnAcquisition) {
  allow(redis, without("+eval", without("+evalsha", rights::locks)));
  std::string reported;
  auto options = leased_for(60s);
  options.on_error = [&](const Error& error) { reported = error.what(); };
  {
    Lock lock{user, "x", options};
    ASSERT_TRUE(lock.try_lock());
    EXPECT_THAT(message_of<Error>([&] { lock.extend(); }), HasSubstr("NOPERM"));
    lock.unlock();
  }
  EXPECT_THAT(reported, AllOf(HasSubstr("NOPERM"), HasSubstr("'evalsha'")));
  EXPECT_THAT(redis.integer("PTTL", "lock:x"), AllOf(Gt(0), Le(60'000)));
}

TEST_F(Rights, OfScriptsAreNotCheckedByTheAcquisitionOfAQuorumLock) {
  QuorumServers nodes{3};
  std::vector<Client> clients;
  for (std::size_t i = 0; i < nodes.size(); ++i) {
    allow(nodes.redis(i), without("+eval", without("+evalsha", rights::locks)));
    clients.emplace_back(for_user(nodes.server(i).endpoint()));
  }
  std::string reported, id;
  auto options = leased_for(60s);
  options.on_error = [&](const Error& error) { reported = error.what(); };
  {
    QuorumLock lock{clients, "x", options};
    ASSERT_TRUE(lock.try_lock());
    id = lock.id();
    lock.unlock();
  }
  EXPECT_THAT(reported, AllOf(HasSubstr("NOPERM"), HasSubstr("'eval'")));
  EXPECT_EQ(QuorumLock(nodes.clients(), "x").owner(), id);
}

TEST_F(Rights, OfCachesAndCallOnceAreAllNeeded) {
  expect_least(rights::cache, rights::locks, [](const Client& client, const Options& options) {
    redis_lock::Cache cache{client};
    const auto create = [] { return "value"; };
    EXPECT_EQ(cache.get_or_create("x", 60s, create, options), "value");
    cache.invalidate("x", options);
  });
  expect_least(rights::once, rights::locks, [this](const Client& client, const Options& options) {
    redis.command("DEL", "once:x");
    const auto nothing = [] {};
    EXPECT_TRUE(redis_lock::call_once(client, "x", 60s, nothing, options));
  });
}

/// All that the readers and the writers of a SharedLock do.
void use_shared_locks(const Client& client, const Options& options) {
  SharedLock lock{client, "x", options}, other{client, "x", options};
  lock.lock_shared();
  if (other.try_lock_for(20ms)) ADD_FAILURE() << "read and written at once";
  lock.unlock_shared();
  if (!other.try_lock_for(100ms)) return;  // on_error was told why it is read still
  if (lock.try_lock_shared_for(20ms)) ADD_FAILURE() << "read and written at once";
  other.extend();
  EXPECT_TRUE(other.locked());
  other.unlock();
  if (other.try_lock_shared()) other.unlock_shared();
  if (other.try_lock()) other.unlock();
  lock.reset();
  redis_lock::ReadLock reading{client, "y", options};
  const std::lock_guard guard{reading};
  reading.extend();
}

TEST_F(Rights, OfSharedLocksAndSemaphoresAreAllNeeded) {
  expect_least(rights::shared_locks, "", use_shared_locks);
  expect_least(rights::shared_fencing, rights::shared_locks,
               [](const Client& client, const Options& options) {
                 use_shared_locks(client, with(&Options::fencing, true, options));
               });
  expect_least(rights::semaphores, "", [](const Client& client, const Options& options) {
    Semaphore permit{client, "x", 1, options}, other{client, "x", 1, options};
    permit.acquire();
    if (other.try_acquire_for(20ms)) ADD_FAILURE() << "one permit for two";
    permit.extend();
    EXPECT_EQ(permit.available(), 0U);
    permit.release();
    permit.reset();
    Semaphore deferred{client, "y", 2, with(&Options::deferred_unlock, true, options)};
    for (int i = 0; i < 2; ++i) {
      if (deferred.try_acquire()) deferred.release();
    }
  });
}

TEST_F(Rights, OfOperatorsAreAllNeeded) {
  expect_least(rights::operators, "", [this](const Client& client, const Options& options) {
    for (const auto* name : {"x", "y"}) redis.command("SET", std::string("lock:") + name, "holder");
    EXPECT_EQ(redis_lock::held_locks(client).size(), 2U);
    EXPECT_TRUE(redis_lock::held_lock(client, "x"));
    EXPECT_TRUE(Lock(client, "x", options).reset("holder"));
    EXPECT_EQ(redis_lock::reset_all(client), 1U);
  });
  expect_least(rights::reset_all, rights::locks, [this](const Client& client, const Options&) {
    redis.command("SET", "lock:x", "somebody");
    EXPECT_EQ(redis_lock::reset_all(client), 1U);
  });
  const auto reset_shared = [this](const Client& client, const Options&) {
    redis.command("ZADD", "shared-lock-readers:x", "9e15", "reader");
    redis.command("SET", "shared-lock:x", "writer");
    redis.command("ZADD", "semaphore:x", "9e15", "holder");
    EXPECT_EQ(redis_lock::held_locks(client).size(), 3U);
    EXPECT_EQ(redis_lock::holders(client, "x", redis_lock::LockKind::permit).size(), 1U);
    EXPECT_EQ(redis_lock::reset_all(client), 2U);
  };
  EXPECT_EQ(first_error(rights::operators + ' ' + rights::shared_operators, reset_shared), "");
}

TEST_F(Rights, OfOperatorsFreeSingleHolders) {
  const auto all = rights::operators + ' ' + rights::shared_operators;
  const auto reset_holders = [this](const Client& client, const Options&) {
    redis.command("ZADD", "semaphore:x", "9e15", "one", "9e15", "two");
    EXPECT_TRUE(Semaphore(client, "x", 2).reset("one"));
    EXPECT_TRUE(Semaphore(client, "x", 2).reset());
    redis.command("ZADD", "shared-lock-readers:x", "9e15", "one", "9e15", "two");
    redis.command("SET", "shared-lock:x", "writer");
    for (const auto* holder : {"one", "writer"}) EXPECT_TRUE(SharedLock(client, "x").reset(holder));
    EXPECT_TRUE(SharedLock(client, "x").reset());
  };
  EXPECT_EQ(first_error(all, reset_holders), "");
  for (const auto* right : {"+time", "+zrange", "+zcard", "+zrem"})
    EXPECT_NE(first_error(without(right, all), reset_holders), "") << "without " << right;
}

/// On Redis 6.2, a new user has all channels, and the server then rejects any further channel.
TEST_F(Rights, ToTheChannelsOfSentinelsAreAcceptedForAUserWithAllChannels) {
  if (redis.try_say("ACL SETUSER other allchannels").is_error())
    GTEST_SKIP() << "Redis 6.0 has no rights for channels";
  allow(redis, "allchannels " + rights::sentinel_channels);
}

TEST_F(Rights, OfReplicasAreAllNeeded) {
  auto options = leased_for(60s);
  options.replicas = {1, 1ms};  // there is none
  Lock lock{user, "x", options};
  allow(redis, rights::locks + ' ' + rights::replicas);
  EXPECT_EQ(error_of([&] { return lock.try_lock(); }), errc::too_few_replicas);
  allow(redis, rights::locks);
  EXPECT_THAT(message_of<Error>([&] { return lock.try_lock(); }),
              AllOf(HasSubstr("NOPERM"), HasSubstr("'wait'")));
  EXPECT_FALSE(redis.exists("lock:x"));
}

TEST_F(Rights, OfAMasterBehindSentinelAreAllNeeded) {
  const FakeServer sentinel{
      FakeServer::each_command([&](const auto&) { return master_at(server.endpoint().port); })};
  auto endpoint = user;
  endpoint.sentinel = {{{"127.0.0.1", sentinel.endpoint().port}}, "m", "", ""};
  expect_least(rights::sentinel, rights::locks,
               [&](const Client&, const Options& options) { use_locks(endpoint, options); });
}

TEST_F(Rights, OfAClusterAreNeededToFindServers) {
  const RedisServer member{Transport::tcp, {"--cluster-enabled", "yes"}};
  Redis own{member.endpoint()};
  own.add_slots();
  auto endpoint = for_user(member.endpoint());
  endpoint.cluster = {{endpoint.host, endpoint.port}};
  Options options;
  options.on_error = [](const Error& error) { ADD_FAILURE() << error.what(); };
  const auto error = [&] { return message_of<Error>([&] { use_locks(endpoint, options); }); };
  for (const auto& each : {rights::cluster, without("+cluster|myid", rights::cluster)}) {
    allow(own, rights::locks + ' ' + each);
    EXPECT_EQ(error(), "");
  }
  allow(own, rights::locks);
  EXPECT_THAT(error(), HasSubstr("NOPERM"));
}

/// The server knows the new password before the program does, and has closed all connections.
TEST_F(Rights, LocksSurviveAPasswordRotation) {
  allow(redis, rights::locks);
  std::atomic<bool> is_replaced{false};
  std::atomic<int> late_reads{0};
  auto endpoint = server.endpoint();
  endpoint.credentials = [&] {
    const bool is_known = is_replaced && ++late_reads > 2;
    return redis_lock::Credentials{"somebody", is_known ? "new" : least_password};
  };
  const Client client{endpoint};
  Lock held{client, "held", renewed_for(2s)}, other{client, "other", leased_for(60s)};
  held.lock();
  is_replaced = true;
  redis.command("ACL", "SETUSER", "somebody", "resetpass", ">new");
  redis.say("CLIENT KILL USER somebody");
  EXPECT_TRUE(other.try_lock());
  const auto before = held.expires_at();
  EXPECT_TRUE(eventually([&] { return held.expires_at() > before; }));
  EXPECT_TRUE(held.owns_lock());
}

/// Such as a token from a service that is slow, and from a file that is just being written.
TEST_F(Rights, CredentialsMayTakeLongerThanTheConnectTimeout) {
  allow(redis, rights::locks);
  for (const bool is_cluster : {false, true}) {
    const RedisServer member{
        Transport::tcp, {"--requirepass", "secret", "--cluster-enabled", "yes"}, "secret"};
    Redis{member.endpoint()}.add_slots(0, 16384);
    auto endpoint = is_cluster ? member.endpoint() : server.endpoint();
    if (is_cluster) endpoint.cluster = {{endpoint.host, endpoint.port}};
    endpoint.connect_timeout = 100ms;
    std::atomic<int> reads{0};
    endpoint.credentials = [&] {
      if (++reads < 3) return redis_lock::Credentials{};
      std::this_thread::sleep_for(300ms);
      return is_cluster ? redis_lock::Credentials{{}, "secret"}
                        : redis_lock::Credentials{"somebody", least_password};
    };
    EXPECT_TRUE((Lock{endpoint, "x"}.try_lock()));
  }
}

TEST_F(Rights, OfGuardedWritesAreThoseOfTheirScripts) {
  const auto write = [](const Client& client, const Options& options) {
    Lock lock{client, "x", options};
    lock.lock();
    lock.guarded_set("balance", "1");
  };
  EXPECT_EQ(first_error(rights::locks + " ~balance", write), "");
  EXPECT_THAT(first_error(rights::locks, write), HasSubstr("NOPERM"));
}

}  // namespace
}  // namespace redis_lock_test
