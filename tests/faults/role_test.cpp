// What connections, servers and scripts may suffer, for each way to hold a name.

#include <deque>

#include "role_fault.hpp"

namespace redis_lock_test {
namespace {

using RoleFault = OnEachRole;
INSTANTIATE_TEST_SUITE_P(, RoleFault, ValuesIn(all_roles), by_role);
using RoleWithoutQuorum = OnEachRole;  // which leaves out a node that does not answer
INSTANTIATE_TEST_SUITE_P(, RoleWithoutQuorum, ValuesIn(single_server_roles), by_role);
using RoleWithExtend = OnEachRole;
INSTANTIATE_TEST_SUITE_P(, RoleWithExtend,
                         Values(Role::lock, Role::quorum, Role::writer, Role::permit), by_role);

// Connections that are killed, and scripts that are flushed.

TEST_P(RoleFault, KilledIdleConnectionsAreNotNoticed) {
  const auto clients = servers.clients("retry_for=0");
  std::deque<LockActor> users;
  std::vector<std::future<bool>> at_once;  // so that there are several idle connections
  for (int i = 0; i < 3; ++i) {
    users.emplace_back(role, clients, name + std::to_string(i), leased_for(60s));
    at_once.push_back(users.back().start_acquire());
  }
  for (auto& acquired : at_once) acquired.get();
  servers.kill_connections();
  for (auto& user : users) EXPECT_FALSE(user.release());
  servers.kill_connections();
  for (auto& user : users) EXPECT_TRUE(user.try_once());
}

TEST_P(RoleWithoutQuorum, ARenewalUnderWayHoldsUpNoRelease) {
  Proxies proxies{servers};
  const auto clients = proxies.clients();
  LockActor user{role, clients, name, renewed_for(3s)};
  user.acquire();
  proxies.first().hold("EVALSHA");
  ASSERT_TRUE(eventually([&] { return proxies.first().holds(); }));
  EXPECT_FALSE(user.release());
  const auto stats = clients.front().stats();
  EXPECT_EQ(stats.renewed + stats.renewals_failed, 0U) << "it still waits for its reply";
  EXPECT_THAT(servers.ids(), IsEmpty());
  proxies.first().deliver_held();
  EXPECT_TRUE(user.try_once());
  EXPECT_FALSE(user.release());
  EXPECT_THAT(servers.ids(), IsEmpty()) << "the renewal makes no key";
  EXPECT_EQ(clients.front().stats().lost, 0U);
}

TEST_P(RoleFault, ScriptsMayBeFlushedAtAnyTime) {
  LockActor user{role, servers.clients(), name, leased_for(60s)};
  const auto flush = [&] { servers.command("SCRIPT", "FLUSH"); };
  for (int i = 0; i < 2; ++i) {
    flush();
    user.acquire();
    flush();
    if (role != Role::reader) user.extend(60s);
    flush();
    expect_releases(user);
    flush();
    EXPECT_TRUE(user.try_once());
    flush();
    expect_releases(user);
  }
}

TEST_P(RoleFault, ScriptsMayBeFlushedDuringAWait) {
  servers.block();
  LockActor user{role, servers.clients(), name, leased_for(60s)};
  auto waiter = user.start_try_for(patience);
  ASSERT_TRUE(servers.are_waiting(1));
  servers.unblock_with({"SCRIPT", "FLUSH"});
  EXPECT_TRUE(waiter.get());
  expect_releases(user);
}

// Servers that restart or stay away.

TEST_P(RoleFault, AWaiterSurvivesARestart) {
  servers.block();
  LockActor user{role, servers.clients("retry_for=20s"), name, renewed_for(5s)};
  auto waiter = user.start_acquire();
  ASSERT_TRUE(servers.are_waiting(1));
  servers.restart();
  EXPECT_TRUE(waiter.get());
  expect_releases(user);
}

TEST_P(RoleFault, AKilledServerIsAnErrorForEachOperation) {
  RecordedErrors complaints;
  const auto options = with(&Options::on_error, complaints.on_error(), leased_for(60s));
  const auto clients = servers.clients("retry_for=300");
  LockActor waiter{role, clients, name, options}, holder{role, clients, "held", options};
  LockActor in_time{role, servers.clients("retry_for=60s"), name, options};
  std::optional<LockActor> destroyed;
  destroyed.emplace(role, clients, "destroyed", options);
  holder.acquire();
  destroyed->acquire();
  servers.block();
  auto waits = waiter.start_acquire(), waits_in_time = in_time.start_try_for(2s);
  ASSERT_TRUE(servers.are_waiting(2));
  const Stopwatch watch;
  servers.kill();
  EXPECT_EQ(error_of([&] { return waits.get(); }), errc::connection_failed);
  EXPECT_GE(watch.elapsed(), 290ms);
  EXPECT_EQ(error_of([&] { return waits_in_time.get(); }), errc::connection_failed);
  EXPECT_EQ(holder.release(), errc::connection_failed);
  EXPECT_FALSE(holder.owns());
  EXPECT_EQ(complaints.count(), 0U) << complaints.text();
  destroyed.reset();
  EXPECT_THAT(complaints.codes(), ElementsAre(errc::connection_failed));
  EXPECT_LT(watch.elapsed(), 2 * soon) << "not after retry_for";
}

// Servers that freeze: they accept connections and commands, answer nothing, and go on later.

/// The parameters of a Client that soon finds a server frozen. With the default retry_for, a call
/// fails only after two timeouts in a row, so a short stall of a running server does not end it.
constexpr auto short_timeout = "command_timeout=400";

TEST_P(RoleFault, AFrozenServerIsAnErrorForWaiters) {
  servers.block();
  LockActor user{role, servers.clients(short_timeout), name, leased_for(600s)};
  auto waiter = in_background([&] { return error_of([&] { user.acquire(); }); });
  ASSERT_TRUE(servers.are_waiting(1));
  servers.pause();
  const bool ends = waiter.wait_for(soon) == std::future_status::ready;
  servers.resume();
  EXPECT_TRUE(ends);
  EXPECT_EQ(waiter.get(), errc::timed_out);
  servers.unblock();
  EXPECT_TRUE(servers.comes_free()) << "no grant stays behind";
  EXPECT_TRUE(acquires_after_resume(user));
  expect_releases(user);
}

TEST_P(RoleFault, AFrozenServerRunsAbandonedReleases) {
  LockActor user{role, servers.clients(short_timeout), name, leased_for(600s)};
  for (const bool knows_the_script : {false, true}) {
    ASSERT_TRUE(acquires_after_resume(user));
    if (!knows_the_script) servers.command("SCRIPT", "FLUSH");
    servers.pause();
    EXPECT_EQ(user.release(), errc::timed_out);
    EXPECT_FALSE(user.owns());
    servers.resume();
    EXPECT_TRUE(servers.comes_free()) << "long before its lease";
  }
}

TEST_P(RoleFault, AFrozenServerIsALossBeforeTheLeaseEnds) {
  RecordedErrors losses;
  LockActor user{role, servers.clients("command_timeout=20s&retry_for=20s"), name,
                 losses.lost_from(renewed_for(900ms))};
  user.acquire();
  servers.pause();
  const bool reported = eventually([&] { return losses.count() == 1; }, soon);
  EXPECT_FALSE(user.owns());
  servers.resume();
  EXPECT_TRUE(reported) << "without an answer to the renewal";
  EXPECT_EQ(user.release(), errc::lease_lost);
}

TEST_P(RoleWithExtend, AFailedExtensionAssumesTheShorterLease) {
  LockActor user{role, servers.clients(short_timeout), name, leased_for(600s)};
  user.acquire();
  servers.pause();
  EXPECT_EQ(error_of([&] { user.extend(1s); }), errc::timed_out);
  EXPECT_TRUE(eventually([&] { return !user.owns(); }));
  servers.resume();
}

TEST_P(RoleFault, AServerThatThawsInTimeIsNotNoticed) {
  LockActor user{role, servers.clients(), name, renewed_for(5s)};
  const auto expect_works = [&](std::future<bool> call) {
    EXPECT_EQ(call.wait_for(100ms), std::future_status::timeout);
    servers.resume();
    EXPECT_TRUE(call.get());
  };
  servers.pause();
  expect_works(user.start_try_for(patience));
  EXPECT_TRUE(user.owns());
  servers.pause();
  expect_works(user.start_release());
  EXPECT_TRUE(servers.comes_free());
}

}  // namespace
}  // namespace redis_lock_test
