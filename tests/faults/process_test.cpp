// Processes that are killed or paused while they hold or wait for a lock, and their protection from
// SIGPIPE. campaign/ tests many such processes together.

#include <csignal>

#include "role_fault.hpp"

namespace redis_lock_test {
namespace {

/// What a child tells, and waits for.
struct Reported {
  std::atomic<bool> holds{false}, owned{false}, go{false};
  std::atomic<int> losses{0};
};

class RoleProcess : public OnEachRole {
 protected:
  /// Starts a process that acquires the lock, and exits with the result of `work(User&)`.
  template <class Work>
  [[nodiscard]] Child holder(const Options& options, Work work) {
    return Child{[=, this] {
      LockActor user{role, servers.clients("command_timeout=5s&retry_for=20s"), name, options};
      user.acquire();
      reported->holds = true;
      return work(user);
    }};
  }
  [[nodiscard]] bool is_held() {
    return eventually([this] { return reported->holds.load(); });
  }

  Shared<Reported> reported;
};
INSTANTIATE_TEST_SUITE_P(, RoleProcess, ValuesIn(all_roles), by_role);

/// The server grants the name to a waiter that is stopped, and goes on when that lease is over.
TEST_P(RoleProcess, PausedWaiterKeepsWaitingIfItsGrantHasExpired) {
  servers.block();
  auto child = holder(leased_for(600ms), [this](LockActor& user) {
    // What is still its own after a look at the server was so at that look.
    const auto ids = servers.ids();
    return !user.owns() || ids.size() == 1 ? 0 : 2;
  });
  ASSERT_TRUE(servers.are_waiting(1));
  child.pause();
  servers.unblock();
  ASSERT_TRUE(eventually([this] { return servers.ids().size() == 1; })) << "granted";
  ASSERT_TRUE(servers.comes_free()) << "its lease is over";
  servers.block();
  child.resume();
  ASSERT_TRUE(servers.are_waiting(1)) << "it goes on waiting";
  EXPECT_FALSE(reported->holds);
  servers.unblock();  // fails if it has freed the name of the other
  EXPECT_EQ(end_of(child), exit_with(0));
}

TEST_P(RoleProcess, PausedHolderIsNotifiedOfItsLoss) {
  for (auto options : {renewed_for(600ms), leased_for(600ms)}) {
    reported->holds = reported->go = false;
    reported->losses = 0;
    options.on_lost = [this](std::error_code) { ++reported->losses; };
    auto child = holder(options, [this](LockActor& user) {
      if (!eventually([this] { return reported->go.load(); })) return 2;
      reported->owned = user.owns();
      if (!eventually([this] { return reported->losses > 0; })) return 3;
      return user.release() == errc::lease_lost ? 0 : 4;
    });
    ASSERT_TRUE(is_held());
    child.pause();
    ASSERT_TRUE(servers.comes_free());
    servers.block();
    reported->go = true;
    child.resume();
    EXPECT_EQ(end_of(child), exit_with(0));
    EXPECT_FALSE(reported->owned);
    EXPECT_EQ(reported->losses, 1);
    servers.unblock();  // fails if it has freed the name of the other
  }
}

/// Writing to a connection that the server has closed raises SIGPIPE, which ends a process by
/// default. The unit tests cover the signal's other dispositions.
class Sigpipe : public OnOwnServer {
 protected:
  Sigpipe() { std::signal(SIGPIPE, SIG_DFL); }

  /// Kills the server once one of the locks is connected, and uses both locks. Returns 0 if each
  /// call reports its failure.
  [[nodiscard]] int use_after_death(Lock& lock, Lock& other) {
    lock.lock();
    ::kill(server.pid(), SIGKILL);
    if (!eventually([this] { return !connect_to(server.endpoint()).is_open(); })) return 2;
    std::error_code error;
    lock.unlock(error);
    if (error != errc::connection_failed) return 3;
    lock.lock(error);
    if (error != errc::connection_failed) return 4;
    for (int i = 0; i < 2; ++i) {
      if (other.try_lock(error) || error != errc::connection_failed) return 5;
    }
    return 0;
  }
};

TEST_F(Sigpipe, IsNeverRaisedByACrashedServer) {
  for (const bool is_borrowed : {false, true}) {
    Child child{[&] {
      const Client client{server.uri("retry_for=0")};
      const auto one = connect_hiredis(server.endpoint()), two = connect_hiredis(server.endpoint());
      std::optional<Lock> lock, other;
      is_borrowed ? lock.emplace(one.get(), name, 30s) : lock.emplace(client, name);
      is_borrowed ? other.emplace(two.get(), "other", 30s) : other.emplace(client, "other");
      return use_after_death(*lock, *other);
    }};
    EXPECT_EQ(end_of(child), exit_with(0));
    server.restart();
  }
}

}  // namespace
}  // namespace redis_lock_test
