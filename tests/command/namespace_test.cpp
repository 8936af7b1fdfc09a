// Namespaces, for every class of the library and every subcommand.

#include <deque>

#include <redis_lock/testing.hpp>

#include "command.hpp"
#include "support/cluster.hpp"

namespace redis_lock_test {
namespace {

/// One environment, which holds one lock of each kind. All environments use the same names.
struct Tenant {
  Tenant(std::string its_namespace, std::string its_uri)
      : key_namespace(std::move(its_namespace)), uri(std::move(its_uri)) {}

  [[nodiscard]] Options own(bool fencing = false) const {
    Options options;
    options.id = id;
    options.fencing = fencing;
    return options;
  }

  const std::string key_namespace, uri;
  const std::string id = "of-" + key_namespace;
  const Client client{uri};
  Lock lock{client, "job", own(true)};
  SharedLock writer{client, "written", own(true)}, reader{client, "read", own()};
  Semaphore permit{client, "slots", 1, own()};
  redis_lock::MultiLock both{client, {"one", "two"}, own()};
  redis_lock::FakeLock fake{client, "job"};
  redis_lock::Cache cache{client};
};

class Namespaces : public CommandTest {
 protected:
  /// As a pattern, the second namespace matches the first.
  const Words namespaces{"staging", "st[a]g*", ""};

  /// Adds a user for each namespace, who may touch only the keys of that namespace.
  void add_users(Redis& to) const {
    to.command("ACL", "SETUSER", "user0", "on", ">pw", "+@all", "~staging:*");
    to.command("ACL", "SETUSER", "user1", "on", ">pw", "+@all", "~st\\[a\\]g\\*:*");
    to.command("ACL", "SETUSER", "user2", "on", ">pw", "+@all", "~lock*", "~shared-lock*",
               "~semaphore*", "~cache:*", "~once:*");
  }
  /// Returns `uri`, which has neither a user nor parameters, for the namespace with this index.
  [[nodiscard]] std::string uri_in(std::size_t index, std::string uri) const {
    uri.insert(uri.find("://") + 3, "user" + std::to_string(index) + ":pw@");
    return uri + "?command_timeout=5s" +
           (namespaces[index].empty() ? "" : "&namespace=" + namespaces[index]);
  }

  /// Acquires the tenant's locks, and stores its value and marker. Others may have done the same.
  static void occupy(Tenant& tenant) {
    ASSERT_TRUE(tenant.lock.try_lock() && tenant.writer.try_lock() &&
                tenant.reader.try_lock_shared() && tenant.permit.try_acquire() &&
                tenant.both.try_lock() && tenant.fake.try_lock());
    // The tenant's user could not take a token from a counter outside its namespace.
    EXPECT_GT(tenant.lock.fencing_token(), 0U);
    EXPECT_GT(tenant.writer.fencing_token(), 0U);

    EXPECT_EQ(tenant.cache.get("value"), std::nullopt);
    tenant.cache.set("value", "old", 1h);
    EXPECT_EQ(tenant.cache.get_or_create("value", 1h, [] { return "new"; }), "old");
    tenant.cache.invalidate("value", [] {});
    EXPECT_EQ(tenant.cache.get_or_create("value", 1h, [] { return "new"; }), "new");
    EXPECT_EQ(tenant.cache.get("value"), "new");
    auto guard = tenant.cache.lock("value");
    ASSERT_TRUE(guard.try_lock());
    tenant.cache.set(guard, tenant.id, 1h);

    EXPECT_TRUE(redis_lock::call_once(tenant.client, "nightly", 1h, [] {}, tenant.own()));
    EXPECT_FALSE(redis_lock::call_once(tenant.client, "nightly", 1h, [] {}));
  }

  /// Checks that a Leader sees the tenant's holder, and leads after its release.
  static void hand_over(Tenant& tenant) {
    Lock first{tenant.client, "boss", tenant.own()};
    ASSERT_TRUE(first.try_lock());
    std::atomic<bool> has_seen_holder{false}, has_led{false};
    const redis_lock::Leader leader{
        tenant.client,
        "boss",
        [&](const std::stop_token& lost, std::uint64_t) {
          has_led = true;
          (void)eventually([&] { return lost.stop_requested(); });
        },
        {},
        [&](const std::string& id) { has_seen_holder = id == tenant.id; }};
    EXPECT_TRUE(eventually([&] { return has_seen_holder.load(); }));
    first.unlock();
    EXPECT_TRUE(eventually([&] { return has_led.load(); }));
  }

