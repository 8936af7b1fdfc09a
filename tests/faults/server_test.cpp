// Servers that refuse new connections, or that refuse writes temporarily or for lack of memory.
// unit/error_test.cpp covers the classification of their errors.

#include <filesystem>
#include <ostream>
#include <tuple>

#include "integration/async.hpp"
#include "role_fault.hpp"

namespace redis_lock_test {
namespace {

using ::testing::Combine;

/// A state in which a server refuses writes with `error`, and the commands that begin and end it.
struct State {
  const char *error, *begin, *end;
};
void PrintTo(const State& state, std::ostream* stream) { *stream << state.error; }

class RefusingServer : public OnRoleServers,
                       public ::testing::WithParamInterface<std::tuple<Role, State>> {
 protected:
  RefusingServer() : OnRoleServers(std::get<0>(GetParam())) {}

  void begin() { say(state.begin); }
  void end() { say(state.end); }

  /// Checks that a call that has begun ends well when the state ends, and not before.
  void expect_ridden_out(std::future<bool> call) {
    EXPECT_EQ(call.wait_for(100ms), std::future_status::timeout);
    end();
    EXPECT_TRUE(call.get());
  }

  const State state = std::get<1>(GetParam());

 private:
  void say(const char* command) {
    for (std::size_t i = 0; i < servers.size(); ++i) servers.redis(i).say(command);
  }
};

// After a failover, a server is a replica still, or a master whose replicas have not come yet.
const State is_replica{"READONLY", "REPLICAOF 127.0.0.1 1", "REPLICAOF NO ONE"};
const State lacks_replicas{"NOREPLICAS", "CONFIG SET min-replicas-to-write 1",
                           "CONFIG SET min-replicas-to-write 0"};
const auto by_role_only = [](const auto& test) { return name_of(std::get<0>(test.param)); };

INSTANTIATE_TEST_SUITE_P(, RefusingServer, Combine(ValuesIn(all_roles), Values(is_replica)),
                         by_role_only);
INSTANTIATE_TEST_SUITE_P(LackingReplicas, RefusingServer,
                         Combine(Values(Role::lock, Role::quorum), Values(lacks_replicas)),
                         by_role_only);

TEST_P(RefusingServer, IsRetriedByEachOperation) {
  LockActor user{role, servers.clients("retry_for=20s"), name, leased_for(60s)};
  begin();
  expect_ridden_out(user.start_try_for(20s));
  if (role != Role::reader) {
    begin();
    expect_ridden_out(in_background([&] {
      user.extend(600s);
      return true;
    }));
  }
  begin();
  expect_ridden_out(user.start_release());
  EXPECT_TRUE(servers.comes_free());
}

TEST_P(RefusingServer, LosesNeitherHolderNorWaiter) {
  RecordedErrors losses;
  const auto clients = servers.clients("retry_for=20s");
  LockActor holder{role, clients, name, losses.lost_from(renewed_for(2s))};
  holder.acquire();
  LockActor waiter{role == Role::reader ? Role::writer : role, clients, name, leased_for(60s)};
  auto waits = waiter.start_try_for(20s);
  ASSERT_TRUE(servers.are_waiting(1));
  begin();
  const auto client = clients.front();
  EXPECT_TRUE(eventually([&] { return client.stats().renewals_failed > 0; }));
  end();
  EXPECT_TRUE(renews(client));
  EXPECT_EQ(losses.count(), 0U);
  EXPECT_EQ(waits.wait_for(0ms), std::future_status::timeout);
  EXPECT_FALSE(holder.release());
  EXPECT_TRUE(waits.get());
}

TEST_P(RefusingServer, IsReportedIfItLasts) {
  Proxies proxies{servers};
  LockActor holder{role, servers.clients("retry_for=300"), "held", leased_for(60s)};
  LockActor in_time{role, proxies.clients("retry_for=60s"), name, leased_for(60s)};
  LockActor patient{role, proxies.clients("retry_for=400"), name, leased_for(60s)};
  holder.acquire();
  begin();
  const auto expect_reported = [&](auto&& acquire) {
    const Stopwatch watch;
    EXPECT_THAT(message_of<Error>(acquire), HasSubstr(state.error));
    EXPECT_GE(watch.elapsed(), 400ms);
    EXPECT_LT(watch.elapsed(), soon);
  };
  expect_reported([&] { return in_time.try_for(400ms); });
  expect_reported([&] { return patient.start_acquire().get(); });
  EXPECT_LT(proxies.first().seen(), 200) << "with growing pauses";
  EXPECT_EQ(holder.release(), errc::server_error);
  EXPECT_FALSE(holder.owns());
}

/// A name that is released without waiting for the reply.
using RefusedDeferredRelease = RefusingServer;
INSTANTIATE_TEST_SUITE_P(, RefusedDeferredRelease,
                         Combine(ValuesIn(single_server_roles), Values(is_replica)), by_role_only);

TEST_P(RefusedDeferredRelease, IsRepeated) {
  Proxies proxies{servers};
  LockActor user{role, proxies.clients("retry_for=20s"), name, deferred()};
  user.acquire();
  begin();
  const auto before = proxies.first().seen();
  EXPECT_FALSE(user.release());
  EXPECT_TRUE(eventually([&] { return proxies.first().seen() >= before + 2; }));
  EXPECT_EQ(servers.ids().size(), 1U);
  end();
  EXPECT_TRUE(servers.comes_free());
}

#ifndef _WIN32  // the test writes into the server's folder
/// Servers that refuse writes with MISCONF, because their latest snapshot has failed.
class FailedSnapshot : public OnEachRole {
 protected:
  void begin() {
    for (std::size_t i = 0; i < servers.size(); ++i) {
      auto& redis = servers.redis(i);
      const auto folder = redis.command("CONFIG", "GET", "dir").elements.at(1).text;
      std::filesystem::create_directories(folder + "/dump.rdb/in the way");
      redis.command("CONFIG", "SET", "save", "3600 1");
      redis.command("BGSAVE");
      ASSERT_TRUE(eventually([&] {
        const auto info = redis.command("INFO", "persistence").text;
        return info.find("bgsave_status:err") != std::string::npos;
      }));
    }
  }
  void end() { servers.command("CONFIG", "SET", "stop-writes-on-bgsave-error", "no"); }

