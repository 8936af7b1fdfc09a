// Redis Sentinel: servers and sentinels that fail, and what the latter say.

#include "support/sentinel.hpp"
#include "failover.hpp"
#include "restart.hpp"
#include "support/proxy.hpp"
#include "token_sources.hpp"

namespace redis_lock_test {
namespace {

class OnSentinels : public ::testing::Test {
 protected:
  /// One fleet for all tests, which leave it as they found it.
  static SentinelFleet& fleet() {
    static SentinelFleet one{{"secret-of-servers", "secret-of-sentinels"}};
    return one;
  }

  void TearDown() override { fleet().restore(); }

  static Redis& present_master() { return fleet().redis(); }

  const std::string name = unique_name();
  const std::string key = "lock:" + name;
  /// Longer than a failover takes.
  const std::string patient = "command_timeout=500&retry_for=20s";
};

// Sentinels that fail, or have no good news.

class Sentinels : public OnSentinels {
 protected:
  /// Checks what the error of a lock() says.
  static void expect_fails(const Client& client, errc code, const std::vector<std::string>& words) {
    Lock lock{client, "name"};
    const Stopwatch watch;
    try {
      lock.lock();
      ADD_FAILURE() << "it got the lock";
    } catch (const Error& error) {
      EXPECT_EQ(error.code(), code) << error.what();
      for (const auto& each : words) EXPECT_THAT(error.what(), HasSubstr(each));
      EXPECT_THAT(error.what(), Not(HasSubstr("secret")));
    }
    EXPECT_LT(watch.elapsed(), soon) << "to ask again does not help";
  }
};

TEST_F(Sentinels, OneIsEnough) {
  fleet().sentinel(0).freeze();
  fleet().sentinel(1).kill();
  Lock lock{fleet().uri("retry_for=0"), name};
  EXPECT_TRUE(lock.try_lock());
  EXPECT_EQ(fleet().redis().string("GET", key), lock.id());
}

TEST_F(Sentinels, ThatDoNotAnswerAreNamed) {
  auto& first = fleet().sentinel(0);
  const auto uri = fleet().uri("command_timeout=200&retry_for=300", {0});
  first.kill();
  expect_fails(uri, errc::connection_failed, {"sentinel", first.address()});
  first.revive();
  first.freeze();
  expect_fails(uri, errc::timed_out, {"sentinel", first.address()});
}

TEST_F(Sentinels, ThatRefuseAreDistinguishedFromTheMaster) {
  const auto endpoint = redis_lock::Endpoint::parse(fleet().uri("retry_for=60s"));
  for (const std::string password : {"", "secret-but-wrong"}) {
    auto wrong = endpoint;
    wrong.sentinel->password = password;
    expect_fails(wrong, errc::authentication_failed, {"sentinel"});
  }
  auto wrong = endpoint;
  wrong.password = "secret-but-wrong";
  expect_fails(wrong, errc::authentication_failed,
               {"master " + fleet().master().address(), "WRONGPASS"});
  wrong = endpoint;
  wrong.sentinel->master_name = "nobody";
  expect_fails(wrong, errc::server_error, {"sentinel", "\"nobody\""});
}

/// A sentinel that has old news, or was cut off: it names a replica as the master.
using StaleSentinel = Sentinels;

TEST_F(StaleSentinel, DoesNotKeepOthersFromReportingTheMaster) {
  auto& replica = fleet().member(fleet().replicas().front());
  replica.break_replication();
  Lock holder{fleet().uri(), name};
  holder.lock();
  const FakeServer fake{FakeServer::each_command([&](const Command& command) {
    return command.front() == "SENTINEL" ? master_at(replica.port()) : "+OK\r\n";
  })};
  const auto both = address_of(fake.endpoint()) + ',' + fleet().sentinel(1).address();
  Lock other{fleet().uri_by_way_of(both, "retry_for=10s"), name};
  EXPECT_EQ(other.owner(), holder.id()) << "the replica does not know of it";
}

/// The nearest sentinel reports a former master, which still grants locks. The other sentinels are
/// far away.
TEST_F(StaleSentinel, NearTheClientGivesItNoSecondMaster) {
  const auto password = fleet().passwords().servers;
  const RedisServer earlier{Transport::tcp, {"--requirepass", password}, password};
  const FakeServer nearby{FakeServer::each_command([&](const Command& command) {
    return command.front() == "SENTINEL" ? master_at(earlier.endpoint().port) : "+OK\r\n";
  })};
  std::deque<Proxy> distant;
  auto addresses = address_of(nearby.endpoint());
  for (const Index i : {Index{0}, Index{1}}) {
    distant.emplace_back(fleet().sentinel(i).endpoint(), Transport::tcp).delay_replies(100ms);
    addresses += ',' + address_of(distant.back().endpoint());
  }
  // Each operation has a new connection.
  const Client client{fleet().uri_by_way_of(addresses, "max_idle=0&retry_for=10s")};
  Lock holder{client, name, leased_for(60s)}, other{client, name, leased_for(60s)};
  ASSERT_TRUE(holder.try_lock());
  EXPECT_EQ(fleet().redis().string("GET", key), holder.id());
  for (int i = 0; i < 3; ++i) EXPECT_FALSE(other.try_lock());

  // An idle connection that breaks makes the master suspect.
  const Client idle{fleet().uri_by_way_of(addresses, "retry_for=10s")};
  Lock third{idle, name, leased_for(60s)};
  for (int i = 0; i < 3; ++i) {
    EXPECT_FALSE(third.try_lock());
    fleet().redis().say("CLIENT KILL TYPE normal");
  }
}

// Failovers.

class MasterOfSentinels : public OnSentinels, public ::testing::WithParamInterface<Harm> {};
INSTANTIATE_TEST_SUITE_P(, MasterOfSentinels, Values(Harm::kill, Harm::freeze),
                         ::testing::PrintToStringParamName());

TEST_P(MasterOfSentinels, ThatFailsLosesNoReplicatedLock) {
  Bystanders all{fleet().uri(patient), name, present_master};
  const Client idle_client{fleet().uri(patient)};
  ASSERT_TRUE((Lock{idle_client, unique_name()}.try_lock()));
  fleet().replicate();
  const auto switched = fleet().next_switch();
  const auto old = fleet().harm_master(GetParam());
  all.act();
  const auto at = switched->wait();
  ASSERT_NE(fleet().master_index(), old);
  all.expect_served(at);

  // The old master comes back, and is a replica: also for who has not used the library meanwhile.
  fleet().restore();
  ASSERT_NE(fleet().master_index(), old);
  Lock follows{idle_client, name};
  EXPECT_TRUE(follows.try_lock());
  EXPECT_EQ(fleet().redis().string("GET", key), follows.id());
  all.expect_contest_goes_on();
  all.expect_holder_releases();
}

TEST_P(MasterOfSentinels, ThatFailsBeforeReplicatingCostsTheLock) {
  const Client client{fleet().uri(patient)};
  for (const auto replica : fleet().replicas()) fleet().member(replica).break_replication();
  Holder holder{client, name, 3s};
  const auto switched = fleet().next_switch();
  fleet().harm_master(GetParam());
  static_cast<void>(switched->wait());
  EXPECT_TRUE(eventually([&] { return holder.losses().count() > 0; }));
  EXPECT_EQ(holder.losses().codes(), std::vector{make_error_code(errc::lease_lost)});
  EXPECT_FALSE(holder.lock().owns_lock());
  Lock next{client, name};
  EXPECT_TRUE(next.try_lock_for(soon)) << "a stand-in ends with the old lease";
  std::error_code error;
  holder.lock().unlock(error);
  EXPECT_EQ(error, errc::lease_lost);
  EXPECT_EQ(fleet().redis().string("GET", key), next.id());
}

TEST_F(OnSentinels, StandInPrecedesAPollerAfterACrashOfTheMaster) {
  for (const auto replica : fleet().replicas()) fleet().member(replica).break_replication();
  HolderAndPoller both{fleet().uri(patient), name};
  fleet().harm_master(Harm::kill);
  both.expect_poller_to_follow_the_unlock();
}

TEST_F(OnSentinels, TokensIncreaseAfterAFailoverThatLosesWrites) {
  LatestTokens tokens{fleet().uri(patient), name};
  fleet().replicate();
  for (const auto replica : fleet().replicas()) fleet().member(replica).break_replication();
  tokens.expect_greater_ones();
  const auto switched = fleet().next_switch();
  fleet().harm_master(Harm::kill);
  static_cast<void>(switched->wait());
  tokens.expect_greater_ones();
}

using MasterDemotedBySentinels = OnSentinels;

TEST_F(MasterDemotedBySentinels, SendsItsWaitersAndHoldersToItsSuccessor) {
  Bystanders all{fleet().uri(patient), name, present_master};
  fleet().replicate();
  const auto old = fleet().master_index();
  const auto switched = fleet().next_switch();
  fleet().complete_fail_over();
  const auto at = switched->wait();
  // What the sentinels do a while later. It ends each BLPOP there with -UNBLOCKED.
  auto& successor = fleet().master();
  fleet().member(old).redis().command("REPLICAOF", successor.host(), successor.port());
  all.act();
  all.expect_served(at);
  all.expect_holder_releases();
}

/// A planned failover. The old master serves its clients until a sentinel makes it a replica, which
/// takes 8 s or more. In these tests, the old master refuses that command.
class ReplacedMaster : public OnSentinels {
 protected:
  void SetUp() override { set_right_to_demote("-"); }
  void TearDown() override {
    // The sentinels close the connections to a server that they make a replica.
    EXPECT_TRUE(eventually([this] {
      try {
        set_right_to_demote("+");
        return fleet().restore(), true;
      } catch (const std::runtime_error&) {
        return false;
      }
    }));
  }