  void inspect(Tenant& tenant) const {
    EXPECT_EQ(tenant.cache.get("value"), tenant.id);
    Words names;
    for (const auto& held : redis_lock::held_locks(tenant.client)) {
      names.push_back(held.name);
      EXPECT_EQ(held.owner, tenant.id);
    }
    EXPECT_THAT(names, ElementsAre("job", "one", "read", "slots", "two", "written"));
    for (const auto& words : std::vector<Words>{{"list"},
                                                {"show", "job"},
                                                {"show", "--shared", "read"},
                                                {"show", "--semaphore", "slots"},
                                                {"show", "--once", "nightly"}}) {
      EXPECT_EQ(status_of(words, tenant.uri), 0) << words.back() << err();
      EXPECT_THAT(out(), HasSubstr(tenant.id));
      if (!tenant.key_namespace.empty()) {
        EXPECT_THAT(out(), Not(HasSubstr(tenant.key_namespace + ':')));
      }
    }
    EXPECT_EQ(status_of({"run", "-n", "job", "--", "true"}, tenant.uri), 1) << err();
    EXPECT_EQ(status_of({"run", "-n", "--slots", "1", "slots", "--", "true"}, tenant.uri), 1);
    EXPECT_EQ(status_of({"once", "nightly", "--", "false"}, tenant.uri), 0) << err();
  }

  /// Removes all that the tenant has. The other tenants must keep theirs.
  void clear(Tenant& tenant) const {
    for (const auto& words : std::vector<Words>{{"reset", "--yes", "job"},
                                                {"reset", "--yes", "--shared", "written"},
                                                {"reset", "--yes", "--once", "nightly"}})
      EXPECT_EQ(status_of(words, tenant.uri), 0) << words.back() << err();
    EXPECT_EQ(status_of({"reset", "--yes", "--all"}, tenant.uri), 0) << err();
    EXPECT_EQ(out(), "4 locks were freed\n");
    EXPECT_EQ(status_of({"once", "nightly", "--", "echo", "ran"}, tenant.uri), 0) << err();
    EXPECT_EQ(out(), "ran\n");
    EXPECT_TRUE(tenant.cache.get("value"));
    tenant.cache.invalidate("value");
    EXPECT_FALSE(tenant.cache.get("value"));
    EXPECT_THAT(redis_lock::held_locks(tenant.client), ::testing::IsEmpty());
  }

  void use_everything(const std::string& uri) const {
    std::deque<Tenant> tenants;
    for (std::size_t i = 0; i < namespaces.size(); ++i) {
      SCOPED_TRACE(namespaces[i]);
      ASSERT_NO_FATAL_FAILURE(occupy(tenants.emplace_back(namespaces[i], uri_in(i, uri))));
      hand_over(tenants.back());
    }
    // Each tenant is inspected both while the others hold their locks, and after they were reset.
    for (auto& tenant : tenants) inspect(tenant);
    clear(tenants[2]);
    inspect(tenants[1]);
    clear(tenants[1]);
    inspect(tenants[0]);
    clear(tenants[0]);
  }