  /// Checks that a release is reported as failed, once, and is resent until it frees the lock.
  void expect_release_is_resent(const Options& options) {
    RecordedErrors errors;
    Proxies proxies{servers};
    LockActor user{role, proxies.clients("retry_for=1s"), name,
                   with(&Options::on_error, errors.on_error(), options)};
    user.acquire();
    begin();
    user.unlock();
    EXPECT_TRUE(eventually([&] { return errors.count() > 0; }));
    EXPECT_THAT(errors.text(), HasSubstr("MISCONF"));
    const auto before = proxies.first().seen("EVALSHA");
    EXPECT_TRUE(eventually([&] { return proxies.first().seen("EVALSHA") > before; }));
    end();
    EXPECT_TRUE(servers.comes_free());
    EXPECT_EQ(errors.count(), 1U);
  }
};
INSTANTIATE_TEST_SUITE_P(, FailedSnapshot, ValuesIn(all_roles), by_role);

TEST_P(FailedSnapshot, OnlyDelaysABlockingRelease) { expect_release_is_resent(leased_for(600s)); }

using FailedSnapshotOfOneServer = FailedSnapshot;
INSTANTIATE_TEST_SUITE_P(, FailedSnapshotOfOneServer, ValuesIn(single_server_roles), by_role);

TEST_P(FailedSnapshotOfOneServer, OnlyDelaysADeferredRelease) {
  expect_release_is_resent(deferred(leased_for(600s)));
}

/// Otherwise a program that keeps trying would fill the queue of releases.
TEST_P(FailedSnapshotOfOneServer, LeavesNothingToReleaseAfterARefusedAttempt) {
  load_scripts();
  Proxies proxies{servers};
  begin();
  {
    LockActor user{role, proxies.clients(), name, leased_for(600s)};
    EXPECT_THAT(message_of<Error>([&] { user.acquire(); }), HasSubstr("MISCONF"));
  }
  EXPECT_EQ(proxies.first().seen("EVALSHA"), 1);
}
#endif

/// Returns the error of a read on a connection whose initial PING gets the error `refusal`.
std::error_code error_after_refused_ping(const std::string& refusal) {
  const FakeServer server{FakeServer::each_command([&](const Command& command) -> std::string {
    if (command.front() == "PING") return '-' + refusal + "\r\n";
    return command.front() == "GET" ? bulk("holder") : "+OK\r\n";
  })};
  auto endpoint = server.endpoint();
  endpoint.credentials = [] { return redis_lock::Credentials{"app", "secret"}; };
  return error_of([&] { EXPECT_EQ((Lock{endpoint, "job"}.owner()), "holder"); });
}

/// While a server cannot save its data, it also refuses the PING with which some connections begin.
TEST(UnsavingServer, IsStillReadOnANewConnection) {
  EXPECT_FALSE(error_after_refused_ping("MISCONF Redis is configured to save RDB snapshots"));
}

TEST(ServerWithoutPing, IsRecognisedByTheWholeWord) {
  for (const char* text : {"ERR unknown command `ping`", "ERR Ping is off", "ERR skipping PING"})
    EXPECT_FALSE(error_after_refused_ping(text)) << text;
  for (const char* text : {"ERR the server is stopping", "ERR pinging failed", "FATAL no ping"})
    EXPECT_EQ(error_after_refused_ping(text), errc::server_error) << text;
}

TEST(ServerWithoutPing, IsUsedAgainAfterATimeout) {
  std::atomic<bool> is_frozen{true};
  const FakeServer server{FakeServer::each_command([&](const Command& command) -> std::string {
    if (is_frozen) return "";
    return command.front() == "PING" ? "-ERR unknown command 'PING'\r\n" : bulk("holder");
  })};
  Lock lock{server.uri("command_timeout=100"), "job"};
  const auto read = [&] { return error_of([&] { return lock.owner(); }); };
  ASSERT_EQ(read(), errc::timed_out);
  is_frozen = false;
  EXPECT_TRUE(eventually([&] { return !read(); }));
}

/// It knows EVALSHA, and says of each script that it does not have it.
TEST(ServerWithoutEval, IsReportedByTheFirstLock) {
  const RedisServer server{any_transport, {"--rename-command", "EVAL", ""}};
  const Client client{server.uri()};
  Lock lock{client, "job"}, other{client, "other"};
  for (int i = 0; i < 2; ++i) {
    EXPECT_THAT(message_of<Error>([&] { lock.lock(); }), HasSubstr("need atomic Lua scripts"));
    EXPECT_FALSE(lock.locked());
  }
  EXPECT_EQ(acquired(other).error, errc::server_error);
}

TEST(NewBorrowedLock, DoesNotRepeatTheCheckForScripts) {
  const RedisServer server;
  Redis{server.endpoint()}.command("SET", "lock:held", "other");
  const Proxy addresses[]{Proxy{server.endpoint()}, Proxy{server.endpoint()}};
  in_threads(1, [&](int) {  // a thread that knows no server yet
    for (int i = 0; i < 10; ++i) {
      for (const auto& proxy : addresses) {
        const auto context = connect_hiredis(proxy.endpoint());
        Lock{context.get(), std::to_string(i), 30s}.lock();
        EXPECT_FALSE((Lock{context.get(), "held", 30s}.try_lock()));
      }
    }
  });
  for (const auto& proxy : addresses)
    EXPECT_EQ(proxy.seen("EVALSHA"), 11) << "one check, and ten releases";
}

TEST(ReusedBorrowedLock, DoesNotRepeatTheCheckForScriptsInANewThread) {
  const RedisServer server;
  const Proxy proxy{server.endpoint()};
  const auto context = connect_hiredis(proxy.endpoint());
  Lock lock{context.get(), "job", 30s};
  for (int i = 0; i < 3; ++i) in_threads(1, [&](int) { const std::lock_guard guard{lock}; });
  EXPECT_EQ(proxy.seen("EVALSHA"), 4) << "one check, and three releases";
}

TEST(NewBorrowedLock, ChecksForScriptsAtAnotherAddressAndAfterAnError) {
  const RedisServer usual, without_eval{any_transport, {"--rename-command", "EVAL", ""}};
  Proxy proxy{usual.endpoint()};
  const auto error_at = [](const redis_lock::Endpoint& address, const char* name) {
    return error_of([&] { Lock{connect_hiredis(address).get(), name, 30s}.lock(); });
  };
  in_threads(1, [&](int) {  // a thread that knows no server yet
    EXPECT_FALSE(error_at(proxy.endpoint(), "job"));
    EXPECT_EQ(error_at(without_eval.endpoint(), "job"), errc::server_error);
    proxy.lead_to(without_eval.endpoint());
    EXPECT_FALSE(error_at(proxy.endpoint(), "stays taken"));
    EXPECT_EQ(error_at(proxy.endpoint(), "job"), errc::server_error);
  });
  EXPECT_FALSE(Redis{without_eval.endpoint()}.exists("lock:job"));
}

TEST(ServerWithoutEval, IsReportedByAQuorumLock) {
  std::deque<RedisServer> servers;
  std::vector<Client> nodes;
  const std::vector<std::string> arguments{"--rename-command", "EVAL", ""};
  for (int i = 0; i < 3; ++i)
    nodes.emplace_back(servers.emplace_back(any_transport, arguments).uri());
  QuorumLock lock{nodes, "job"};
  EXPECT_THAT(message_of<Error>([&] { lock.lock(); }), HasSubstr("need atomic Lua scripts"));
}

/// A server that accepts only whole seconds as the timeout of a BLPOP.
using ServerBeforeRedis6 = OnEachRole;
INSTANTIATE_TEST_SUITE_P(, ServerBeforeRedis6, ValuesIn(all_roles), by_role);

TEST_P(ServerBeforeRedis6, FailsAWaitWithTheNeededVersionAndLeavesNoKey) {
  servers.block();
  Proxies proxies{servers};
  for (std::size_t i = 0; i < servers.size(); ++i) proxies.at(i).reject_fractional_timeouts();
  LockActor user{role, proxies.clients("retry_for=1h"), name, leased_for(1h)};
  EXPECT_THAT(message_of([&] { user.acquire(); }), HasSubstr("needs Redis 6.0 or later"));
  EXPECT_THAT(message_of([&] { return user.try_for(1h); }), HasSubstr("needs Redis 6.0 or later"));
  servers.unblock();
  EXPECT_TRUE(servers.comes_free());
}

using BorrowedBeforeRedis6 = OnOwnServer;

TEST_F(BorrowedBeforeRedis6, ReleasesTheGrantThatFollowsARefusedWait) {
  redis.command("SET", key, "other", "PX", "3600000");
  Proxy proxy{server.endpoint()};
  proxy.reject_fractional_timeouts();
  const auto context = connect_hiredis(proxy.endpoint());
  Lock lock{context.get(), name, 1h};
  const auto error_of_a_wait = [&] { return message_of([&] { lock.lock(); }); };
  EXPECT_THAT(error_of_a_wait(), HasSubstr("needs Redis 6.0 or later"));

  const auto waits_before = proxy.seen("BLPOP");
  proxy.hold("BLPOP");
  auto error = in_background(error_of_a_wait);
  ASSERT_TRUE(eventually([&] { return proxy.seen("BLPOP") > waits_before; }));
  redis.command("DEL", key);
  proxy.deliver_held();
  EXPECT_THAT(error.get(), HasSubstr("needs Redis 6.0 or later"));
  EXPECT_FALSE(redis.exists(key));
}

/// A server whose math.min() and math.max() do not convert strings, as in Lua 5.4.
using ServerWithNewerLua = OnEachRole;
INSTANTIATE_TEST_SUITE_P(, ServerWithNewerLua, ValuesIn(single_server_roles), by_role);

TEST_P(ServerWithNewerLua, RenewsAndHandsOver) {
  Proxies proxies{servers};
  proxies.first().precede_scripts_with(
      "local math = {floor = math.floor, "
      "min = function(a, b) return b < a and b or a end, "
      "max = function(a, b) return a < b and b or a end} ");
  const auto clients = proxies.clients();
  LockActor holder{role, clients, name, renewed_for(3s)};
  holder.acquire();
  LockActor waiter{role == Role::reader ? Role::writer : role, clients, name, leased_for(60s)};
  auto turn = waiter.start_try_for(patience);
  EXPECT_TRUE(renews(clients.front()));
  EXPECT_FALSE(holder.release());
  EXPECT_TRUE(turn.get());
}

TEST(ClusterBehindOneAddress, RefusesANameWithoutATagAfterOneWithATag) {
  const FakeServer proxy{FakeServer::each_command([](const Command& command) -> std::string {
    if (command.front() == "SET") return "+OK\r\n";
    const bool has_two_slots = command.size() > 4 && command[3] == "lock:job";
    return has_two_slots ? "-ERR CROSSSLOT Keys in request don't hash to the same slot\r\n"
                         : ":0\r\n";
  })};
  const Client client{proxy.uri()};
  Lock tagged{client, "{job}"}, untagged{client, "job"};
  tagged.lock();
  tagged.unlock();
  EXPECT_THAT(message_of<Error>([&] { untagged.lock(); }), HasSubstr("a name in braces"));
}

/// A server that is shutting down replies to PING, but postpones writes until a replica has caught
/// up. Its successor accepts them.
TEST(ServerThatPostponesWrites, IsWaitedForWhileItAnswersPings) {
  const RedisServer server;
  Redis redis{server.endpoint()};
  redis.command("CLIENT", "PAUSE", 600'000, "WRITE");
  const Client client{server.uri("command_timeout=200&retry_for=20s")};
  Lock lock{client, "job"}, polled{client, "polled"};
  auto locks = in_background([&] { return lock.lock(), true; });
  auto polls = begin(polled);
  EXPECT_EQ(locks.wait_for(1s), std::future_status::timeout);
  EXPECT_FALSE(polls.was_called());
  redis.command("CLIENT", "UNPAUSE");
  EXPECT_TRUE(locks.get());
  EXPECT_TRUE(polls.get().guard.owns_lock());
}

/// A server that has no memory left: it runs what frees some, or needs none.
class FullServer : public OnEachRole {
 protected:
  void fill() { servers.command("CONFIG", "SET", "maxmemory", "1"); }
  void empty() { servers.command("CONFIG", "SET", "maxmemory", "0"); }

  /// Checks the result of an acquisition. The scripts of a SharedLock and a Semaphore begin with a
  /// deletion, after which Redis lets them write.
  template <class Acquire>
  void expect_refused(Acquire&& acquire) {
    const bool is_refused = role == Role::lock || role == Role::quorum;
    EXPECT_EQ(message_of<Error>(acquire).find("OOM") != std::string::npos, is_refused);
  }
};
INSTANTIATE_TEST_SUITE_P(, FullServer, ValuesIn(all_roles), by_role);

TEST_P(FullServer, RenewsAndReleasesButRefusesLocks) {
  const auto clients = servers.clients();
  LockActor user{role, clients, name, renewed_for(2s)};
  user.acquire();
  fill();
  EXPECT_TRUE(renews(clients.front()));
  expect_releases(user);
  const Stopwatch watch;
  expect_refused([&] { return user.try_for(2 * soon); });
  EXPECT_LT(watch.elapsed(), soon) << "this is no state that passes";
  empty();
  EXPECT_TRUE(user.owns() || user.try_once());
}

TEST_P(FullServer, WakesTheWaiter) {
  servers.block();
  LockActor user{role, servers.clients(), name, leased_for(60s)};
  auto waiter = user.start_try_for(patience);
  ASSERT_TRUE(servers.are_waiting(1));
  fill();
  servers.unblock();
  EXPECT_EQ(waiter.wait_for(2s), std::future_status::ready) << "it sleeps on for its three seconds";
  expect_refused([&] { return waiter.get(); });
  empty();
  EXPECT_TRUE(user.owns() || user.try_once());
}

/// No new connection can be opened once the lock is held. What is open stays open.
using RenewalWithoutAConnection = OnOwnServer;

TEST_F(RenewalWithoutAConnection, KeepsTheLockThoughNewOnesAreRefused) {
  const Client client{server.uri()};
  Lock lock{client, name, renewed_for(2400ms)};
  const auto expect_renewed = [&] {
    EXPECT_TRUE(renews(client, 2)) << "the connection that acquired it is open and good";
    expect_owned(lock);
  };
  lock.lock();
  redis.say("CONFIG SET maxclients " + std::to_string(redis.info("connected_clients")));
  expect_renewed();
  release(lock);
  lock.lock();
  expect_renewed();
  redis.say("CONFIG SET maxclients 1000");
  redis.say("CONFIG SET requirepass rotated");
  expect_renewed();
}

}  // namespace
}  // namespace redis_lock_test
