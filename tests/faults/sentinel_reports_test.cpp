// What a Client does when sentinels name another server. The servers here do not replicate, so
// each test decides what the second server knows.

#include <deque>

#include <redis_lock/testing.hpp>

#include "faults.hpp"
#include "integration/async.hpp"
#include "support/sentinel.hpp"

namespace redis_lock_test {
namespace {

class SentinelReports : public ::testing::Test {
 protected:
  /// Starts `count` sentinels that monitor the first server, and returns their URI.
  [[nodiscard]] std::string start_sentinels(int count) {
    std::string addresses;
    for (int i = 0; i < count; ++i) {
      SentinelSettings settings{first.host(), first.port()};
      settings.down_after = 60s;
      addresses += (i == 0 ? "" : ",") + sentinels.emplace_back(settings).address();
    }
    return "redis+sentinel://" + addresses + '/' + sentinel_master_name +
           "?command_timeout=5s&client_name=app";
  }

  /// Returns whether a Client has subscribed at all running sentinels.
  [[nodiscard]] bool are_listened_to() {
    return std::all_of(sentinels.begin(), sentinels.end(), [](SentinelProcess& each) {
      return !each.is_running() ||
             eventually([&] { return !each.redis().clients_with(" sub=3").empty(); });
    });
  }

  /// Makes a sentinel monitor `master`.
  void repoint(Index sentinel, const Member& master) {
    auto& redis = sentinels.at(sentinel).redis();
    redis.command("SENTINEL", "REMOVE", sentinel_master_name);
    redis.command("SENTINEL", "MONITOR", sentinel_master_name, master.host(), master.port(), 2);
  }

  Member first{""}, second{""};
  std::deque<SentinelProcess> sentinels;
};

TEST_F(SentinelReports, AreRequestedForARealLockButNotForAFakeOne) {
  const Client client{start_sentinels(1)};
  const auto connections = [&] { return sentinels[0].redis().info("total_connections_received"); };
  const auto before = connections();
  redis_lock::FakeLock fake{client, "job", renewed_for(renewable_lease)};
  ASSERT_TRUE(acquired(fake).guard);
  fake.lock();
  ASSERT_TRUE(renews(client));
  EXPECT_EQ(connections(), before);

  Lock lock{client, "job"};
  EXPECT_TRUE(acquired(lock).guard);
  EXPECT_TRUE(are_listened_to());
}

TEST_F(SentinelReports, OfOneRepointedSentinelDoNotOutvoteTheOthers) {
  const Client client{start_sentinels(3)};
  Lock lock{client, "job", renewed_for(10min)};
  lock.lock();
  ASSERT_TRUE(are_listened_to());

  const auto connections = [&] { return sentinels[0].redis().info("total_connections_received"); };
  const auto before = connections();
  const auto held_on = first.redis().clients_with(" name=app");
  ASSERT_THAT(held_on, Not(IsEmpty()));
  repoint(2, second);
  EXPECT_TRUE(eventually([&] { return connections() > before; })) << "the others are asked";
  EXPECT_FALSE(eventually([&] { return !lock.owns_lock(); }, 300ms));
  EXPECT_EQ(first.redis().clients_with(" name=app"), held_on) << "it has never left the master";
  EXPECT_EQ(lock.owner(), lock.id());

  repoint(1, second);
  EXPECT_TRUE(eventually([&] { return !lock.owns_lock(); })) << "a majority does count";
}

TEST_F(SentinelReports, ThatCameBeforeTheRepointingAreRequestedAgain) {
  const Client client{start_sentinels(3)};
  sentinels[2].freeze();
  Lock lock{client, "job", renewed_for(10min)};
  lock.lock();
  ASSERT_TRUE(are_listened_to());

  // The frozen sentinel keeps the first lookup running, so the second +monitor starts none.
  repoint(0, second);
  EXPECT_FALSE(eventually([&] { return !lock.owns_lock(); }, 300ms)) << "one vote against one";
  repoint(1, second);
  std::this_thread::sleep_for(100ms);  // for the announcement; a later one only avoids the race
  sentinels[2].kill();
  EXPECT_TRUE(eventually([&] { return !lock.owns_lock(); }));
}

TEST_F(SentinelReports, OfANewMasterRepeatTheLatestReleases) {
  const Client client{start_sentinels(1)};
  Lock lock{client, "job"}, late{client, "late", deferred()}, kept{client, "kept"};
  // The replica was promoted while the locks were held. Only the old master sees the releases.
  for (auto* const each : {&lock, &late, &kept}) {
    each->lock();
    second.redis().command("SET", "lock:" + each->name(), each->id(), "PX", 600'000);
  }
  second.redis().say("SET lock:other somebody");
  late.unlock();
  lock.unlock();
  for (const auto* const name : {"job", "other"}) EXPECT_TRUE((Lock{client, name}.try_lock()));
  ASSERT_TRUE(are_listened_to());

  repoint(0, second);
  EXPECT_TRUE(eventually([&] { return second.redis().calls_of("get") >= 5; }));
  EXPECT_TRUE(eventually([&] { return !second.redis().exists("lock:job"); }));
  EXPECT_TRUE(eventually([&] { return !second.redis().exists("lock:late"); }));
  EXPECT_EQ(second.redis().string("GET", "lock:other"), "somebody");
  EXPECT_EQ(second.redis().string("GET", "lock:kept"), kept.id());
}

TEST_F(SentinelReports, OfASecondNewMasterRepeatTheSameReleases) {
  const Client client{start_sentinels(1)};
  Member third{""};
  Lock lock{client, "job", renewed_for(10min)};
  lock.lock();
  for (auto* const replica : {&second, &third})
    replica->redis().command("SET", "lock:job", lock.id(), "PX", 600'000);
  lock.unlock();
  ASSERT_TRUE(are_listened_to());

  for (auto* const promoted : {&second, &third}) {
    repoint(0, *promoted);
    EXPECT_TRUE(eventually([&] { return !promoted->redis().exists("lock:job"); }));
  }
}

}  // namespace
}  // namespace redis_lock_test
