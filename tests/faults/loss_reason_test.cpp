// When and why a name was lost, and the renewals that failed before, for each way to hold it.

#include <array>
#include <functional>

#include "role_fault.hpp"

namespace redis_lock_test {
namespace {

using redis_lock::LossReason;

using Kind = Event::Kind;

/// The events of one lock, with what they say of failures and losses.
class Troubles {
 public:
  struct Step : Event {
    std::string message;  // in the place of one that ends with the callback
  };

  void record(Options& options) {
    options.on_event = [this](const Event& event) {
      steps_.add({event, std::string(event.message)});
    };
  }
  [[nodiscard]] std::vector<Step> of(Kind kind) const {
    auto steps = steps_.values();
    const auto is_other = [kind](const Step& step) { return step.kind != kind; };
    steps.erase(std::remove_if(steps.begin(), steps.end(), is_other), steps.end());
    return steps;
  }
  /// Waits for the loss. It was told once.
  [[nodiscard]] Step loss() const {
    EXPECT_TRUE(eventually([this] { return !of(Kind::lost).empty(); }));
    const auto all = of(Kind::lost);
    EXPECT_EQ(all.size(), 1U);
    return all.empty() ? Step{} : all.front();
  }

 private:
  SyncLog<Step> steps_;
};

class LossReasons : public OnEachRole {
 protected:
  /// Leaves a renewal nearly a second, from its due time to the report of the loss.
  static constexpr milliseconds lease{1500};

  [[nodiscard]] Options reported(Options options) {
    troubles.record(options);
    options.on_error = complaints.on_error();
    return options;
  }

  /// Checks the loss of a name whose renewals did not fail: everything that tells it says the same.
  void expect_lost(LockActor& user, LossReason reason, const std::string& words) {
    const auto loss = troubles.loss();
    EXPECT_EQ(loss.reason, reason);
    EXPECT_THAT(loss.message, HasSubstr(words));
    EXPECT_FALSE(loss.error) << loss.error.message();
    EXPECT_EQ(loss.failing_since, steady_clock::time_point{});
    const auto said_before = "it was lost before: " + words;
    if (role != Role::reader) {
      EXPECT_EQ(user.loss_reason(), reason);
      EXPECT_THAT(message_of([&] { return user.extend(lease), 0; }), HasSubstr(said_before));
    }
    EXPECT_FALSE(user.owns());
    EXPECT_THAT(complaint_of(user), HasSubstr(said_before));
    EXPECT_EQ(complaints.codes().back(), errc::lease_lost);
    if (role != Role::reader) {
      EXPECT_EQ(user.loss_reason(), reason) << "also after unlock()";
    }
    EXPECT_EQ(troubles.of(Kind::renewal_failed).size(), 0U);
  }

  /// Checks the loss of a name whose renewals have failed with these words since `from`.
  void expect_unreachable(LockActor& user, errc code, const std::string& words,
                          steady_clock::time_point from) {
    const auto loss = troubles.loss();
    const auto now = steady_clock::now();
    EXPECT_EQ(loss.reason, LossReason::unreachable);
    EXPECT_EQ(loss.error, code);
    EXPECT_THAT(loss.message, AllOf(HasSubstr("its lease ended, as renewals failed for "),
                                    HasSubstr(" ms: "), HasSubstr(words)));
    EXPECT_GE(loss.failing_since, from);
    EXPECT_LT(loss.failing_since, now);
    const auto failures = troubles.of(Kind::renewal_failed);
    ASSERT_FALSE(failures.empty());
    for (const auto& failure : failures) {
      EXPECT_EQ(failure.reason, LossReason::none);
      EXPECT_EQ(failure.error, code);
      EXPECT_THAT(failure.message, HasSubstr(words));
      EXPECT_EQ(failure.failing_since, loss.failing_since) << "all since the first";
    }
    EXPECT_EQ(clients.front().stats().renewals_failed, failures.size()) << "one for each attempt";
    EXPECT_LE(failures.size(), 40U) << "attempts pause for a twentieth of the lease";
    EXPECT_THAT(complaint_of(user), HasSubstr(words));
  }

  /// Returns what on_error is told by a release.
  std::string complaint_of(LockActor& user) {
    const auto before = complaints.text().size();
    user.unlock();
    return complaints.text().substr(before);
  }

