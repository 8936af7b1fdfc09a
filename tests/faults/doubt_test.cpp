// Commands whose requests or replies are lost, so that the library must find out whether they ran.
// A QuorumLock can use its other nodes instead: see quorum_test.cpp.

#include <tuple>

#include "role_fault.hpp"

namespace redis_lock_test {
namespace {

using ::testing::Combine;

/// A client behind a proxy, on which a fault meets one command.
class RoleDoubt : public OnRoleServers,
                  public ::testing::WithParamInterface<std::tuple<Role, Fault>> {
 protected:
  RoleDoubt() : OnRoleServers(std::get<0>(GetParam())) { load_scripts(); }

  void TearDown() override {
    EXPECT_EQ(proxy.faults_left(), 0U) << "a fault that did not happen proves nothing";
    EXPECT_THAT(servers.ids(), IsEmpty());
    LockActor next{role, servers.clients(), name, leased_for(60s)};
    EXPECT_TRUE(next.try_once()) << "nothing was left behind";
  }

  const Fault fault = std::get<1>(GetParam());
  const bool is_silent = fault == Fault::lose_reply_and_stall;
  const std::string attempt = role == Role::lock ? "SET" : "EVALSHA";  // the command that acquires
  Proxy proxy{servers.server().endpoint()};
  /// With this `retry_for`, operations also outlast a busy server that misses several timeouts.
  const std::string uri = proxy.uri("command_timeout=300&retry_for=20s");
};
const auto by_role_and_fault = [](const auto& test) {
  return name_of(std::get<0>(test.param)) + "_" + name_of(std::get<1>(test.param));
};
INSTANTIATE_TEST_SUITE_P(, RoleDoubt,
                         Combine(ValuesIn(single_server_roles),
                                 Values(Fault::lose_request, Fault::lose_reply,
                                        Fault::lose_reply_and_stall)),
                         by_role_and_fault);
// A part of a reply counts as none, whatever was asked.
INSTANTIATE_TEST_SUITE_P(CutOff, RoleDoubt, Combine(Values(Role::lock), Values(Fault::cut_reply)),
                         by_role_and_fault);

TEST_P(RoleDoubt, InAFirstAcquisitionAcquiresOnce) {
  LockActor user{role, uri, name, leased_for(60s)};
  proxy.inject(attempt, fault);
  user.acquire();
  expect_releases(user);
}

TEST_P(RoleDoubt, InAnAcquisitionAcquiresOnce) {
  LockActor user{role, uri, name, leased_for(60s)};
  user.acquire();  // so that the connection was good once
  EXPECT_FALSE(user.release());
  servers.redis().reset_stats();
  proxy.inject(attempt, fault);
  EXPECT_TRUE(user.try_once()) << "false is for what others hold";
  expect_releases(user);
  proxy.inject(attempt, fault);
  user.acquire();
  expect_releases(user);
  EXPECT_EQ(servers.redis().calls_of("blpop"), 0) << "nor was it waited for";
}

TEST_P(RoleDoubt, InAnAbandonedAcquisitionLeavesNoLockHeld) {
  // Nothing is retried, so a working server must not miss the timeout.
  const std::string timeout = is_silent ? "command_timeout=1s" : "command_timeout=10s";
  LockActor user{role, proxy.uri(timeout + "&retry_for=0"), name, leased_for(600s)};
  proxy.inject(attempt, fault);
  EXPECT_EQ(error_of([&] { user.acquire(); }),
            is_silent ? errc::timed_out : errc::connection_failed);
  EXPECT_FALSE(user.owns());
  EXPECT_TRUE(servers.comes_free());
  EXPECT_TRUE(user.try_for(soon)) << "the same object gets it when asked again";
  expect_releases(user);
}

TEST_P(RoleDoubt, InAWaitAcquiresOnce) {
  for (const auto& command : {std::string("BLPOP"), attempt}) {
    servers.block();
    LockActor user{role, uri, name, leased_for(3s)};  // so that one BLPOP takes a second at most
    auto waiter = user.start_try_for(patience);
    ASSERT_TRUE(servers.are_waiting(1));
    proxy.inject(command, fault);
    servers.command("LPUSH", servers.signal(), 1);  // it looks, and waits again
    ASSERT_TRUE(eventually([&] { return proxy.faults_left() == 0; }));
    servers.unblock();
    EXPECT_TRUE(waiter.get()) << command;
    expect_releases(user);
  }
}

TEST_P(RoleDoubt, InAReleaseIsSuccess) {
  LockActor user{role, uri, name, with(&Options::signal_expire, 60s, leased_for(600s))};
  for (const std::string command : {"EVALSHA", "EVAL"}) {
    user.acquire();
    servers.command("DEL", servers.signal());
    if (command == "EVAL") servers.command("SCRIPT", "FLUSH");
    proxy.inject(command, fault);
    expect_releases(user);
    if (role != Role::reader) {
      EXPECT_EQ(servers.redis().integer("LLEN", servers.signal()), 1) << "and it woke the next";
    }
  }
}

TEST_P(RoleDoubt, InAReleaseNeverFreesTheNextHoldersLock) {
  LockActor user{role, uri, name, leased_for(600s)};
  LockActor next{role, servers.clients(), name, leased_for(600s)};
  user.acquire();
  auto waiter = next.start_try_for(patience);
  if (role != Role::reader) {
    ASSERT_TRUE(servers.are_waiting(1));
  }
  proxy.inject("EVALSHA", fault);
  EXPECT_FALSE(user.release());
  EXPECT_TRUE(waiter.get());
  expect_releases(next);
}

TEST_P(RoleDoubt, InARenewalLosesNothing) {
  RecordedErrors losses;
  const Client client{uri};
  LockActor user{role, client, name, losses.lost_from(renewed_for(2400ms))};
  user.acquire();
  proxy.inject({}, fault);  // the renewal comes next
  ASSERT_TRUE(eventually([&] { return proxy.faults_left() == 0; }));
  ASSERT_TRUE(renews(client));
  EXPECT_EQ(losses.count(), 0U);
  expect_releases(user);
}

TEST_P(RoleDoubt, InADeferredReleaseIsRepeated) {
  LockActor user{role, uri, name, deferred(leased_for(600s))};
  user.acquire();
  proxy.inject("EVAL", fault);
  EXPECT_FALSE(user.release());
  EXPECT_TRUE(servers.comes_free());
  EXPECT_TRUE(eventually([&] { return proxy.faults_left() == 0; }));
}

/// A proxy that hangs up each time that a client begins to wait.
using DoubtAtEachWait = OnOwnServer;

TEST_F(DoubtAtEachWait, KeepsNoWaiterFromTheLock) {
  Proxy proxy{server.endpoint(), Transport::tcp};  // where connecting takes a moment
  for (const bool recovers : {false, true}) {
    servers.block();
    proxy.inject("BLPOP", Fault::lose_request, 2'000);
    Lock lock{proxy.uri("retry_for=300"), name, leased_for(60s)};
    const auto before = proxy.accepted();
    auto waiter = in_background([&] { lock.lock(); });
    EXPECT_EQ(waiter.wait_for(1s), std::future_status::timeout)
        << "the lock is held, Redis is there";
    EXPECT_TRUE(eventually([&] { return proxy.accepted() - before >= 4; })) << "it goes on trying";
    EXPECT_LE(proxy.accepted() - before, 20) << "with growing pauses";
    if (recovers) {
      proxy.withdraw_faults();
      ASSERT_TRUE(servers.are_waiting(1));
    }
    servers.unblock();
    waiter.get();
    expect_owned(lock);
    release(lock);
  }
}

}  // namespace
}  // namespace redis_lock_test
