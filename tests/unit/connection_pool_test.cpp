// The rules of ConnectionPool, on socket pairs whose other ends the tests serve.

#include <deque>

#include <gtest/gtest.h>

#include <redis_lock/detail/pool/connection_pool.hpp>
#include <redis_lock/detail/pool/connector.hpp>
#include <redis_lock/detail/pool/release_sender.hpp>

#include "socket_pair.hpp"
#include "support/eventually.hpp"

namespace redis_lock_test {
namespace {

using namespace redis_lock::detail;
using namespace std::chrono_literals;

class PoolRules : public ::testing::Test {
 protected:
  using Choice = ConnectionPool::Choice;
  using Owned = std::unique_ptr<Connection>;

  [[nodiscard]] static redis_lock::Endpoint patient_endpoint() {
    redis_lock::Endpoint endpoint;
    endpoint.command_timeout = 1min;
    return endpoint;
  }

  [[nodiscard]] Owned open_silent() {
    auto connection = std::make_unique<Connection>(over(sockets.emplace_back()), endpoint);
    connection->set_owner(pool);
    return connection;
  }
  /// Returns a connection on which the server has replied once.
  [[nodiscard]] Owned open_working() {
    auto connection = open_silent();
    sockets.back().peer_sends("+PONG\r\n");
    (void)connection->exchange(ping);
    return connection;
  }

  /// Puts a reserved connection into the pool, and begins a long wait that depends on it.
  void reserve_and_wait() {
    pool.give_back(open_working());
    waiting = open_working();
    (void)waiting->begin_reply_wait(Time::clock::now(), 1h, never);
  }
  [[nodiscard]] bool has_idle(Choice choice) {
    auto connection = pool.take(0, choice);
    const bool found = connection != nullptr;
    pool.give_back(std::move(connection));
    return found;
  }

  [[nodiscard]] static ReleasePtr release() {
    const auto keys = std::make_shared<const Keys>(Keys{"lock:a", "lock-signal:a"});
    return std::make_unique<PendingRelease>(
        std::make_shared<const ReleaseTarget>(ReleaseTarget{keys, "id", "1000"}), never);
  }

  void fail(Owned connection, const Failure& failure) {
    pool.report_failure(*connection, failure);
    pool.give_back(std::move(connection));
  }
  /// Lets a request on `connection` time out, as if it had been sent `age` ago.
  void time_out(Owned connection, Time::duration age) {
    (void)connection->begin_exchange(ping, Time::clock::now() - age);
    fail(std::move(connection), reply_timeout_failure());
  }
  [[nodiscard]] static Failure refusal(const char* text) {
    return retryable_failure_of({redis_lock::Reply::Kind::error, 0, text});
  }
  void refuse(Owned connection, const char* text) { fail(std::move(connection), refusal(text)); }

