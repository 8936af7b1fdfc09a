#include <redis_lock/detail/client/keyspace.hpp>
#include <redis_lock/detail/protocol/id.hpp>

#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

using redis_lock::HeldLock;
using redis_lock::LockKind;

/// Over a server of its own, as it walks all keys.
class HeldLocks : public ::testing::Test {
 protected:
  [[nodiscard]] std::vector<std::string> names() {
    std::vector<std::string> names;
    for (const auto& lock : redis_lock::held_locks(client)) names.push_back(lock.name);
    return names;
  }
  /// A client whose user has these rights, where a Lock, a reading and a permit are held.
  [[nodiscard]] Client client_with(const std::vector<std::string>& rights) {
    redis.string("SET", "lock:held", "id");
    redis.command("ZADD", "shared-lock-readers:x", "9e15", "reader");
    redis.command("ZADD", "semaphore:x", "9e15", "holder");
    std::vector<std::string> words{"ACL", "SETUSER", "limited", "on", ">pw"};
    words.insert(words.end(), rights.begin(), rights.end());
    redis.send(words);
    auto endpoint = server.endpoint();
    endpoint.username = "limited";
    endpoint.password = "pw";
    return Client{endpoint};
  }
  const RedisServer server;
  Redis redis{server.uri()};
  Client client{server.uri()};
};

TEST_F(HeldLocks, AreListedByNameWithTheirHolders) {
  EXPECT_THAT(names(), IsEmpty());
  const std::string odd("b\0\n*[", 5);
  Lock a{client, "a", leased_for(60s)}, b{client, odd, leased_for(redis_lock::no_expiry)};
  b.lock();
  a.lock();
  const auto locks = redis_lock::held_locks(client);
  ASSERT_EQ(locks.size(), 2U);
  for (const auto& listed : {locks[0], redis_lock::held_lock(client, "a").value_or(HeldLock{})}) {
    EXPECT_EQ(listed.name, "a");
    EXPECT_EQ(listed.owner, a.id());
    EXPECT_GT(listed.time_left, 50s);
    EXPECT_LE(listed.time_left, 60s);
  }
  EXPECT_EQ(locks[1].name, odd);
  EXPECT_EQ(locks[1].owner, b.id());
  EXPECT_FALSE(locks[1].time_left);
  EXPECT_FALSE(redis_lock::held_lock(client, "free"));
}

TEST_F(HeldLocks, IncludeReadersWritersAndPermits) {
  SharedLock read{client, "read"}, written{client, "written"};
  Semaphore one{client, "permits", 2}, other{client, "permits", 2, leased_for(60s)};
  read.lock_shared();
  written.lock();
  one.acquire();
  other.acquire();
  redis.integer("ZADD", "semaphore:over", 1, "over");
  redis.string("SET", "shared-lock-fence:written", "7");
  redis.string("SET", "semaphore:string", "x");
  std::vector<std::string> found;
  for (const auto& held : redis_lock::held_locks(client)) {
    found.push_back(held.name + std::to_string(static_cast<int>(held.kind)));
    const auto lease = held.owner == other.id() ? 60s : 30s;
    EXPECT_GT(held.time_left, lease - 10s);
    EXPECT_LE(held.time_left, lease);
  }
  const auto named = [](const char* name, LockKind kind) {
    return name + std::to_string(static_cast<int>(kind));
  };
  EXPECT_THAT(found,
              ElementsAre(named("permits", LockKind::permit), named("permits", LockKind::permit),
                          named("read", LockKind::reading), named("written", LockKind::writing)));
  EXPECT_EQ(redis_lock::held_locks(client, "shared-lock:").size(), 1U);
  EXPECT_EQ(redis_lock::holders(client, "permits", LockKind::permit).size(), 2U);
  EXPECT_EQ(redis_lock::holders(client, "written", LockKind::reading).front().owner, written.id());
  EXPECT_THAT(redis_lock::holders(client, "read", LockKind::lock), IsEmpty());

  EXPECT_EQ(redis_lock::reset_all(client, "lock:x"), 0U);
  EXPECT_EQ(redis_lock::reset_all(client), 3U) << "two locks, one semaphore";
  EXPECT_EQ(redis.string("GET", "shared-lock-fence:written"), "7");
  EXPECT_TRUE(redis.exists("semaphore:string"));
}