  /// Whether the key of the name has the id of its holder, not a set of them.
  const bool has_key_of_its_own = role != Role::reader && role != Role::permit;
  const std::string gone = has_key_of_its_own ? "its key is gone" : "Redis has ended it";
  Troubles troubles;
  RecordedErrors complaints;
  const std::vector<Client> clients = servers.clients();
};
INSTANTIATE_TEST_SUITE_P(, LossReasons, ValuesIn(all_roles), by_role);

TEST_P(LossReasons, IsUnreachableIfServersAreKilled) {
  LockActor user{role, clients, name, reported(renewed_for(lease))};
  user.acquire();
  const auto from = steady_clock::now();
  servers.kill();
  // A renewal fails as soon as any two nodes have failed, and node 1 need not be one of them.
  expect_unreachable(user, errc::connection_failed,
                     role == Role::quorum ? " of 3 nodes did not answer: node " : "onnect", from);
  if (role == Role::quorum) {
    EXPECT_THAT(troubles.loss().message, HasSubstr("3 of 3 nodes"));
  }
}

TEST_P(LossReasons, IsUnreachableIfServersRefuse) {
  LockActor user{role, clients, name, reported(renewed_for(lease))};
  user.acquire();
  const auto from = steady_clock::now();
  servers.command("LPUSH", "list", "no holder");
  servers.command("RENAME", "list", servers.key());  // no renewal can find the key missing
  expect_unreachable(user, errc::server_error, "WRONGTYPE", from);
}

TEST_P(LossReasons, IsGoneIfItsKeyIsDeleted) {
  LockActor user{role, clients, name, reported(renewed_for(lease))};
  user.acquire();
  servers.command("DEL", servers.key());
  // A QuorumLock restores a node's key while it has a majority, so it can survive slow deletions.
  ASSERT_TRUE(role != Role::quorum || eventually([&] {
                if (!user.owns()) return true;
                servers.command("DEL", servers.key());
                return false;
              }));
  expect_lost(user, LossReason::gone, gone);
  // A QuorumLock may have restored one key before the other nodes replied. It releases that key in
  // the background. PERSIST keeps the key's expiry from passing for that release.
  const auto is_free = [&] {
    servers.command("PERSIST", servers.key());
    return servers.ids().empty();
  };
  EXPECT_TRUE(role == Role::quorum ? eventually(is_free) : is_free()) << "a renewal has left a key";
}

class TakenNames : public LossReasons {};
INSTANTIATE_TEST_SUITE_P(, TakenNames, ValuesIn({Role::lock, Role::quorum, Role::writer}), by_role);

TEST_P(TakenNames, ReportTheLossReasonTaken) {
  LockActor user{role, clients, name, reported(renewed_for(lease))};
  user.acquire();
  servers.command("SET", servers.key(), "somebody");
  expect_lost(user, LossReason::taken, "its key has another holder");
}

TEST_P(LossReasons, IsMaxHoldIfThatHasElapsed) {
  LockActor user{role, clients, name,
                 with(&Options::max_hold, lease / 2, reported(renewed_for(lease)))};
  user.acquire();
  expect_lost(user, LossReason::max_hold, "its lease ended, and max_hold was over");
  EXPECT_GE(troubles.of(Kind::renewed).size(), 1U);
}

TEST_P(LossReasons, IsExpiredWithoutRenewal) {
  LockActor user{role, clients, name, reported(leased_for(500ms))};
  user.acquire();
  expect_lost(user, LossReason::expired, "its lease ended, and auto_renewal is off (raise expire");
}

TEST_P(LossReasons, IsFoundByTheReleaseIfTheLockIsNotWatched) {
  LockActor user{role, clients, name,
                 with(&Options::on_error, complaints.on_error(), leased_for(60s))};
  user.acquire();
  servers.command("DEL", servers.key());
  EXPECT_THAT(complaint_of(user), HasSubstr(gone));
  user.acquire();
  EXPECT_EQ(user.loss_reason(), LossReason::none) << "of the present acquisition";
  if (!has_key_of_its_own) return;
  servers.command("SET", servers.key(), "somebody");
  EXPECT_THAT(complaint_of(user), HasSubstr("its key has another holder"));
  EXPECT_EQ(user.loss_reason(), LossReason::taken);
}

class DeferredLoss : public LossReasons {};
INSTANTIATE_TEST_SUITE_P(, DeferredLoss, ValuesIn(single_server_roles), by_role);

TEST_P(DeferredLoss, IsExplainedInItsError) {
  LockActor user{role, clients, name, reported(deferred())};
  user.acquire();
  servers.command("DEL", servers.key());
  user.unlock();
  EXPECT_EQ(troubles.loss().reason, LossReason::gone);
  EXPECT_TRUE(eventually([&] { return complaints.count() == 1; }));
  EXPECT_THAT(complaints.text(), HasSubstr(gone));
}

/// What only a Lock has: a callback may ask, and guarded writes find the loss.
class LossReasonsOfALock : public OnOwnServer {
 protected:
  const Client client{server.uri()};
};

TEST_F(LossReasonsOfALock, AreKnownInOnLost) {
  std::optional<Lock> lock;
  std::atomic<LossReason> seen{LossReason::none};
  auto options = renewed_for(2s);
  options.on_lost = [&](std::error_code) { seen = lock->loss_reason(); };
  lock.emplace(client, name, options);
  lock->lock();
  redis.command("DEL", key);
  EXPECT_TRUE(eventually([&] { return seen == LossReason::gone; }));
}

TEST_F(LossReasonsOfALock, AreFoundByGuardedWrites) {
  Lock lock{client, name, leased_for(60s)};
  for (const auto reason : {LossReason::gone, LossReason::taken}) {
    lock.lock();
    redis.command("DEL", key);
    if (reason == LossReason::taken) redis.command("SET", key, "somebody");
    EXPECT_EQ(error_of([&] { lock.guarded_set("value", "x"); }), errc::lease_lost);
    EXPECT_EQ(lock.loss_reason(), reason);
    lock.unlock();
  }
  EXPECT_FALSE(redis.exists("value"));
}

using EndOfOwnership = OnOwnServer;

TEST_F(EndOfOwnership, MatchesExpiresAt) {
  for (const auto& options : {renewed_for(600ms), leased_for(600ms)}) {
    Lock lock{server.uri(), name, options};
    lock.lock();
    server.pause();
    auto asked = steady_clock::now(), owned = asked;
    for (; lock.owns_lock(); asked = steady_clock::now()) {
      owned = asked;
      std::this_thread::sleep_for(1ms);
    }
    const auto now = steady_clock::now();
    server.resume();
    EXPECT_GE(now, lock.expires_at()) << "owned until then";
    EXPECT_LT(owned, lock.expires_at()) << "and no longer than that";
    std::error_code error;
    lock.unlock(error);
  }
}

/// A way in which a holder learns of its loss from Redis. Throws the error.
using WayToLearn = void (*)(Lock&);

class AdviceOnALoss : public OnOwnServer {
 protected:
  static constexpr auto advice = " (Redis has restarted or failed over)";
  static constexpr std::array<WayToLearn, 3> calls_of_a_holder{
      [](Lock& lock) { lock.extend(); }, [](Lock& lock) { lock.guarded_set("data", "late"); },
      [](Lock& lock) { lock.unlock(); }};

