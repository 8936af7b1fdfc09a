// Redis Cluster: keys in slots, slots that move, masters that fail.

#include <array>
#include <deque>
#include <random>

#include <redis_lock/detail/protocol/slot_map.hpp>

#include "failover.hpp"
#include "integration/async.hpp"
#include "restart.hpp"
#include "support/cluster.hpp"
#include "token_sources.hpp"

namespace redis_lock_test {
namespace {

using redis_lock::Cache;

/// The names of the locks that are held.
[[nodiscard]] std::vector<std::string> listed(const Client& client,
                                              const std::string& key_prefix = "lock:") {
  std::vector<std::string> names;
  for (const auto& lock : redis_lock::held_locks(client, key_prefix)) names.push_back(lock.name);
  return names;
}

class OnCluster : public ::testing::Test {
 protected:
  /// One cluster for all tests, which leave it as they found it.
  static ClusterFleet& fleet() {
    static ClusterFleet one{"secret"};
    return one;
  }

  void TearDown() override { fleet().restore(); }

  /// Returns a name that no earlier test has used. The names are the same in every run, so that
  /// each test meets the same slots and masters.
  [[nodiscard]] static std::string next_name() {
    static unsigned count = 0;
    return "test-" + std::to_string(++count);
  }
  static std::string key_of(const std::string& name) { return "lock:{" + name + "}"; }

  /// The test's own look at a key.
  [[nodiscard]] static std::optional<std::string> value_of(const std::string& key) {
    return fleet().redis(key).string("GET", key);
  }

  /// A new name whose lock is on this master.
  [[nodiscard]] static std::string name_at(Index master) {
    return fleet().name_at(master, next_name() + "-");
  }
  /// One for each master.
  [[nodiscard]] static std::vector<std::string> names_everywhere() {
    std::vector<std::string> names;
    for (const auto master : fleet().masters()) names.push_back(name_at(master));
    return names;
  }

  /// For locks that no other test lists.
  [[nodiscard]] Options apart() const {
    auto options = leased_for(60s);
    options.key_prefix = name + "-lock:";
    options.signal_prefix = name + "-signal:";
    options.signal_expire = 60s;  // so that a test can look for a signal however late it is
    return options;
  }