TEST_F(HeldLocks, MarkTheStandInOfEachKindOfHolder) {
  RedisServer restarted;
  const Client its{restarted.uri()};
  const auto named = with(&Options::id, "worker");
  Lock plain{its, "plain"}, lock{its, "lock", named};
  SharedLock read{its, "read", named}, written{its, "written", named};
  Semaphore permit{its, "permit", 2, named};
  plain.lock();
  lock.lock();
  read.lock_shared();
  written.lock();
  permit.acquire();
  const auto count_stand_ins = [&] {
    return std::ranges::count_if(redis_lock::held_locks(its), &HeldLock::is_stand_in);
  };
  EXPECT_EQ(count_stand_ins(), 0);

  restarted.restart();
  ASSERT_TRUE(eventually([&] { return count_stand_ins() == 5; }));
  const auto held = redis_lock::held_lock(its, "lock").value_or(HeldLock{});
  EXPECT_TRUE(held.is_stand_in);
  EXPECT_EQ(held.owner, "worker");
  Semaphore newcomer{its, "permit", 2, with(&Options::id, "newcomer")};
  newcomer.acquire();
  const auto permits = redis_lock::holders(its, "permit", LockKind::permit);
  ASSERT_EQ(permits.size(), 2U);
  EXPECT_FALSE(permits[0].is_stand_in);
  EXPECT_TRUE(permits[1].is_stand_in);
}

TEST_F(HeldLocks, DoNotMarkOtherIdsThatEndLikeAStandIn) {
  Lock named{client, "named", with(&Options::id, std::string(28, '0') + "51de")};
  named.lock();
  redis.string("SET", "lock:short", "51de");
  redis.string("SET", "lock:foreign", "the id of a host of another program, 51de");
  const auto locks = redis_lock::held_locks(client);
  EXPECT_EQ(locks.size(), 3U);
  for (const auto& lock : locks) EXPECT_FALSE(lock.is_stand_in) << lock.name;
}

// Purely random digits would end in the mark 15 times on average.
TEST(IdOfAHolder, NeverLooksLikeThatOfAStandIn) {
  const redis_lock::detail::IdSource ids;
  for (int i = 0; i < 1'000'000; ++i) ASSERT_FALSE(redis_lock::detail::is_stand_in(ids.next()));
}

TEST_F(HeldLocks, OmitWhatTheUserMayNotSee) {
  const auto limited = client_with({"~lock:*", "~lock-signal:*", "+@all"});
  EXPECT_EQ(redis_lock::held_locks(limited).size(), 1U);
  EXPECT_EQ(redis_lock::reset_all(limited), 1U);
  const auto in_scripts = client_with({"~*", "+@all", "-time"});
  EXPECT_EQ(redis_lock::reset_all(in_scripts), 1U) << "the Lock, but neither of the others";
  EXPECT_EQ(redis_lock::held_locks(client).size(), 2U);
}

TEST_F(HeldLocks, AreAllThatAResetRemoves) {
  for (const auto* key : {"semaphore:scores", "shared-lock-readers:scores"}) {
    redis.command("ZADD", key, 10, "ann");
    EXPECT_EQ(redis_lock::reset_all(client), 0U);
    redis.command("ZADD", key, "9e15", "holder");
    EXPECT_EQ(redis_lock::reset_all(client), 1U);
    EXPECT_EQ(redis.integer("ZCARD", key), 1);
    EXPECT_EQ(redis.string("ZSCORE", key, "ann"), "10");
  }
}