  /// Returns the texts of the errors of a holder whose key `lose()` removes, and who then makes
  /// `call`. No thread watches the lock.
  [[nodiscard]] std::string errors_after(const std::function<void()>& lose, WayToLearn call) {
    RecordedErrors errors;
    Lock lock{server.uri("retry_for=1m&command_timeout=1m"), name,
              with(&Options::on_error, errors.on_error(), leased_for(1h))};
    lock.lock();
    lose();
    EXPECT_FALSE(lock.owner());  // replaces the connection, so that no release is sent twice
    try {
      call(lock);
    } catch (const Error& error) {
      return error.what();
    }
    return errors.text();
  }
};

TEST_F(AdviceOnALoss, NamesARestartToEachCall) {
  for (const auto call : calls_of_a_holder) {
    EXPECT_THAT(errors_after([&] { server.restart(); }, call),
                HasSubstr(std::string{"it was lost before: its key is gone"} + advice));
  }
}

TEST_F(AdviceOnALoss, NamesNoRestartAfterAResetAndAHangUp) {
  const auto reset = [&] {
    redis.command("DEL", key);
    servers.kill_connections();
  };
  for (const auto call : calls_of_a_holder)
    EXPECT_THAT(errors_after(reset, call), HasSubstr("its key is gone: "));
}

TEST_F(AdviceOnALoss, NamesARestartThatACheckHasFound) {
  Troubles troubles;
  auto options = renewed_for(1h);
  troubles.record(options);
  redis.command("SET", key, "earlier");
  redis.say("SAVE");
  redis.command("DEL", key);
  Lock lock{server.uri(), name, options};
  lock.lock();
  server.restart();
  EXPECT_EQ(troubles.loss().message, std::string{"its key has another holder"} + advice);
}

}  // namespace
}  // namespace redis_lock_test
