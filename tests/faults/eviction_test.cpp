// A server that evicts keys can delete a held lock, so acquisitions refuse it.

#include <deque>
#include <future>
#include <mutex>
#include <optional>
#include <string>

#include <redis_lock/async.hpp>
#include <redis_lock/detail/protocol/eviction.hpp>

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

TEST_P(RoleEviction, IsNoticedOnAnOpenConnection) {
  LockActor user{role, servers.clients(), name, leased_for(1h)};
  const auto is_refused = [&] {
    try {
      user.acquire();
    } catch (const Error& error) {
      return ::testing::Matches(refuses_eviction())(std::string{error.what()});
    }
    (void)user.release();
    return false;
  };
  EXPECT_FALSE(is_refused());
  start_evicting_everywhere();
  EXPECT_TRUE(eventually(is_refused));
}

TEST_P(RoleEviction, NamesTheServer) {
  start_evicting_everywhere();
  LockActor user{role, servers.clients(), name, {}};
  EXPECT_THAT(message_of([&] { user.acquire(); }), HasSubstr(servers.server().address()));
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
  EXPECT_THAT(message_of([&] { lock.lock(); }),
              AllOf(refuses_eviction(), HasSubstr(server.address())));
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
  const auto began = steady_clock::now();
  const auto calls = count_info_calls(redis, lock_often) - 1;  // the Client also reads the run_id
  EXPECT_THAT(calls, AllOf(Gt(1), Le(2 * (1 + (steady_clock::now() - began) / 3s))));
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
  const Client client{endpoint};
  EXPECT_TRUE((Lock{client, name}.try_lock()));
  redis.say("ACL LOG RESET");
  std::this_thread::sleep_for(redis_lock::detail::timing::eviction_check_interval);
  EXPECT_TRUE((Lock{client, name}.try_lock()));
  EXPECT_THAT(redis.command("ACL", "LOG").elements, IsEmpty()) << "INFO was repeated";
}

TEST(EvictionCheck, RefusesAPolicyWithoutALimit) {
  const auto is_refused = [](const std::string& fields) {
    const redis_lock::Reply info{redis_lock::Reply::Kind::string, 0, "# Memory\r\n" + fields};
    return redis_lock::detail::eviction_refusal_of(info).has_value();
  };
  EXPECT_TRUE(is_refused("maxmemory_policy:volatile-lru\r\n"));
  EXPECT_FALSE(is_refused("maxmemory_policy:noeviction\r\n"));
  EXPECT_FALSE(is_refused("used_memory:1\r\n"));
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

TEST(QuorumEviction, IsReportedOnceForManyLockObjects) {
  QuorumServers nodes{3};
  start_evicting(nodes.redis(2));
  const auto clients = nodes.clients();
  RecordedErrors errors;
  std::atomic<int> open_acquisitions{0};
  auto options = with(&Options::on_error, errors.on_error());
  options.on_event = [&](const Event& event) {
    open_acquisitions += event.kind == Event::Kind::acquired ? 1 : -1;
  };
  const auto lock_once = [&] {
    QuorumLock{clients, "name", options}.lock();
    return errors.count() > 0;
  };
  EXPECT_TRUE(eventually(lock_once));
  for (int i = 0; i < 5; ++i) lock_once();
  EXPECT_EQ(errors.count(), 1U);
  EXPECT_THAT(errors.text(), AllOf(refuses_eviction(), HasSubstr(nodes.server(2).address())));
  EXPECT_EQ(open_acquisitions, 0) << "the report is not an event";
}

TEST(QuorumEviction, IsReportedByAHolderWhoseNodeComesLate) {
  QuorumServers nodes{3};
  start_evicting(nodes.redis(2));
  nodes.server(2).pause();
  RecordedErrors errors;
  QuorumLock lock{nodes.clients(), "name", with(&Options::on_error, errors.on_error())};
  lock.lock();
  nodes.server(2).resume();
  EXPECT_TRUE(eventually([&] { return errors.count() == 1; }));
}

TEST(QuorumEviction, HoldersRarelyAskTheNodeAndJoinItAfterTheRemedy) {
  QuorumServers nodes{3};
  auto& evicting = nodes.redis(2);
  start_evicting(evicting);
  const auto clients = nodes.clients();
  RecordedErrors errors;
  std::deque<QuorumLock> locks;
  for (int i = 0; i < 100; ++i) {
    locks
        .emplace_back(clients, std::to_string(i),
                      with(&Options::on_error, errors.on_error(), renewed_for(6s)))
        .lock();
  }
  ASSERT_TRUE(eventually([&] { return errors.count() == 1; }));
  evicting.reset_stats();
  std::this_thread::sleep_for(2500ms);
  // The process checks the node every 3 s, however many locks it holds. Attempts from before the
  // node's refusal may still arrive.
  const auto info_calls = evicting.info_text("cmdstat_info");  // "calls=1,…"; calls() omits INFO
  EXPECT_LT(info_calls.empty() ? 0 : std::stoi(info_calls.substr(info_calls.find('=') + 1)), 20);
  EXPECT_LT(evicting.calls_of("set"), 200);

  evicting.say("CONFIG SET maxmemory-policy noeviction");
  EXPECT_TRUE(eventually([&] { return evicting.integer("DBSIZE") == 100; }));
}

}  // namespace
}  // namespace redis_lock_test