TEST_F(HeldLocks, AreResetAsFarAsTheUserMayBeforeTheError) {
  for (const auto* rights : {"~lock:*", "~lock:held"}) {
    const auto limited = client_with({"resetkeys", rights, "~lock-signal:held", "+@all"});
    for (int i = 0; i < 20; ++i) redis.command("SET", "lock:" + std::to_string(i), "id");
    EXPECT_THAT(message_of<Error>([&] { return redis_lock::reset_all(limited); }),
                HasSubstr("NOPERM"));
    EXPECT_FALSE(redis.exists("lock:held"));
  }
}

TEST(HeldLocksOneByOne, AreReportedOnceThoughScanRepeatsAKey) {
  const FakeServer server{FakeServer::each_command([](const Command& command) -> std::string {
    if (command.front() == "SCAN" && command[1] == "0")
      return "*2\r\n$1\r\n7\r\n*2\r\n$6\r\nlock:b\r\n$6\r\nlock:a\r\n";
    if (command.front() == "SCAN") return "*2\r\n$1\r\n0\r\n*1\r\n$6\r\nlock:b\r\n";
    if (command.front() == "GET") return "$2\r\nid\r\n";
    return ":1000\r\n";
  })};
  std::vector<std::string> names;
  redis_lock::held_locks(server.endpoint(),
                         [&](const HeldLock& lock) { names.push_back(lock.name); });
  EXPECT_THAT(names, ElementsAre("b", "a"));
}

TEST(HeldLocksOfACluster, HaveTheNamesThatTheirUsersGaveThem) {
  using redis_lock::detail::lock_name_of_key;
  for (const auto& [key, name] : {std::pair{"{a}", "a"},
                                  {"{a}b", "{a}b"},
                                  {"{a}{b}", "{a}{b}"},
                                  {"{}", "{}"},
                                  {"{a}b}", "a}b"},
                                  {"{{}}", "{}"},
                                  {"{a{}b{c}}", "a{}b{c}"},
                                  {"{{}{a}}", "{}{a}"},
                                  {"{x{y}", "x{y"}})
    EXPECT_EQ(lock_name_of_key(key, true), name);
  EXPECT_EQ(lock_name_of_key("{a}", false), "{a}");
  EXPECT_EQ(lock_name_of_key("{a}", true, "{app}:"), "{a}") << "the tag is in the prefix";
  const redis_lock::detail::LockKeys keys{"lock:", "lock-signal:", "lock-fence:", true};
  for (const auto* foreign : {"lock:foo", "lock:{}", "lock:{}x}", "lock:}", "lock:{"})
    EXPECT_FALSE(keys.may_be_lock(foreign)) << foreign;
  for (const auto* own : {"lock:{foo}", "lock:a{b}c", "lock:{{}}", "lock:{a}b}"})
    EXPECT_TRUE(keys.may_be_lock(own)) << own;
}

TEST(KeyspaceWalk, ScansOnceForAllKindsOfLocks) {
  const RedisServer server;
  Redis redis{server.endpoint()};
  Proxy proxy{server.endpoint()};
  const Client client{proxy.endpoint()};
  Lock lock{client, "a", leased_for(60s)};
  SharedLock shared{client, "b", leased_for(60s)};
  Semaphore semaphore{client, "c", 2, leased_for(60s)};
  lock.lock();
  shared.lock();
  semaphore.acquire();
  const auto lookalikes = {"sock:a", "shared-lock-fence:b", "semaphore-signal:c"};
  for (const auto* key : lookalikes) redis.command("SET", key, "1");
  EXPECT_EQ(redis_lock::held_locks(client).size(), 3U);
  EXPECT_EQ(proxy.seen("SCAN"), 1);
  redis.command("DEL", "semaphore-signal:c");
  EXPECT_EQ(redis_lock::reset_all(client), 3U);
  EXPECT_EQ(proxy.seen("SCAN"), 2);
  EXPECT_TRUE(redis.exists("sock:a") && redis.exists("shared-lock-fence:b"));
}