  static void expect_no_refusal(Redis& by) {
    EXPECT_EQ(by.command("ACL", "LOG").elements.size(), 0U);
  }
};

TEST_F(Namespaces, KeepEverythingApartOnOneServer) {
  add_users(redis);
  use_everything("unix://" + server.endpoint().unix_socket);
  expect_no_refusal(redis);
  for (const auto* kept : {"staging:once:nightly", "staging:lock-fence:job", "once:nightly"})
    EXPECT_TRUE(redis.exists(kept)) << kept;
}

TEST_F(Namespaces, KeepEverythingApartOnACluster) {
  ClusterFleet fleet;
  for (std::size_t i = 0; i < fleet.size(); ++i) add_users(fleet.member(i).redis());
  use_everything(fleet.uri());
  for (std::size_t i = 0; i < fleet.size(); ++i) expect_no_refusal(fleet.member(i).redis());
  for (const auto* kept : {"staging:{once:nightly}", "staging:lock-fence:{job}", "once:nightly"})
    EXPECT_TRUE(fleet.redis(kept).exists(kept)) << kept;
}

TEST_F(Namespaces, KeepQuorumLocksApartAndMustAgree) {
  const std::array<RedisServer, 3> servers;
  const auto node = [&](std::size_t at, std::size_t index) {
    return Client{uri_in(index, "unix://" + servers.at(at).endpoint().unix_socket)};
  };
  for (const auto& each : servers) {
    Redis its{each.uri()};
    add_users(its);
  }
  std::deque<QuorumLock> locks;
  for (std::size_t i = 0; i < namespaces.size(); ++i) {
    const std::vector nodes{node(0, i), node(1, i), node(2, i)};
    EXPECT_TRUE(locks.emplace_back(nodes, name).try_lock_for(20s)) << namespaces[i];
    EXPECT_FALSE(QuorumLock(nodes, name).try_lock());
  }
  for (const std::size_t other : {1U, 2U}) {
    const auto mix = [&] { const QuorumLock lock{{node(0, 0), node(1, 0), node(2, other)}, name}; };
    EXPECT_THAT(mix, ::testing::ThrowsMessage<std::invalid_argument>(HasSubstr("key_namespace")));
  }
}

TEST_F(Namespaces, GiveTheSameLockAsTheEquivalentPrefixes) {
  Options options;
  options.fencing = true;
  Lock inside{server.uri("namespace=staging"), name, options};
  options.key_prefix = "staging:lock:";
  options.signal_prefix = "staging:lock-signal:";
  options.fence_prefix = "staging:lock-fence:";
  Lock outside{server.uri(), name, options};
  ASSERT_TRUE(inside.try_lock());
  EXPECT_FALSE(outside.try_lock());
  inside.unlock();
  EXPECT_TRUE(redis.exists("staging:lock-fence:" + name));
  redis.command("SET", "staging:lock-fence:" + name, "1000000000000001");  // ahead of the clock
  EXPECT_TRUE(redis.exists("staging:lock-signal:" + name));
  ASSERT_TRUE(outside.try_lock());
  EXPECT_EQ(outside.fencing_token(), 1'000'000'000'000'002U);

  redis_lock::FakeLock fake{server.uri("namespace=staging"), name};
  ASSERT_TRUE(fake.try_lock());
  EXPECT_FALSE(redis_lock::FakeLock(server.uri(), name, options).try_lock());
}

TEST_F(Namespaces, DoNotPrefixGuardedKeysOrNamesInErrors) {
  const Client client{server.uri("namespace=staging")};
  Lock lock{client, name};
  ASSERT_TRUE(lock.try_lock());
  lock.guarded_set("data", "1");
  lock.guarded_once("done", 1h, "return redis.call('INCR', KEYS[1])", {"data"});
  EXPECT_EQ(redis.string("GET", "data"), "2");
  EXPECT_TRUE(redis.exists("done"));

  redis.command("LPUSH", "staging:cache:list", 1);
  EXPECT_THAT([&] { (void)redis_lock::Cache{client}.get("list"); },
              ::testing::ThrowsMessage<Error>(HasSubstr("\"cache:list\"")));
}

TEST_F(Namespaces, ShareNoComputationWithinAProcess) {
  redis_lock::Cache one{server.uri("namespace=one")}, two{server.uri("namespace=two")};
  const auto from_two = [&] { return two.get_or_create("key", 1h, [] { return "two"; }); };
  const auto from_one = [&] {
    EXPECT_EQ(std::async(std::launch::async, from_two).get(), "two");
    EXPECT_EQ(two.get("key"), "two");
    two.invalidate("key");
    return "one, " + from_two();
  };
  EXPECT_EQ(one.get_or_create("key", 1h, from_one), "one, two");
}

TEST_F(Namespaces, HaveTheirOwnWaiters) {
  add_users(redis);
  std::deque<Child> waiters;
  for (const std::size_t i : {0U, 1U, 1U}) {
    redis.command("SET", namespaces[i] + ':' + key, "somebody");
    waiters.push_back(start(run({}, "true"), uri_in(i, "unix://" + server.endpoint().unix_socket)));
  }
  ASSERT_TRUE(gets_waiters(3));
  const auto uri = uri_in(0, "unix://" + server.endpoint().unix_socket);
  EXPECT_EQ(status_of({"show", "--waiters", name}, uri), 0);
  EXPECT_THAT(out(), HasSubstr("waiters: 1\n"));
  expect_no_refusal(redis);
}

TEST_F(Namespaces, AreCheckedAndExplainedByTheCommand) {
  EXPECT_EQ(status_of(run({}, "true"), server.uri("namespace=lock")), 64);
  EXPECT_THAT(err(), HasSubstr("could collide"));
  EXPECT_EQ(status_of({"once", "--help"}), 0);
  EXPECT_THAT(out(), HasSubstr("--key-prefix does not cover the marker"));
}

/// The procedures of "Moving into a namespace" in docs/migrating.md.
class MovingIntoANamespace : public CommandTest {
 protected:
  /// Nests one `redis-lock once` for each of `uris`, and returns whether the job has run.
  [[nodiscard]] bool runs_job(const Words& uris) const {
    Words words;
    for (const auto& uri : uris) {
      if (!words.empty()) words.emplace_back(REDIS_LOCK_COMMAND);
      words.insert(words.end(), {"once", "--uri", uri, "--every", "12h", "job", "--"});
    }
    words.insert(words.end(), {"echo", "ran"});
    EXPECT_EQ(status_of(words), 0) << err();
    return out() == "ran\n";
  }

  void end_period() { redis.command("DEL", "once:job", "staging:once:job"); }

  /// The URIs name no user, because the minimum ACL does not cover the keys of a namespace.
  const std::string old_uri = "unix://" + server.endpoint().unix_socket + "?command_timeout=5s";
  const std::string new_uri = old_uri + "&namespace=staging";
};

TEST_F(MovingIntoANamespace, BothLocksExcludeOldAndNewPrograms) {
  auto both = start({"run", name, "--", REDIS_LOCK_COMMAND, "run", "--uri", new_uri, name, "--",
                     "sh", "-c", until_signalled()});
  ASSERT_TRUE(exists("ready"));
  EXPECT_FALSE(Lock(old_uri, name).try_lock());
  EXPECT_FALSE(Lock(new_uri, name).try_lock());
  go();
  EXPECT_EQ(status_of(both), 0);
}

TEST_F(MovingIntoANamespace, NestedCallsRunAJobOnceInEachPeriod) {
  EXPECT_TRUE(runs_job({old_uri}));
  EXPECT_FALSE(runs_job({old_uri, new_uri}));
  EXPECT_FALSE(redis.exists("staging:once:job")) << "so the nested calls must stay for another run";
  end_period();
  EXPECT_TRUE(runs_job({old_uri, new_uri}));
  EXPECT_FALSE(runs_job({old_uri}));
  EXPECT_FALSE(runs_job({new_uri}));
  end_period();
  EXPECT_TRUE(runs_job({new_uri}));
  EXPECT_FALSE(runs_job({old_uri, new_uri}));
}

TEST_F(MovingIntoANamespace, CopiedKeysKeepTheMarkerAndTheTokens) {
  const auto print_token = run({"--fencing"}, "echo $REDIS_LOCK_FENCE");
  const auto counter = "lock-fence:" + name;
  redis.command("SET", counter, "1000000000000000");  // ahead of the clock
  ASSERT_EQ(status_of(print_token, old_uri), 0);
  ASSERT_TRUE(runs_job({old_uri}));
  redis.command("SET", "staging:" + counter, redis.string("GET", counter).value());
  redis.command("SET", "staging:once:job", redis.string("GET", "once:job").value(), "PX",
                redis.integer("PTTL", "once:job"));
  EXPECT_FALSE(runs_job({new_uri}));
  EXPECT_EQ(status_of(print_token, new_uri), 0);
  EXPECT_EQ(out(), "1000000000000002\n");
}

}  // namespace
}  // namespace redis_lock_test