  const Commands ping = Commands{}.add({"PING"});
  const redis_lock::Endpoint endpoint = patient_endpoint();
  const std::shared_ptr<Counters> counters = std::make_shared<Counters>();
  const std::shared_ptr<Connector> connector = std::make_shared<Connector>(endpoint, counters);
  std::deque<SocketPair> sockets;
  ReleaseList resent;
  int requests_to_open = 0;
  ConnectionPool pool{*connector,
                      *counters,
                      {[this](ReleaseList releases) { resent.add(std::move(releases)); },
                       [this](Slot) { ++requests_to_open; }}};
  Owned waiting;
};

TEST_F(PoolRules, TheReservedConnectionIsOnlyForJobsAndHolders) {
  reserve_and_wait();
  EXPECT_FALSE(has_idle(Choice::unreserved));
  EXPECT_TRUE(has_idle(Choice::any));
  EXPECT_TRUE(has_idle(Choice::reserved));
  pool.give_back(std::move(waiting));
  const auto first = pool.take(0, Choice::unreserved), second = pool.take(0, Choice::unreserved);
  EXPECT_TRUE(first && second) << "nothing is reserved without a wait or a held lock";
}

TEST_F(PoolRules, AFailureIsJudgedByItsCauseAndNotByItsMessage) {
  reserve_and_wait();
  auto reserved = pool.take(0, Choice::reserved);
  EXPECT_TRUE(pool.reserved_may_lead_to_old_master(*reserved, refusal("BUSY").with_message("?")));
  fail(std::move(reserved), refusal("BUSY").with_message("READONLY ERR max number of clients"));
  EXPECT_TRUE(has_idle(Choice::reserved));
  fail(open_working(), refusal("READONLY").with_message("?"));
  EXPECT_FALSE(has_idle(Choice::reserved));
  EXPECT_TRUE(is_connection_limit(refusal("ERR max number of clients reached").with_message("?")));
}

TEST_F(PoolRules, ALogoutClosesTheIdleConnectionsExceptTheReservedOne) {
  reserve_and_wait();
  pool.give_back(open_working());
  auto refused = open_working();
  sockets.back().peer_sends("-NOAUTH Authentication required.\r\n");
  (void)refused->exchange(ping);
  pool.give_back(std::move(refused));
  EXPECT_FALSE(has_idle(Choice::unreserved));
  EXPECT_TRUE(has_idle(Choice::reserved));
}

TEST_F(PoolRules, AWaitAsksForAConnectionIfNoneCanBeReserved) {
  waiting = open_working();
  (void)waiting->begin_reply_wait(Time::clock::now(), 1h, never);
  EXPECT_EQ(requests_to_open, 1);
}

TEST_F(PoolRules, AJobThatQueuesIsWokenWhenTheReservedConnectionIsBack) {
  reserve_and_wait();
  auto reserved = pool.take(0, Choice::reserved);
  bool is_woken = false;
  EXPECT_NE(pool.queue_for_reserved(0, [&] { is_woken = true; }), Time::min());
  pool.give_back(std::move(reserved));
  EXPECT_TRUE(is_woken);
}

TEST_F(PoolRules, ATimeoutOfANewConnectionClosesNoOtherConnection) {
  reserve_and_wait();
  pool.give_back(open_working());
  time_out(open_silent(), 0s);
  EXPECT_TRUE(has_idle(Choice::unreserved));
  EXPECT_TRUE(has_idle(Choice::reserved));
}

TEST_F(PoolRules, AnEarlyTimeoutOfASiblingSparesOnlyTheReservedConnection) {
  reserve_and_wait();
  pool.give_back(open_working());
  time_out(open_working(), 0s);
  EXPECT_FALSE(has_idle(Choice::unreserved));
  EXPECT_TRUE(has_idle(Choice::reserved));
  EXPECT_FALSE(waiting->is_interrupted());
}

TEST_F(PoolRules, TheReservedConnectionReturnsAfterAnEarlyTimeoutOnceItHasReplied) {
  reserve_and_wait();
  time_out(pool.take(0, Choice::reserved), 0s);
  EXPECT_FALSE(has_idle(Choice::any));
  sockets.front().peer_sends("+PONG\r\n");
  EXPECT_TRUE(eventually([&] { return has_idle(Choice::reserved); }));
  EXPECT_FALSE(waiting->is_interrupted());
}

TEST_F(PoolRules, AFullTimeoutOfTheReservedConnectionRestartsTheWaits) {
  reserve_and_wait();
  time_out(pool.take(0, Choice::reserved), endpoint.command_timeout);
  EXPECT_TRUE(waiting->is_interrupted());
}

TEST_F(PoolRules, ARefusalThatNoOtherServerCouldMendSparesTheReservedConnection) {
  reserve_and_wait();
  for (const auto* const text : {"TRYAGAIN Multiple keys", "TRYAGAIN MOVED 1 a:1", "MISCONF"}) {
    refuse(pool.take(0, Choice::reserved), text);
    ASSERT_TRUE(has_idle(Choice::reserved)) << text;
  }
  EXPECT_FALSE(waiting->is_interrupted());
}

TEST_F(PoolRules, ARedirectClosesNoConnection) {
  for (const auto* const text : {"TRYAGAIN MOVED 1 a:1", "TRYAGAIN Multiple keys"}) {
    refuse(open_working(), text);
    EXPECT_TRUE(pool.take(0, Choice::unreserved)) << text;
  }
}

TEST_F(PoolRules, ANewConnectionReplacesOneIdleConnectionButNotTheReservedOne) {
  reserve_and_wait();
  for (int i = 0; i < 2; ++i) pool.give_back(open_working());
  pool.make_room_for_new_connection(0);
  EXPECT_TRUE(has_idle(Choice::unreserved));
  for (int i = 0; i < 2; ++i) pool.make_room_for_new_connection(0);
  EXPECT_FALSE(has_idle(Choice::unreserved));
  EXPECT_TRUE(has_idle(Choice::reserved));
}

TEST_F(PoolRules, AWorkingConnectionReplacesAReservedOneThatWasRefused) {
  const auto hold = pool.count_held_lock();
  const auto working = open_working();
  auto unused = open_silent();
  ASSERT_TRUE(pool.reserve_if_needed(*unused));
  pool.give_back(std::move(unused));
  EXPECT_FALSE(pool.reserve_if_needed(*working));
  sockets.back().peer_sends("-ERR max number of clients reached\r\n");
  EXPECT_TRUE(pool.reserve_if_needed(*working));
}

TEST_F(PoolRules, AHolderKeepsItsLastConnectionWhenRoomIsMade) {
  const auto hold = pool.count_held_lock();
  for (int i = 0; i < 2; ++i) pool.give_back(open_working());
  pool.make_room_for_new_connection(0);
  EXPECT_FALSE(has_idle(Choice::unreserved)) << "the other one has made room";
  EXPECT_TRUE(has_idle(Choice::reserved));
}

TEST_F(PoolRules, AHolderKeepsItsLastConnectionAfterAnEarlyTimeoutOfASibling) {
  const auto hold = pool.count_held_lock();
  pool.give_back(open_working());
  time_out(open_working(), 0s);
  EXPECT_TRUE(has_idle(Choice::reserved));
}

TEST_F(PoolRules, AHolderKeepsItsLastConnectionAfterARefusalUnlessItIsUseless) {
  const auto hold = pool.count_held_lock();
  for (const auto* const text : {"READONLY", "ERR max number of clients reached"}) {
    refuse(open_working(), text);
    EXPECT_FALSE(has_idle(Choice::any)) << text;
  }
  refuse(open_working(), "NOREPLICAS");
  EXPECT_TRUE(has_idle(Choice::reserved));
}

TEST_F(PoolRules, ARefusalOfAllWritesClosesNothingUntilANewConnectionWorks) {
  reserve_and_wait();
  for (const auto* const text : {"NOREPLICAS", "BUSY", "LOADING"}) {
    auto reserved = pool.take(0, Choice::reserved);
    ASSERT_TRUE(reserved) << text;
    EXPECT_TRUE(pool.reserved_may_lead_to_old_master(*reserved, refusal(text))) << text;
    refuse(std::move(reserved), text);
  }
  EXPECT_FALSE(waiting->is_interrupted());

  const auto better = open_working();
  pool.replace_reserved(*better);
  EXPECT_TRUE(better->is_reserved());
  EXPECT_FALSE(has_idle(Choice::any));
  EXPECT_TRUE(waiting->is_interrupted());
}

TEST_F(PoolRules, AWaitThatReplacesTheReservedConnectionIsNoLongerAWait) {
  reserve_and_wait();
  const auto hold = pool.count_held_lock();
  pool.replace_reserved(*waiting);
  EXPECT_TRUE(waiting->is_reserved());
  EXPECT_FALSE(waiting->is_interrupted());
  fail(std::move(waiting), refusal("READONLY"));

  pool.give_back(open_working());
  auto reserved = pool.take(0, Choice::unreserved);
  ASSERT_TRUE(reserved && pool.reserve_if_needed(*reserved));
  refuse(std::move(reserved), "READONLY");  // restarts all waits that are still registered
}

TEST_F(PoolRules, AReplicaLosesTheReservedConnectionAndItsWaits) {
  reserve_and_wait();
  refuse(pool.take(0, Choice::reserved), "READONLY");
  EXPECT_FALSE(has_idle(Choice::any));
  EXPECT_TRUE(waiting->is_interrupted());
}

TEST_F(PoolRules, AReplicaLosesAllIdleConnections) {
  reserve_and_wait();
  pool.give_back(open_working());
  refuse(open_working(), "READONLY");
  EXPECT_FALSE(has_idle(Choice::any));
}

TEST_F(PoolRules, AReservedConnectionThatWasNeverAcceptedRestartsNoWait) {
  reserve_and_wait();
  refuse(pool.take(0, Choice::reserved), "ERR max number of clients reached");
  EXPECT_FALSE(has_idle(Choice::any));
  EXPECT_FALSE(waiting->is_interrupted());
}

TEST_F(PoolRules, AConnectionIsTrustedByItsLatestRequestAndNotByItsReturn) {
  pool.give_back(open_silent());
  sockets.back().peer_closes();
  EXPECT_TRUE(eventually([&] { return !has_idle(Choice::unreserved); }, 500ms));
}

TEST_F(PoolRules, ARefusedReleaseDoesNotStayWithTheWaiterThatReadsTheRefusal) {
  for (const std::string refusal :
       {"MOVED 1 a:1", "ASK 1 a:1", "TRYAGAIN", "BUSY", "LOADING", "NOREPLICAS", "CLUSTERDOWN",
        "MISCONF no space", "OOM no memory", "NOSCRIPT"}) {
    const auto connection = open_working();
    connection->send_deferred_release(release());
    const auto blpop =
        connection->begin_exchange(Commands{}.add({"BLPOP", "b", "0"}), Time::clock::now());
    sockets.back().peer_sends('-' + refusal + "\r\n");
    Replies replies;
    ASSERT_TRUE(eventually([&] {
      EXPECT_FALSE(connection->advance_exchange(blpop, replies));
      return resent.take() != nullptr;
    })) << refusal;
  }
}

TEST_F(PoolRules, AWakeUpIsResentUnlessItsWaitWasEndedByAHalfClose) {
  for (const bool is_stopped : {false, true}) {
    auto connection = open_working();
    if (is_stopped)
      (void)connection->begin_exchange(Commands{}.add({"BLPOP", "a", "0"}), Time::clock::now());
    connection->send_deferred_release(PendingRelease::wake_only(
        std::make_shared<const ReleaseTarget>(release()->release_target())));
    connection->send_deferred_release(release());
    if (is_stopped) connection->half_close();
    pool.give_back(std::move(connection));
    sockets.back().peer_closes();
    ASSERT_TRUE(eventually([&] { return (void)pool.maintain(), resent.first() != nullptr; }));
    int count = 0;
    while (resent.take()) ++count;
    EXPECT_EQ(count, is_stopped ? 1 : 2) << "the release is resent in both cases";
  }
}

TEST_F(PoolRules, AReleaseSurvivesARefusalAndABrokenConnection) {
  auto connection = open_working();
  connection->send_deferred_release(release());
  sockets.back().peer_sends("-TRYAGAIN\r\n");
  connection->drain_by(never);
  EXPECT_TRUE(resent.take());
  pool.give_back(std::move(connection));

  connection = pool.take(0, Choice::unreserved);
  ASSERT_TRUE(connection) << "a refusal does not close the connection";
  connection->send_deferred_release(release());
  pool.give_back(std::move(connection));
  sockets.back().peer_closes();
  EXPECT_TRUE(eventually([&] { return (void)pool.maintain(), resent.first() != nullptr; }));
}

TEST_F(PoolRules, TheReservedConnectionDoesNotCountTowardsTheIdleLimit) {
  IdleConnections idle{1};
  auto connection = open_working();
  connection->set_duty(Connection::Duty::reserved);
  idle.add({std::move(connection), Time::clock::now()});
  idle.add({open_working(), Time::clock::now()});
  EXPECT_TRUE(idle.take([](const Connection& one) { return !one.is_reserved(); }).connection);
  idle.for_each([](Connection& one) { one.set_duty(Connection::Duty::none); });
}

TEST_F(PoolRules, AFailedSendRequeuesNothingIfAnotherThreadHasTakenTheReleases) {
  ReleaseQueue queue;
  ReleaseDriver driver{queue, connector->topology(), 0};
  driver.requeue_unfinished(reply_timeout_failure());
  EXPECT_EQ(driver.begin(*open_working()).action, Step::Action::done);
}

TEST_F(PoolRules, ADestroyedConnectionIsNoLongerAWait) {
  reserve_and_wait();
  waiting.reset();
  EXPECT_TRUE(has_idle(Choice::unreserved)) << "nothing needs the reserved connection";
}

TEST_F(PoolRules, AnIdleConnectionDoesNotPointToItsLastCaller) {
  Cancellation cancellation;
  auto connection = open_working();
  connection->begin_operation({never, &cancellation});
  connection->set_progress(Progress::completed_wait);
  pool.give_back(std::move(connection));
  connection = pool.take(0, Choice::any);
  EXPECT_FALSE(connection->operation().cancellation);
  EXPECT_TRUE(connection->progress() == Progress::none);
}

TEST_F(PoolRules, AConnectionBelongsToItsServerAndStaysRegisteredForAFailover) {
  const auto registration = std::make_shared<int>();
  auto connection = open_working();
  connection->bind_to({"former-master", 1}, nullptr, registration);
  EXPECT_EQ(registration.use_count(), 2);
  pool.give_back(std::move(connection));
  EXPECT_FALSE(has_idle(Choice::any));
}

#ifndef _WIN32
/// The kernel would otherwise keep sending an attempt, which could take the lock much later.
TEST_F(PoolRules, AConnectionThatHasTimedOutDiscardsItsUnsentBytes) {
  auto connection = open_working();
  const Socket copy{::dup(connection->socket())};
  time_out(std::move(connection), 1h);
  linger setting{};
  socklen_t size = sizeof setting;
  ::getsockopt(copy.get(), SOL_SOCKET, SO_LINGER, &setting, &size);
  EXPECT_TRUE(setting.l_onoff != 0 && setting.l_linger == 0);
}
#endif

#if defined(REDIS_LOCK_TEST_INVARIANTS) && !defined(_WIN32)
TEST_F(PoolRules, ATestBuildAbortsIfAConnectionGetsASecondDuty) {
  Reservations reservations;
  const auto connection = open_silent();
  reservations.add_wait(*connection);
  EXPECT_DEATH((void)reservations.reserve(*connection), "broken invariant");
  EXPECT_DEATH(reservations.add_wait(*connection), "broken invariant");
  reservations.forget(*connection);
}
#endif

}  // namespace
}  // namespace redis_lock_test