class ResetAll : public OnRedis {
 protected:
  const std::string locks = "l-" + name + ":";
  const std::string signals = "s-" + name + ":";
};

TEST_F(ResetAll, FreesAndCountsEveryLockUnderThePrefix) {
  const std::vector<std::string> names{"a", "b", {"\0\n\r %s\xff*", 9}};
  for (const auto& each : names) redis.command("SET", locks + each, "holder");
  redis.command("SET", "other-" + locks, "kept");
  redis.command("HSET", locks + "hash", "no", "lock");
  EXPECT_EQ(redis_lock::reset_all(client, locks, signals), 3U);
  for (const auto& each : names) {
    EXPECT_FALSE(redis.exists(locks + each));
    EXPECT_EQ(redis.integer("LLEN", signals + each), 1);
  }
  EXPECT_TRUE(redis.exists("other-" + locks) && redis.exists(locks + "hash"));
}

TEST_F(ResetAll, TakesGlobCharactersInThePrefixLiterally) {
  const auto prefix = name + "*[a-z]?\\{x}^:";
  redis.command("SET", prefix + "mine", "x");
  const std::vector<std::string> others{"anything-b?\\{x}^:", "*b?{x}^:", "*b?\\{x}^:"};
  for (const auto& each : others) redis.command("SET", name + each + "not mine", "x");
  EXPECT_EQ(redis_lock::reset_all(client, prefix, signals), 1U);
  EXPECT_FALSE(redis.exists(prefix + "mine"));
  for (const auto& each : others) EXPECT_TRUE(redis.exists(name + each + "not mine")) << each;
}

TEST_F(ResetAll, ScansRepeatedlyAndNeverUsesKeys) {
  const RedisServer server;
  Redis own{server.endpoint()};
  std::vector<std::string> words{"MSET"};
  for (int i = 0; i < 2500; ++i) {
    words.push_back("lock:" + std::to_string(i));
    words.push_back("holder");
  }
  own.send(words);
  // A batch that timed out would be sent again, and the locks that it had freed would not count.
  const Client patient{server.uri("command_timeout=20s")};
  EXPECT_EQ(redis_lock::held_locks(patient).size(), 2500U);
  EXPECT_EQ(redis_lock::reset_all(patient), 2500U) << "the default prefixes";
  EXPECT_EQ(own.calls_of("lpush"), 2500) << "one signal each, which may have expired already";
  EXPECT_EQ(own.calls_of("keys"), 0);
}

TEST_F(ResetAll, NeverTouchesKeysOfOtherKinds) {
  const RedisServer server;
  Redis own{server.endpoint()};
  const Client at{server.uri()};
  const std::vector<std::string> kept{"lock-fence:name", "lock-signal:odd", "cache:value",
                                      "once:job", "app:fence:a"};
  for (const auto& each : kept) own.command("SET", each, "41");
  for (const std::string prefix : {"l", "lock", "lock:", "lock-", "lock-f", "c", "o"}) {
    own.command("SET", "lock:name", "holder");
    const auto is_lock = std::string("lock:name").find(prefix) == 0 ? 1U : 0U;
    EXPECT_EQ(redis_lock::held_locks(at, prefix).size(), is_lock) << prefix;
    EXPECT_EQ(redis_lock::reset_all(at, prefix), is_lock) << prefix;
  }
  own.command("SET", "app:lock:a", "x");
  EXPECT_EQ(redis_lock::held_locks(at, "app:", "app:fence:").size(), 1U);
  EXPECT_EQ(redis_lock::reset_all(at, "app:", "app:signal:", "app:fence:"), 1U);
  for (const auto& each : kept) EXPECT_EQ(own.string("GET", each), "41") << each;
}

}  // namespace
}  // namespace redis_lock_test