  const std::string name = next_name();
  const std::string key = key_of(name);
  const std::string uri = fleet().uri("command_timeout=500&retry_for=20s");
  const Client client{uri};
};

TEST_F(OnCluster, MaxIdleLeavesHoldersAConnectionToEachMaster) {
  const Client thrifty{fleet().uri("command_timeout=20s&max_idle=1&client_name=thrifty")};
  const auto names = names_everywhere();
  std::deque<Lock> locks;
  for (const auto& each : names) locks.emplace_back(thrifty, each, leased_for(60s)).lock();
  for (const auto& each : names) {
    EXPECT_THAT(fleet().redis(key_of(each)).string("CLIENT", "LIST").value_or(""),
                HasSubstr("name=thrifty"));
  }
}

// Keys.

TEST_F(OnCluster, GuardedWriteUnderSeveralLocksNeedsOneSlot) {
  constexpr auto increment = "return redis.call('INCR', KEYS[1])";
  const Client staging{fleet().uri("command_timeout=20s&namespace=staging")};
  const auto tag = '{' + name + '}', data = staging.key(tag + "data");
  redis_lock::MultiLock together{staging, {tag + 'a', tag + 'b'}};
  together.lock();
  EXPECT_EQ(together.guarded_once(data + ":result", 1min, increment, {data}).integer, 1);
  together.at(tag + 'b').reset();
  EXPECT_EQ(error_of([&] { return together.guarded_eval(increment, {data}); }), errc::lease_lost);

  redis_lock::MultiLock scattered{staging, {name, name + "-other"}};
  scattered.lock();
  EXPECT_THAT(
      message_of<std::invalid_argument>([&] { return scattered.guarded_eval(increment, {data}); }),
      HasSubstr("the same hash tag"));
  EXPECT_TRUE(scattered.owns_lock());
  EXPECT_EQ(value_of(data), "1");
}

TEST_F(OnCluster, GuardedScriptNeedsOnlyTheDocumentedRights) {
  const auto data = "data:{" + name + "}";
  auto user =
      words_of(rights::locks + ' ' + rights::shared_locks + ' ' + rights::cluster + " ~" + data);
  user.insert(user.begin(), {"ACL", "SETUSER", "guarded"});
  for (const auto master : fleet().masters())
    ASSERT_FALSE(fleet().member(master).redis().send(user).is_error());
  auto endpoint = redis_lock::Endpoint::parse(uri);
  endpoint.username = "guarded";
  endpoint.password = least_password;
  Lock lock{endpoint, name};
  SharedLock shared{endpoint, name};
  const std::lock_guard guard{lock};
  const std::lock_guard writing{shared};
  lock.guarded_eval("redis.call('SET', KEYS[1], 'a')", {data});
  EXPECT_EQ(shared.guarded_eval("return redis.call('GET', KEYS[1])", {data}).text, "a");
}

TEST_F(OnCluster, KeysThatBelongTogetherAreOnOneMaster) {
  auto names = names_everywhere();
  names.push_back("a{" + next_name() + '}');
  for (const auto& one : names) {
    EXPECT_TRUE(redis_lock::call_once(client, one, 60s, [] {}));
    EXPECT_FALSE(redis_lock::call_once(client, one, 60s, [] {}));
    EXPECT_TRUE(value_of("once:" + one));
  }
  names.push_back(next_name() + "}x");  // its lock is in another slot: lock:{cache:<name>}
  Cache cache{client};
  for (const auto& one : names) {
    EXPECT_EQ(cache.get_or_create(one, 60s, [] { return "made"; }), "made");
    EXPECT_EQ(value_of("cache:" + one), "made");
    Lock lock = cache.lock(one);
    EXPECT_EQ(error_of([&] { return cache.erase(lock); }), errc::not_owned);
    const std::lock_guard guard{lock};
    EXPECT_TRUE(cache.erase(lock));
  }
  for (const auto& one : names) {
    const auto create = [&] {
      in_background([&] { cache.set(one, "newer", 60s); }).get();
      return "old";
    };
    EXPECT_EQ(cache.get_or_create(one, 60s, create), "old");
    EXPECT_EQ(value_of("cache:" + one), "newer");
    cache.invalidate(one);
    EXPECT_EQ(cache.get(one), std::nullopt);
  }
  for (const auto& one : names) {
    const auto create = [&] {
      cache.set(one, std::string(100'000, 'p'), 60s);  // large enough to be compared by its digest
      return "final";
    };
    EXPECT_EQ(cache.get_or_create(one, 60s, create), "final");
    EXPECT_TRUE(value_of("cache:" + one) == "final");
  }
}

TEST_F(OnCluster, LocksAreListedAndResetInBatches) {
  const Client patient{fleet().uri("command_timeout=20s")};  // a late reply would spoil the counts
  const auto options = apart();
  const auto foreign = options.key_prefix + "without a hash tag";
  ASSERT_EQ(fleet().redis(foreign).string("SET", foreign, "x"), "OK");
  std::vector<std::string> names{"plain", "a}b", "{}", "{}c", "x{y", "{tag}more", "{t}{u}"};
  while (names.size() < 600) names.push_back(std::to_string(names.size()));
  std::deque<Lock> locks;
  for (const auto& one : names) locks.emplace_back(patient, one, options).lock();
  const auto reads = [] {
    long long all = 0;
    for (const auto master : fleet().masters())
      all += fleet().member(master).redis().info("total_reads_processed");
    return all;
  };
  constexpr auto most = 100;  // instead of two for each lock
  const auto at_first = reads();
  EXPECT_THAT(listed(patient, options.key_prefix), ::testing::UnorderedElementsAreArray(names));
  const auto when_listed = reads();
  EXPECT_LT(when_listed - at_first, most);
  EXPECT_EQ(reset_all(patient, options.key_prefix, options.signal_prefix), names.size());
  EXPECT_LT(reads() - when_listed, most);
  EXPECT_EQ(reset_all(patient, options.key_prefix, options.signal_prefix), 0U);
  EXPECT_EQ(value_of(foreign), "x");
}

// The way there.

using ClusterDiscovery = OnCluster;

TEST_F(ClusterDiscovery, IsFoundFromAnyMemberThatAnswers) {
  // Earlier tests cause failovers, so any member may be a master now. A frozen master would take
  // the cluster down.
  std::vector<Index> replicas;
  for (const auto master : fleet().masters()) replicas.push_back(fleet().replicas_of(master).at(0));
  const auto frozen = replicas.at(0);
  fleet().member(frozen).freeze();
  for (const auto& seeds : {std::vector{replicas.at(1)}, {frozen, replicas.at(2)}}) {
    const Client other{fleet().uri("command_timeout=1s&retry_for=0", seeds)};
    for (const auto& one : names_everywhere()) {
      Lock lock{other, one};
      ASSERT_TRUE(lock.try_lock());
      EXPECT_EQ(value_of(key_of(one)), lock.id());
    }
  }
}

TEST_F(ClusterDiscovery, ThatLeadsToAWrongServerFailsQuickly) {
  const RedisServer standalone{Transport::tcp};
  const auto alone = address_of(standalone.endpoint());
  const auto dead = own_address() + ':' + std::to_string(free_port());
  const auto master = fleet().masters().front();
  auto foreign = next_name();
  while (fleet().owner_of("lock:" + foreign) == master) foreign = next_name();
  for (const auto& [where, server, reason] : std::vector<std::array<std::string, 3>>{
           {"redis+cluster://" + dead + "?retry_for=300", "server " + dead, "no connection"},
           {"redis+cluster://" + alone, "server " + alone, "cluster support disabled"},
           {"redis://:secret@" + fleet().member(master).address(), "", "MOVED"}}) {
    Lock lock{where, foreign};
    const Stopwatch watch;
    EXPECT_THAT(message_of<Error>([&] { return lock.try_lock(); }),
                AllOf(HasSubstr(server), HasSubstr(reason)));
    EXPECT_LT(watch.elapsed(), 5s) << "to ask again does not help";
  }
}

// A slot that moves, while its locks are in use.

class MovingSlot : public OnCluster {
 protected:
  void SetUp() override {
    source = fleet().owner_of(key);
    target = fleet().another_master(source);
  }
  void TearDown() override {
    if (migration) migration->finish();
    OnCluster::TearDown();
  }

  [[nodiscard]] int slot() const { return fleet().slot_of(key); }
  void begin() {
    migration.emplace(fleet(), slot(), target);
    fleet().member(target).redis().command("SCRIPT", "FLUSH");  // as if nobody had used it yet
  }
  void finish() {
    migration->finish();
    migration.reset();
    ASSERT_EQ(fleet().owner_of(key), target);
  }
  void migrate() {
    begin();
    finish();
  }

  [[nodiscard]] std::optional<std::string> at_source() {
    return fleet().member(source).redis().string("GET", key);
  }
  /// Also while the slot does not belong to the target yet.
  [[nodiscard]] std::optional<std::string> at_target() {
    auto& redis = fleet().member(target).redis();
    redis.command("ASKING");
    return redis.string("GET", key);
  }
  Index source = 0, target = 0;
  std::optional<ClusterFleet::Migration> migration;
};

TEST_F(MovingSlot, TakesItsHoldersWaitersAndReleasesAlong) {
  Bystanders all{uri, name, [this]() -> Redis& { return fleet().redis(key); }};
  for (int round = 0; round < 5; ++round) {
    migrate();
    std::swap(source, target);
    all.expect_contest_goes_on();
  }
  all.act();
  all.expect_served(std::chrono::steady_clock::now());
  all.expect_holder_releases();
}

TEST_F(MovingSlot, IsFollowedByAReleaseWhoseConnectionThenCarriesAWait) {
  const Client patient{fleet().uri("command_timeout=20s")};
  Lock moving{patient, name, deferred(leased_for(600s))};
  Lock blocker{client, name_at(source), leased_for(600s)}, blocked{patient, blocker.name()};
  blocker.lock();
  moving.lock();
  EXPECT_FALSE(blocked.try_lock());  // leaves an idle connection beside the reserved one
  migrate();
  moving.unlock();
  auto receiver = redis_lock_test::begin(blocked);
  EXPECT_TRUE(eventually([&] { return !value_of(key); }));
  blocker.unlock();
  EXPECT_TRUE(receiver.get().guard);
}

TEST_F(MovingSlot, IsFollowedByGuardedWritesAndTokens) {
  Lock lock{client, name, fenced()}, other{Client{uri}, name, fenced()};
  // The clock cannot replace this counter, so the last token shows that it has moved, too.
  fleet().redis(key).command("SET", "lock-fence:{" + name + "}", counter_ahead_of_the_clock);
  lock.lock();
  migrate();
  const auto data = "data:{" + name + "}";
  lock.guarded_eval("redis.call('INCR', KEYS[1])", {data});
  EXPECT_EQ(value_of(data), "1");
  lock.unlock();
  std::swap(source, target);
  begin();
  auto acquired = in_background([&] { return other.try_lock_for(patience); });
  EXPECT_EQ(acquired.wait_for(200ms), std::future_status::timeout) << "the fence may be anywhere";
  finish();
  EXPECT_TRUE(acquired.get());
  EXPECT_EQ(other.fencing_token(), counter_ahead_of_the_clock + 2);
}

TEST_F(MovingSlot, CostsNoNewConnection) {
  const Client patient{fleet().uri("command_timeout=20s")};
  Lock lock{patient, name, leased_for(600s)};
  const auto move_twice = [&] {
    migrate();
    EXPECT_FALSE(lock.locked());
    std::swap(source, target);
    migrate();
    EXPECT_TRUE(acquired(lock).guard);
    EXPECT_TRUE(eventually([&] { return !value_of(key); }));
    std::swap(source, target);
  };
  for (int round = 0; round < 3; ++round) move_twice();
  EXPECT_EQ(patient.stats().reconnects, 0U);
}

/// Many slots that move while threads lock and unlock names in all of them.
class Reshard : public MovingSlot {
 protected:
  static constexpr int thread_count = 6, moving_slots = 60;

  /// Runs `move_slots(first, last)`, which must move those slots from `source` to `target`.
  void expect_no_failure_and_few_connections(const std::function<void(int, int)>& move_slots) {
    std::vector<std::string> names;
    const int first = first_of_moving_slots();
    for (int i = 0; names.size() < 3 * moving_slots; ++i) {
      auto one = name + '-' + std::to_string(i);
      const int its_slot = redis_lock::detail::slot_of(one);
      if (its_slot >= first && its_slot < first + moving_slots) names.push_back(std::move(one));
    }
    const auto connections = [](Index at) {
      return fleet().member(at).redis().info("connected_clients");
    };
    const auto at_source_before = connections(source), at_target_before = connections(target);

    const Client busy{fleet().uri("connect_timeout=20s&command_timeout=20s&retry_for=20s")};
    std::atomic<bool> has_ended{false};
    const auto work = [&](unsigned seed) {
      auto order = names;
      std::shuffle(order.begin(), order.end(), std::mt19937{seed});
      // The last pass begins after the reshard, and so meets every slot at its new master.
      for (bool is_last_pass = false; !is_last_pass;) {
        is_last_pass = has_ended;
        for (const auto& one : order) {
          Lock lock{busy, one, reporting_errors()};
          const std::lock_guard guard{lock};
        }
      }
    };
    std::vector<std::future<void>> workers;
    for (unsigned i = 0; i < thread_count; ++i)
      workers.push_back(in_background([&, i] { return work(i); }));
    EXPECT_TRUE(eventually([&] { return busy.stats().released > 0; }));
    EXPECT_NO_THROW(move_slots(first, first + moving_slots - 1));
    has_ended = true;
    for (auto& worker : workers) EXPECT_NO_THROW(worker.get());

    EXPECT_EQ(fleet().owner_of(key_of(names.front())), target);
    EXPECT_LE(connections(source) - at_source_before, 3 * thread_count);
    EXPECT_LE(connections(target) - at_target_before, 3 * thread_count);
  }

 private:
  /// Returns the first of `moving_slots` consecutive slots of `source`. Earlier tests have moved
  /// some slots.
  [[nodiscard]] int first_of_moving_slots() {
    auto& member = fleet().member(source);
    for (const auto& range : member.redis().command("CLUSTER", "SLOTS").elements) {
      const auto& fields = range.elements;
      if (fields.at(2).elements.at(1).integer == member.port() &&
          fields[1].integer - fields[0].integer >= moving_slots)
        return static_cast<int>(fields[0].integer);
    }
    throw std::runtime_error("the source has too few consecutive slots");
  }
};

TEST_F(Reshard, FailsNoCallAndPilesUpNoConnections) {
  expect_no_failure_and_few_connections([this](int first, int last) {
    for (int each = first; each <= last; ++each) fleet().migrate(each, target);
  });
}

/// These tests need Valkey 9. `tests/matrix.sh valkey` fetches that server, and runs them.
using AtomicMigration = Reshard;

TEST_F(AtomicMigration, FailsNoCallAndPilesUpNoConnections) {
  expect_no_failure_and_few_connections(
      [this](int first, int last) { fleet().migrate_atomically(first, last, target); });
}

TEST_F(AtomicMigration, TakesHoldersWaitersAndReleasesAlong) {
  Bystanders all{uri, name, [this]() -> Redis& { return fleet().redis(key); }};
  fleet().migrate_atomically(slot(), slot(), target);
  all.expect_contest_goes_on();
  all.act();
  all.expect_served(std::chrono::steady_clock::now());
  all.expect_holder_releases();
}

// Half-migrated: a key that is still there is at the source, any other at the target.

TEST_F(MovingSlot, HalfMovedProtectsALockWhereverItIs) {
  for (const bool is_at_source : {true, false}) {
    std::optional<Holder> holder;
    if (is_at_source) holder.emplace(client, name, 1500ms);
    begin();
    if (!is_at_source) holder.emplace(client, name, 1500ms);  // there was none yet: a new key
    const auto id = holder->lock().id();
    EXPECT_EQ(is_at_source ? at_source() : at_target(), id);
    Lock other{Client{uri}, name, leased_for(60s)};
    EXPECT_FALSE(other.try_lock());
    EXPECT_FALSE(other.try_lock_for(300ms));
    EXPECT_EQ(other.owner(), id);
    EXPECT_EQ(holder->lock().guarded_eval("return 7").integer, 7);
    holder->expect_renewed_after(std::chrono::steady_clock::now());
    EXPECT_EQ(is_at_source ? at_source() : at_target(), id);
    finish();
    EXPECT_FALSE(other.try_lock());
    holder->expect_releases();
    EXPECT_TRUE(other.try_lock());
    std::swap(source, target);
  }
}

TEST_F(MovingSlot, HalfMovedDoesNotSplitAGuardedScript) {
  const auto list = "data:{" + name + "}";
  const std::string replace =
      "local key = KEYS[1] or ARGV[1] redis.call('DEL', key) redis.call('RPUSH', key, 'new') "
      "return #KEYS";
  Lock lock{client, name};
  const std::lock_guard guard{lock};
  for (const auto& keys : {std::vector{list}, std::vector<std::string>{}}) {
    fleet().redis(list).command("RPUSH", list, "old");
    begin();
    auto reply = in_background([&] { return lock.guarded_eval(replace, keys, {list}); });
    EXPECT_EQ(reply.wait_for(200ms), std::future_status::timeout);
    finish();
    EXPECT_EQ(reply.get().integer, std::ssize(keys)) << "the script sees only its own keys";
    EXPECT_EQ(fleet().redis(list).string("LINDEX", list, -1), "new");
    std::swap(source, target);
  }
}

TEST_F(MovingSlot, HalfMovedDoesNotDelayAGuardedSet) {
  const auto data = "data:{" + name + "}";
  Lock lock{client, name};
  const std::lock_guard guard{lock};
  lock.guarded_set(data, "old");
  begin();
  lock.guarded_set(data, "newer");
  lock.guarded_set(data, "newest", 1min);
  finish();
  EXPECT_EQ(value_of(data), "newest");
}

/// A script that has keys at both servers does not run.
TEST_F(MovingSlot, HalfMovedDoesNotEndTheWaitForAScript) {
  const Client hasty{fleet().uri("retry_for=100")};
  LockActor reader{Role::reader, client, name, leased_for(60s)};
  Semaphore permit{client, name, 2, leased_for(60s)}, second_permit{hasty, name, 2};
  Lock fenced_lock{hasty, name, fenced()};
  LockActor second_reader{Role::reader, hasty, name, leased_for(60s)};
  const auto written = "{" + name + "}-written";
  LockActor last_reader{Role::reader, client, written, leased_for(60s)};
  LockActor writer{Role::writer, hasty, written, leased_for(60s)};
  reader.acquire();
  last_reader.acquire();
  permit.lock();
  auto writes = writer.start_try_for(patience);
  EXPECT_TRUE(eventually([&] { return fleet().redis(key).exists("shared-lock:" + written); }));
  begin();
  auto waits = in_background([&] { return second_permit.try_lock_for(patience); });
  auto is_fenced = in_background([&] { return fenced_lock.lock(), true; });
  auto reads = second_reader.start_try_for(patience);
  EXPECT_EQ(waits.wait_for(1s), std::future_status::timeout);
  for (auto* each : {&is_fenced, &reads, &writes})
    EXPECT_EQ(each->wait_for(0s), std::future_status::timeout);
  finish();
  EXPECT_FALSE(last_reader.release());
  for (auto* each : {&waits, &is_fenced, &reads, &writes}) EXPECT_TRUE(each->get());
}

/// The source lets no script write a key that is gone, even if that script has deleted it.
TEST_F(MovingSlot, HalfMovedLetsTheOnlyPermitBeExtended) {
  Semaphore permit{client, name, 2};
  permit.lock();
  begin();
  EXPECT_NO_THROW(permit.extend());
  EXPECT_EQ(redis_lock::holders(client, name, redis_lock::LockKind::permit).size(), 1U);
}

TEST_F(MovingSlot, HalfMovedKeepsAKeyForMinHold) {
  const auto options = with(&Options::min_hold, milliseconds{60s}, leased_for(60s));
  Lock lock{client, name, options};
  Semaphore permit{client, name, 2, options};
  lock.lock();
  permit.lock();
  auto& redis = fleet().member(source).redis();
  redis.command("LPUSH", "semaphore-signal:{" + name + '}', "1");  // of the other permit
  begin();
  lock.unlock();
  permit.unlock();
  EXPECT_TRUE(lock.locked());
  EXPECT_EQ(redis_lock::holders(client, name, redis_lock::LockKind::permit).size(), 1U);
}

TEST_F(MovingSlot, HalfMovedWaitsForTheReplicasOfTheTarget) {
  begin();
  for (const auto expire : {milliseconds{30s}, redis_lock::no_expiry}) {
    auto options = leased_for(expire);
    options.replicas = {1, 2s};  // longer than command_timeout
    Lock lock{client, name, options};
    EXPECT_TRUE(lock.try_lock());
    EXPECT_EQ(at_target(), lock.id());
    lock.unlock();
    EXPECT_TRUE(acquired(lock).guard.owns_lock());
    EXPECT_TRUE(eventually([this] { return !at_target(); }));
    auto& replica = fleet().member(fleet().replicas_of(target).front());
    replica.freeze();
    options.replicas.timeout = 700ms;
    Lock in_vain{client, name, options};
    EXPECT_THAT(message_of<Error>([&] { return in_vain.try_lock(); }), HasSubstr("0 of 1"));
    replica.revive();
    EXPECT_TRUE(eventually([this] { return !at_target(); }, 5s)) << "it went back";
  }
}

/// Each look at the lock is redirected.
TEST_F(MovingSlot, HalfMovedCostsAWaiterOneConnection) {
  const Holder holder{client, name, 30s};
  begin();
  migration->move_key(key);
  const auto connections = [this] {
    return fleet().member(target).redis().info("total_connections_received");
  };
  const auto before = connections();
  Lock blocking{client, name}, polled{client, name};
  Receiver<Lock> receiver;
  async_lock_for(polled, 1s, receiver.callback());
  EXPECT_FALSE(blocking.try_lock_for(1s));
  EXPECT_FALSE(receiver.get().guard.owns_lock());
  EXPECT_LE(connections() - before, 4) << "two for the waiters, and one for a renewal";
}

/// The target has failed over, and its successor was not told.
TEST_F(MovingSlot, UnknownToItsTargetDelaysAnAcquisition) {
  Lock lock{client, name};
  fleet().set_migrating(slot(), target);
  auto acquired = in_background([&] { return lock.try_lock(); });
  EXPECT_EQ(acquired.wait_for(200ms), std::future_status::timeout);
  fleet().set_stable(slot());
  EXPECT_TRUE(acquired.get());
}

TEST_F(MovingSlot, HalfMovedIsListedAndReset) {
  const auto options = apart();
  const auto second = "{" + name + "}-2";
  Lock at_the_source{client, name, options}, at_the_target{client, second, options};
  at_the_source.lock();
  begin();
  at_the_target.lock();
  EXPECT_THAT(listed(client, options.key_prefix), ::testing::UnorderedElementsAre(name, second));
  // The signal of reset_all() always expires after a second, so block in BLPOP before the call.
  auto waiter = fleet().member(target).client();
  const auto id = std::to_string(waiter.integer("CLIENT", "ID"));
  waiter.command("ASKING");
  const auto signal_key = options.signal_prefix + "{" + name + "}";
  auto signal = in_background([&] { return waiter.command("BLPOP", signal_key, 15); });
  ASSERT_TRUE(eventually([&] {
    const auto waiting = fleet().member(target).redis().clients_with(" cmd=blpop ");
    return std::count(waiting.begin(), waiting.end(), id) == 1;
  }));
  EXPECT_EQ(reset_all(client, options.key_prefix, options.signal_prefix), 2U);
  EXPECT_FALSE(at_the_source.locked());
  EXPECT_FALSE(at_the_target.locked());
  EXPECT_FALSE(signal.get().is_nil());
  waiter.command("ASKING");
  EXPECT_EQ(waiter.integer("LLEN", signal_key), 0) << "a second signal was left";
}

TEST_F(MovingSlot, HalfMovedSharedLockAndSemaphoreAreReset) {
  SharedLock shared{client, name, leased_for(60s)};
  Semaphore permit{client, name, 1, leased_for(60s)};
  shared.lock_shared();
  permit.acquire();
  begin();
  EXPECT_TRUE(shared.reset());
  EXPECT_TRUE(permit.reset());
  for (const auto kind : {redis_lock::LockKind::reading, redis_lock::LockKind::permit})
    EXPECT_THAT(redis_lock::holders(client, name, kind), ::testing::IsEmpty());
  migration->finish();
  migration.reset();
  shared.unlock_shared();
}

TEST_F(OnCluster, ListingThrowsIfSlotsKeepMoving) {
  const auto options = apart();
  const auto lock_key = options.key_prefix + '{' + name + '}';
  int count = 0;
  const auto hold_another_lock = [&] {
    fleet().redis(lock_key).command("SET", lock_key + std::to_string(++count), "id", "PX", 60'000);
  };
  // Each scan finds one new lock, and another slot moves meanwhile.
  const auto move_slot = [&](const redis_lock::HeldLock&) {
    const auto slot = (fleet().slot_of(lock_key) + count) % 16384;
    fleet().migrate(slot, fleet().another_master(fleet().owner_of(slot)));
    if (count < 20) hold_another_lock();
  };
  hold_another_lock();
  EXPECT_THAT(
      message_of<Error>([&] { redis_lock::held_locks(client, move_slot, options.key_prefix); }),
      HasSubstr("may have missed locks"));
}

TEST_F(OnCluster, MultiLockTakesTwoNamesOfOneKeyOnce) {
  const auto in_braces = '{' + name + '}';
  redis_lock::MultiLock both{client, {in_braces, name, in_braces + "2"}};
  ASSERT_EQ(both.size(), 2U);
  EXPECT_EQ(&both.at(in_braces), &both.at(name));
  EXPECT_THROW((void)both.at(name + "2"), std::out_of_range);
  EXPECT_TRUE(both.try_lock());
  EXPECT_EQ(value_of(key), both.at(in_braces).id());
  EXPECT_EQ(redis_lock::MultiLock(Client{}, {in_braces, name}).size(), 2U) << "without a cluster";
}

TEST_F(MovingSlot, ListsAKeyThatMovesToAServerAlreadyScanned) {
  const auto options = apart();
  std::vector<std::unique_ptr<Lock>> held;
  auto missing = names_everywhere();
  for (const auto& each : missing) {
    held.push_back(std::make_unique<Lock>(client, each, options));
    held.back()->lock();
  }
  const auto key_at = [&](const std::string& each) {
    return options.key_prefix + "{" + each + "}";
  };
  std::vector<std::string> reported;
  const auto tell = [&](const redis_lock::HeldLock& lock) {
    reported.push_back(lock.name);
    missing.erase(std::remove(missing.begin(), missing.end(), lock.name), missing.end());
    if (missing.size() != 1 || migration) return;
    const auto first = fleet().owner_of(key_at(reported.front()));
    migration.emplace(fleet(), fleet().slot_of(key_at(missing.front())), first);
    migration->move_key(key_at(missing.front()));
  };
  redis_lock::held_locks(client, tell, options.key_prefix);
  EXPECT_EQ(reported.size(), held.size());
  EXPECT_THAT(missing, ::testing::IsEmpty());
}

/// The lock's keys are on two servers, so neither runs a script that names both keys. If a signal
/// exists, the release script fails halfway, after it has deleted the signal.
TEST_F(MovingSlot, HalfMovedWakesAWaiterAtARelease) {
  for (const bool has_signal : {false, true}) {
    if (has_signal) Lock{client, name}.lock();
    LockActor holder{Role::lock, client, name, leased_for(60s)};
    LockActor waiter{Role::lock, Client{uri}, name, leased_for(60s)};
    holder.acquire();
    begin();
    auto waits = waiter.start_try_for(patience);
    EXPECT_FALSE(holder.release());
    EXPECT_TRUE(waits.get());
    finish();
    std::swap(source, target);
  }
}

// Failovers.

class MasterInCluster : public OnCluster, public ::testing::WithParamInterface<Harm> {};
INSTANTIATE_TEST_SUITE_P(, MasterInCluster, Values(Harm::kill, Harm::freeze),
                         ::testing::PrintToStringParamName());

TEST_P(MasterInCluster, ThatFailsLosesNoReplicatedLock) {
  const auto master = fleet().owner_of(key);
  Bystanders all{uri, name, [this]() -> Redis& { return fleet().redis(key); }};
  fleet().replicate(master);
  const auto promoted = fleet().next_promotion(master);
  fleet().member(master).suffer(GetParam());
  all.act();
  const auto at = promoted->wait();
  ASSERT_NE(fleet().owner_of(key), master);
  all.expect_served(at);

  // The old master comes back, and is a replica.
  fleet().restore();
  ASSERT_NE(fleet().owner_of(key), master);
  all.expect_contest_goes_on();
  all.expect_holder_releases();
}

TEST_F(OnCluster, StandInPrecedesAPollerAfterACrashOfTheMaster) {
  const auto master = fleet().owner_of(key);
  HolderAndPoller both{uri, name};
  fleet().replicate(master);
  for (const auto replica : fleet().replicas_of(master)) {
    auto& redis = fleet().member(replica).redis();
    redis.say("CONFIG SET replica-read-only no");
    redis.say("FLUSHALL");  // as if the lock had not been replicated
    redis.say("CONFIG SET replica-read-only yes");
  }
  fleet().member(master).kill();
  both.expect_poller_to_follow_the_unlock();
}

TEST_F(OnCluster, TokensIncreaseAfterAFailoverThatLosesTheirCounters) {
  const auto master = fleet().owner_of(key);
  LatestTokens tokens{uri, '{' + name + '}'};
  fleet().replicate(master);
  for (const auto replica : fleet().replicas_of(master)) {
    auto& redis = fleet().member(replica).redis();
    redis.say("CONFIG SET replica-read-only no");
    redis.say("FLUSHALL");  // as if the counters had not been replicated
    redis.say("CONFIG SET replica-read-only yes");
  }
  const auto promoted = fleet().next_promotion(master);
  fleet().member(master).kill();
  static_cast<void>(promoted->wait());
  tokens.expect_greater_ones();
}

TEST_F(OnCluster, SlotThatMovesCausesNoPause) {
  expect_no_pause([&] {
    Lock lock{Client{uri}, next_name()};
    EXPECT_TRUE(lock.try_lock());
    lock.unlock();
    const auto slot = fleet().slot_of(key_of(lock.name()));
    fleet().migrate(slot, fleet().another_master(fleet().owner_of(slot)));
    return time_of([&] { EXPECT_TRUE(lock.try_lock()); });
  });
}

/// Another server gets the address of a master that has failed, and would grant its locks.
TEST_F(OnCluster, AnAddressThatIsReusedLeadsToNoSecondHolder) {
  const auto master = fleet().owner_of(key);
  auto& member = fleet().member(master);
  Lock late{client, name, leased_for(60s)};
  EXPECT_FALSE(late.locked());  // the client knows the way
  Lock holder{Client{uri}, name, leased_for(60s)};
  ASSERT_TRUE(holder.try_lock());
  fleet().replicate(master);
  const auto promoted = fleet().next_promotion(master);
  member.kill();
  static_cast<void>(promoted->wait());
  for (const std::vector<std::string>& arguments :
       {{"--requirepass", "secret"}, std::vector<std::string>{}}) {
    const RedisServer stranger{any_transport, arguments, arguments.empty() ? "" : "secret",
                               member.port()};
    EXPECT_FALSE(late.try_lock());
    EXPECT_EQ(late.owner(), holder.id());
    EXPECT_FALSE((Lock{Client{uri}, name, leased_for(60s)}.try_lock()));
  }
}

/// The only server in the URI has left the cluster, and immediately replies that it knows no slots.
TEST_F(ClusterDiscovery, OutlastsTheServerThatTheUriNames) {
  const auto ranges = fleet().member(0).redis().command("CLUSTER", "SLOTS").elements;
  auto slots = "*" + std::to_string(ranges.size()) + "\r\n";
  for (const auto& range : ranges) {
    const auto& master = range.elements.at(2).elements;
    slots += "*3\r\n:" + std::to_string(range.elements[0].integer) +
             "\r\n:" + std::to_string(range.elements[1].integer) + "\r\n*3\r\n" +
             bulk(master.at(0).text) + ":" + std::to_string(master.at(1).integer) + "\r\n" +
             bulk(master.at(2).text);
  }
  std::atomic<bool> has_left{false};
  const FakeServer named{FakeServer::each_command([&](const Command& command) -> std::string {
    if (command.front() != "CLUSTER") return "+OK\r\n";
    if (command.at(1) == "MYID") return bulk("left");
    return has_left ? "*0\r\n" : slots;
  })};
  const Client other{"redis+cluster://:secret@" + address_of(named.endpoint()) + "?retry_for=10s"};
  const auto names = names_everywhere();
  for (const auto& each : names) EXPECT_FALSE((Lock{other, each}.locked()));
  has_left = true;
  for (int round = 0; round < 3; ++round) {
    for (const auto master : fleet().masters())
      fleet().member(master).redis().say("CLIENT KILL TYPE normal");
    for (const auto& each : names) {
      Lock lock{other, each, leased_for(60s)};
      EXPECT_TRUE(lock.try_lock());
    }
  }
  Lock fresh{"redis+cluster://:secret@" + address_of(named.endpoint()) + "?retry_for=0", name};
  EXPECT_THAT(message_of<Error>([&] { return fresh.try_lock(); }),
              HasSubstr("it knows no server that has a slot"));
}

class FrozenMasterInCluster : public OnCluster {
 protected:
  void SetUp() override { need_all_slots(false); }
  void TearDown() override {
    OnCluster::TearDown();
    need_all_slots(true);
  }

  /// Whether the masters refuse all commands while some slot has no master, as is the default.
  static void need_all_slots(bool all) {
    for (Index i = 0; i < fleet().size(); ++i) {
      fleet().member(i).redis().command("CONFIG", "SET", "cluster-require-full-coverage",
                                        all ? "yes" : "no");
    }
  }
};

TEST_F(FrozenMasterInCluster, DoesNotDelayRenewalsOnOtherMasters) {
  const auto master = fleet().owner_of(key);
  const Client calm{fleet().uri("command_timeout=5s&connect_timeout=5s")};
  std::vector<std::unique_ptr<Holder>> elsewhere;
  for (const auto other : fleet().masters()) {
    if (other == master) continue;
    for (int i = 0; i < 3; ++i)
      elsewhere.push_back(std::make_unique<Holder>(calm, name_at(other), 1500ms));
  }
  Holder there{calm, name, 3s}, for_shorter{calm, name_at(master), 900ms};
  const auto promoted = fleet().next_promotion(master);
  fleet().member(master).freeze();
  const auto at = promoted->wait();
  // A renewal is under way to the frozen master all the time: each could block for 5 s.
  EXPECT_TRUE(eventually([&] { return for_shorter.losses().count() == 1; }))
      << "its lease is shorter than the failover";
  for (auto& holder : elsewhere) {
    holder->expect_renewed_after(at);
    holder->expect_releases();
  }
}

/// A cluster of one master, which another one joins.
TEST(JoiningMaster, IsPartOfALaterListingAndReset) {
  std::array<std::atomic<int>, 2> ports{};
  std::atomic<bool> has_joined{false};
  const auto has_lock = [&](const std::string& name) {
    return FakeServer::each_command([&, name](const Command& command) -> std::string {
      if (command.front() == "CLUSTER") {
        if (!has_joined) return "*1\r\n" + slots_at(ports[0]);
        return "*2\r\n" + slots_at(ports[0], 0, 8191) + slots_at(ports[1], 8192);
      }
      if (command.front() == "SCAN")
        return "*2\r\n" + bulk("0") + encode(Command{"lock:{" + name + '}'});
      if (command.front() == "GET") return bulk("id");
      return command.front() == "EVALSHA" ? ":1\r\n" : ":1000\r\n";
    });
  };
  const FakeServer one{has_lock("a")}, other{has_lock("b")};
  ports[0] = one.endpoint().port;
  ports[1] = other.endpoint().port;
  const Client client{"redis+cluster://127.0.0.1:" + std::to_string(ports[0])};
  EXPECT_THAT(listed(client), ElementsAre("a"));
  has_joined = true;
  EXPECT_THAT(listed(client), ElementsAre("a", "b"));
  EXPECT_EQ(redis_lock::reset_all(client), 2U);
}

TEST(EndlessRedirects, AreRetriedWithABackOffUntilRetryForHasElapsed) {
  std::atomic<int> port{0}, reads{0};
  const FakeServer master{FakeServer::each_command([&](const Command& command) -> std::string {
    if (command.front() == "CLUSTER") return "*1\r\n" + slots_at(port);
    ++reads;
    return "-TRYAGAIN Multiple keys request during rehashing of slot\r\n";
  })};
  port = master.endpoint().port;
  Lock lock{"redis+cluster://" + address_of(master.endpoint()) + "?retry_for=300", "job"};
  EXPECT_THAT(message_of<Error>([&] { return lock.locked(); }), HasSubstr("TRYAGAIN"));
  EXPECT_GE(reads, 2);
  EXPECT_LT(reads, 30);
}

/// The servers of a cluster are replaced, while the client has no reason to ask for others.
class ReplacedServer : public ::testing::Test {
 protected:
  /// Says who has the lower and the upper half of the slots.
  [[nodiscard]] FakeServer::Answer member(const std::string& id) {
    return FakeServer::each_command([this, id](const Command& command) -> std::string {
      if (command.front() == "GET" && moves.exchange(false))
        return "-MOVED 2906 127.0.0.1:" + std::to_string(upper) + "\r\n";
      if (command.front() == "GET") return id == "new" ? bulk("holder") : "$-1\r\n";
      if (command.at(1) == "MYID") return bulk(id);
      if (refuses_first.exchange(false)) refuses(id) = true;
      if (refuses(id)) return "-LOADING Redis is loading the dataset in memory\r\n";
      ++questions;
      const auto half = [this](int port, int first) {
        return slots_at(port, first, first + 8191, port == old_port ? "old" : "new");
      };
      return "*2\r\n" + half(lower, 0) + half(upper, 8192);
    });
  }

  [[nodiscard]] std::atomic<bool>& refuses(const std::string& id) {
    return id == "old" ? old_refuses : new_refuses;
  }

  std::atomic<int> lower{0}, upper{0}, questions{0};
  std::atomic<bool> moves{false};
  std::atomic<bool> refuses_first{false};  // the next one that is asked for the slots, from then on
  std::atomic<bool> old_refuses{false}, new_refuses{false};
  std::optional<FakeServer> old{member("old")};
  const FakeServer successor{member("new")};
  const int old_port = old->endpoint().port, new_port = successor.endpoint().port;
  const std::string uri = "redis+cluster://" + address_of(old->endpoint());
};

TEST_F(ReplacedServer, IsDetectedBeforeTheOldServerShutsDown) {
  lower = upper = old_port;
  Lock lock{uri, "job"};
  EXPECT_FALSE(lock.locked());
  lower = upper = new_port;
  EXPECT_TRUE(eventually([&] { return lock.locked(); }))
      << "the old one still says that it is free";
  old.reset();
  EXPECT_TRUE(lock.locked());
}

TEST_F(ReplacedServer, IsDetectedSoonIfASlotMoves) {
  lower = old_port;
  upper = new_port;
  Lock lock{uri, "job"};  // in the slot 2906
  EXPECT_FALSE(lock.locked());
  const int before = questions;
  refuses_first = moves = true;
  EXPECT_TRUE(lock.locked());
  EXPECT_TRUE(eventually([&] { return old_refuses || new_refuses; }, 5s));
  EXPECT_TRUE(eventually([&] { return questions > before; })) << "the other one is asked then";
}

}  // namespace
}  // namespace redis_lock_test