  /// Returns when another server has become the master. By then, the Clients of this URI have left
  /// the old master, and new Clients find the new one.
  FirstTimeTrue::Time replace() {
    const auto switched = fleet().next_switch();
    fleet().complete_fail_over();
    const auto at = switched->wait();
    EXPECT_TRUE(eventually([this] {
      const auto clients = old().redis().string("CLIENT", "LIST").value_or("");
      return clients.find("name=app") == clients.npos;
    }));
    for (const Index i : {Index{0}, Index{1}, Index{2}}) {
      EXPECT_TRUE(
          eventually([&] { return fleet().sentinel(i).named_master() != old().address(); }));
    }
    EXPECT_TRUE(old().is_master());
    return at;
  }
  [[nodiscard]] Member& old() { return fleet().member(old_); }

  const std::string uri = fleet().uri(patient + "&client_name=app");

 private:
  void set_right_to_demote(const std::string& sign) {
    old().redis().command("ACL", "SETUSER", "default", sign + "slaveof", sign + "replicaof");
  }
  const Index old_ = fleet().master_index();
};

TEST_F(ReplacedMaster, LosesItsWaitersAndHoldersToItsSuccessor) {
  Bystanders all{uri, name, present_master};
  fleet().replicate();
  const auto at = replace();
  all.act();
  all.expect_served(at);
  all.expect_holder_releases();
}

TEST_F(ReplacedMaster, CostsAnUnreplicatedLockAtOnce) {
  const Client client{uri};
  for (const auto replica : fleet().replicas()) fleet().member(replica).break_replication();
  RecordedErrors losses;
  Lock lock{client, name, losses.lost_from(renewed_for(10min))};
  lock.lock();
  replace();
  EXPECT_TRUE(eventually([&] { return losses.count() > 0; }));
  EXPECT_EQ(lock.loss_reason(), redis_lock::LossReason::gone);
  EXPECT_TRUE(eventually([&] { return fleet().redis().exists(key); })) << "its stand-in";
}

TEST_F(ReplacedMaster, IsAbandonedEvenWithoutPermissionToSubscribe) {
  for (const Index i : {Index{0}, Index{1}, Index{2}}) {
    fleet().sentinel(i).redis().command("ACL", "SETUSER", "asker", "reset", "on", ">secret",
                                        "+sentinel", "+ping");
  }
  auto endpoint = redis_lock::Endpoint::parse(uri);
  endpoint.sentinel->username = "asker";
  endpoint.sentinel->password = "secret";
  Lock lock{Client{endpoint}, name};
  EXPECT_FALSE(lock.locked());
  replace();
  EXPECT_TRUE(lock.try_lock());
  EXPECT_EQ(fleet().redis().string("GET", key), lock.id());
}

}  // namespace
}  // namespace redis_lock_test
