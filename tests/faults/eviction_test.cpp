// A server that evicts keys can delete a held lock, so acquisitions refuse it.

#include <future>
#include <mutex>
#include <optional>
#include <string>

#include <redis_lock/async.hpp>

#include "role_fault.hpp"

namespace redis_lock_test {
namespace {

void start_evicting(Redis& redis, const std::string& policy = "volatile-lru") {
  redis.say("CONFIG SET maxmemory 100mb");
  redis.command("CONFIG", "SET", "maxmemory-policy", policy);
}

/// Matches the text of the refusal, which names the policy and both remedies.
auto refuses_eviction() {
  return AllOf(HasSubstr("volatile-lru"), HasSubstr("noeviction"), HasSubstr("allow_eviction"));
}

/// Returns how often `work` has sent INFO to a server.
template <class Work>
long long count_info_calls(Redis& redis, const Work& work) {
  redis.reset_stats();
  work();
  const auto statistics = redis.info_text("cmdstat_info");  // such as "calls=2,usec=40"
  return statistics.empty() ? 0 : std::stoll(statistics.substr(statistics.find('=') + 1));
}

class RoleEviction : public OnEachRole {
 protected:
  void start_evicting_everywhere() {
    for (std::size_t i = 0; i < servers.size(); ++i) start_evicting(servers.redis(i));
  }
};
INSTANTIATE_TEST_SUITE_P(, RoleEviction, ValuesIn(all_roles), by_role);

TEST_P(RoleEviction, IsRefusedEachTimeAndLeavesNoKey) {
  start_evicting_everywhere();
  LockActor user{role, servers.clients("retry_for=1h"), name, leased_for(1h)};
  EXPECT_THAT(message_of([&] { user.acquire(); }), refuses_eviction());
  EXPECT_THAT(message_of([&] { return user.try_once(); }), refuses_eviction());
  EXPECT_TRUE(servers.comes_free());

  servers.command("CONFIG", "SET", "maxmemory-policy", "noeviction");
  EXPECT_TRUE(user.try_for(soon));
}

TEST_P(RoleEviction, IsRefusedWithoutWaitingForAHolder) {
  servers.block();
  start_evicting_everywhere();
  LockActor user{role, servers.clients(), name, {}};
  EXPECT_THAT(message_of([&] { return user.try_for(1h); }), refuses_eviction());
}

TEST_P(RoleEviction, CanBeAllowedAndThenSendsNoInfo) {
  start_evicting_everywhere();
  LockActor by_uri{role, servers.clients("allow_eviction=true"), "a", {}};
  LockActor by_option{role, servers.clients(), "b", with(&Options::allow_eviction, true)};
  const auto acquire = [&] { EXPECT_TRUE(by_uri.try_once() && by_option.try_once()); };
  EXPECT_EQ(count_info_calls(servers.redis(), acquire), 0);
}

TEST_P(RoleEviction, DoesNotDisturbAHolder) {
  const auto clients = servers.clients();
  LockActor holder{role, clients, name, renewed_for(renewable_lease)};
  holder.acquire();
  start_evicting_everywhere();
  servers.kill_connections();
  EXPECT_TRUE(eventually([&] { return servers.ids().size() == 1; }));
  if (role != Role::quorum) {  // the NodeSet counts the renewals of a QuorumLock
    EXPECT_TRUE(renews(clients.front()));
  }
  EXPECT_FALSE(holder.release());
}

class Eviction : public OnOwnServer {};

TEST_F(Eviction, IsAFinalError) {
  start_evicting(redis);
  try {
    Lock{server.uri(), name}.lock();
    ADD_FAILURE() << "the server was accepted";
  } catch (const Error& error) {
    EXPECT_EQ(error.code(), errc::server_error);
    EXPECT_FALSE(error.is_retryable());
  }
  EXPECT_FALSE(redis.exists(key));
}

TEST_F(Eviction, IsNamedEvenIfTheServerIsFull) {
  start_evicting(redis);
  redis.say("CONFIG SET maxmemory 1");
  EXPECT_THAT(message_of([&] { Lock{server.uri(), name}.lock(); }), refuses_eviction());
}

TEST_F(Eviction, NeedsBothALimitAndAPolicy) {
  start_evicting(redis, "noeviction");
  EXPECT_TRUE((Lock{server.uri(), name}.try_lock()));
  start_evicting(redis, "allkeys-lru");
  redis.say("CONFIG SET maxmemory 0");
  EXPECT_TRUE((Lock{server.uri(), name}.try_lock()));
}

TEST_F(Eviction, IsRefusedOnABorrowedConnection) {
  start_evicting(redis);
  const auto context = connect_hiredis(server.endpoint());
  Lock lock{context.get(), name, leased_for(1h)};
  EXPECT_THAT(message_of([&] { lock.lock(); }), refuses_eviction());
  EXPECT_FALSE(redis.exists(key));
#ifdef REDIS_REPLY_VERB  // in RESP3, the reply to INFO has a type of its own
  freeReplyObject(redisCommand(context.get(), "HELLO 3"));
  EXPECT_THAT(message_of([&] { lock.lock(); }), refuses_eviction());
#endif
}

TEST_F(Eviction, IsRefusedByAsynchronousWaitsAndCallOnce) {
  start_evicting(redis);
  const Client client{server.uri()};
  std::promise<std::string> result;
  Lock lock{client, name};
  redis_lock::async_lock(lock, [&](const Error* error, const std::unique_lock<Lock>&) {
    result.set_value(error ? error->what() : "acquired");
  });
  EXPECT_THAT(result.get_future().get(), refuses_eviction());
  EXPECT_THAT(message_of([&] { return redis_lock::call_once(client, name, 1h, [] {}); }),
              refuses_eviction());
}

TEST_F(Eviction, IsAllowedForACacheQueriesAndResetsWhichDoNotVouchForTheServer) {
  start_evicting(redis);
  const Client client{server.uri()};
  redis_lock::Cache cache{client};
  EXPECT_EQ(cache.get_or_create("key", 1h, [] { return std::string{"value"}; }), "value");
  cache.invalidate("key", [] {});
  cache.invalidate("key");
  EXPECT_TRUE(cache.lock("key").try_lock());
  servers.block();
  Lock lock{client, name};
  EXPECT_TRUE(lock.locked());
  EXPECT_TRUE(lock.reset());

  EXPECT_THAT(message_of([&] { lock.lock(); }), refuses_eviction());
}

TEST_F(Eviction, IsCheckedOnceForManyLockObjects) {
  const Client client{server.uri()};
  const auto context = connect_hiredis(server.endpoint());
  const auto lock_often = [&] {
    for (int i = 0; i < 5; ++i) {
      EXPECT_TRUE((Lock{client, name}.try_lock()));
      EXPECT_TRUE((Lock{context.get(), name, leased_for(1h)}.try_lock()));
    }
  };
  EXPECT_EQ(count_info_calls(redis, lock_often), 2);
}

TEST_F(Eviction, IsCheckedAgainOnANewConnection) {
  Lock lock{server.uri(), name};
  EXPECT_TRUE(lock.try_lock());
  release(lock);
  start_evicting(redis);
  servers.kill_connections();
  EXPECT_THAT(message_of([&] { lock.lock(); }), refuses_eviction());
}

TEST_F(Eviction, IsNotAssumedIfTheServerRefusesInfo) {
  start_evicting(redis);
  redis.say("ACL SETUSER limited on >secret ~* +@all -info");
  auto endpoint = server.endpoint();
  endpoint.username = "limited";
  endpoint.password = "secret";
  EXPECT_TRUE((Lock{endpoint, name}.try_lock()));
}

TEST(EvictionCheck, NamesTheRemedyIfAProxyHangsUpOnInfo) {
  const FakeServer proxy{FakeServer::each_command([](const Command& command) {
    return command.front() == "INFO" ? std::nullopt : std::optional<std::string>{"+PONG\r\n"};
  })};
  Lock lock{proxy.uri("retry_for=300ms"), "name"};
  EXPECT_THAT(message_of([&] { lock.lock(); }), HasSubstr("allow_eviction"));
}

TEST(QuorumEviction, NodeThatEvictsCountsAsRefusing) {
  QuorumServers nodes{3};
  start_evicting(nodes.redis(0));
  QuorumLock lock{nodes.clients(), "name"};
  lock.lock();
  EXPECT_TRUE(eventually([&] { return !lock.nodes().front().works; }));
  EXPECT_TRUE(eventually([&] { return !nodes.redis(0).exists("lock:name"); }));
  lock.unlock();

  nodes.redis(1).say("SET lock:name another");
  EXPECT_FALSE(lock.try_lock()) << "the grant of the evicting node has completed a majority";
}

}  // namespace
}  // namespace redis_lock_test
