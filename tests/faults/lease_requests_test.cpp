// Requests that set a lease, if they are slow, are sent together, or compete with each other.

#include <array>

#include "renewed_on_demand.hpp"
#include "role_fault.hpp"
#include "support/await_sleep.hpp"

namespace redis_lock_test {
namespace {

class LeaseRequests : public OnOwnServer {
 protected:
  /// Delays the `command` that `call` sends. Returns a time at which it had already been sent.
  redis_lock::detail::Time delay(const std::string& command, const std::function<void()>& call) {
    proxy.hold(command);
    auto done = in_background(call);
    EXPECT_TRUE(eventually([&] { return proxy.holds(); }));
    const auto sent_by = redis_lock::detail::Clock::now();
    std::this_thread::sleep_for(4 * clock_error);
    proxy.deliver_held();
    done.get();
    return sent_by;
  }

  void expect_extensions_to_take_turns(Lock& lock) {
    lock.lock();
    lock.extend();  // loads the script
    proxy.hold("EVALSHA");
    auto first = in_background([&] { lock.extend(5h); });
    EXPECT_TRUE(eventually([&] { return proxy.holds(); }));
    const auto sent = proxy.seen("EVALSHA");
    auto second = start_and_await_sleep([&] { lock.extend(2h); });
    EXPECT_EQ(proxy.seen("EVALSHA"), sent);
    proxy.deliver_held();
    second.join();
    first.get();
    EXPECT_LE(servers.longest_lease(), 2h + clock_error);
    expect_owned(lock);
  }

  Proxy proxy{server.endpoint()};
  const std::string uri = proxy.uri("command_timeout=1m");
};

TEST_F(LeaseRequests, CountFromBeforeTheyWereSent) {
  RenewedOnDemand locks{uri};
  RenewedOnDemand::State* lock = nullptr;
  const auto counts_from = [&] { return lock->latest_lease()->end.certain_until() - certain(1h); };
  const Stopwatch watch;
  auto sent_by = delay("SET", [&] { lock = &locks.acquire(name, 1h); });
  EXPECT_LE(counts_from(), sent_by) << "the grant";
  const auto left = servers.longest_lease();
  EXPECT_GE(left, 1h - watch.elapsed() - clock_error);
  sent_by = delay("EVALSHA", [&] { lock->extend(1h); });
  EXPECT_LE(counts_from(), sent_by) << "an extension";
  sent_by = delay("EVALSHA", [&] { locks.renew(); });
  EXPECT_LE(counts_from(), sent_by) << "a renewal";
}

TEST_F(LeaseRequests, OfTwoThreadsDoNotOverlap) {
  for (const auto& options : {renewed_for(1h), leased_for(1h)}) {
    Lock lock{uri, name, options};
    expect_extensions_to_take_turns(lock);
  }
}

TEST_F(LeaseRequests, OfTwoThreadsDoNotOverlapOnABorrowedConnection) {
  const auto context = connect_hiredis(proxy.endpoint());
  Lock lock{context.get(), name, leased_for(1h)};
  expect_extensions_to_take_turns(lock);
}

TEST_F(LeaseRequests, InOneBatchEachHaveTheirOwnLeaseAndResult) {
  // The batch has no fixed order, so the leases and the loss rotate.
  std::array<milliseconds, 3> leases{1h, 2h, 3h};
  for (std::size_t taken = 0; taken < leases.size(); ++taken) {
    redis.command("FLUSHALL");
    RenewedOnDemand locks{uri};
    std::vector<RenewedOnDemand::State*> held;
    for (std::size_t i = 0; i < leases.size(); ++i) {
      held.push_back(&locks.acquire(std::to_string(i), leases[i]));
      redis.command("PEXPIRE", "lock:" + std::to_string(i), 600'000);
    }
    redis.command("SET", "lock:" + std::to_string(taken), "somebody");
    sleep_past(steady_clock::now() + clock_error);  // so that each renewal moves the lease's end
    const auto end_of_taken = held[taken]->latest_lease()->owned_until();
    locks.renew();
    EXPECT_EQ(held[taken]->latest_lease()->owned_until(), end_of_taken);
    for (std::size_t i = 0; i < leases.size(); ++i) {
      EXPECT_EQ(held[i]->owns_lock(), i != taken);
      if (i == taken) continue;
      EXPECT_THAT(milliseconds{redis.integer("PTTL", "lock:" + std::to_string(i))},
                  AllOf(Gt(leases[i] - 10min), Le(leases[i] + clock_error)));
    }
    std::rotate(leases.begin(), leases.begin() + 1, leases.end());
  }
}

TEST_F(LeaseRequests, ThatFindAKeyWithoutExpiryLeaveTheHoldersTimeUnchanged) {
  Lock lock{uri, name, leased_for(1h)};
  lock.lock();
  redis.command("PERSIST", key);
  for (const milliseconds lease : {300min, 10min}) {
    EXPECT_EQ(error_of([&] { lock.extend(lease); }), errc::not_expirable);
    EXPECT_GT(lock.expires_at(), steady_clock::now() + 50min);
    EXPECT_LT(lock.expires_at(), steady_clock::now() + 1h);
  }
}

TEST_F(LeaseRequests, OfARenewalGainNoTimeBeforeTheReplyOrAfterALoss) {
  RenewedOnDemand locks{uri};
  const auto lease = locks.acquire(name, 1h).latest_lease();
  const auto end = lease->owned_until();
  proxy.hold("EVALSHA");
  locks.start_renewal();
  EXPECT_TRUE(eventually([&] { return proxy.holds(); }));
  EXPECT_EQ(lease->owned_until(), end);
  lease->record_loss(redis_lock::LossReason::expired);
  proxy.deliver_held();
  EXPECT_TRUE(eventually([&] { return !lease->is_renewal_in_flight; }));
  EXPECT_EQ(lease->owned_until(), end);
}

TEST(OddReplyToARenewal, GainsNoTime) {
  for (const std::string reply : {"+OK", "$-1", "$1\r\n0", "*0", ":4", "-ERR timed out"}) {
    std::atomic<int> renewals{0};  // the second shows that the first reply has been applied
    const FakeServer server{FakeServer::each_command([&](const Command& command) -> std::string {
      if (command.back() == "renew") return ++renewals, reply + "\r\n";
      return command.front() == "SET" ? "+OK\r\n" : ":0\r\n";
    })};
    RenewedOnDemand locks{server.uri("command_timeout=1m")};
    const auto lease = locks.acquire("name", 1h).latest_lease();
    const auto end = lease->owned_until();
    locks.start_renewal();
    EXPECT_TRUE(eventually(
        [&] { return lease->is_lost() || renewals > 1 || lease->owned_until() != end; }));
    EXPECT_EQ(lease->owned_until(), end) << reply;
  }
}

TEST(ResentRenewal, IsNotConfirmedByTheReplyForAnotherLockOfItsBatch) {
  // Renews the first lock. Refuses the renewal of the second once, and then reports its loss.
  const FakeServer server{FakeServer::each_command(
      [first = std::string{}, has_refused = false](const Command& command) mutable {
        if (command.back() != "renew") return command.front() == "SET" ? "+OK\r\n" : ":0\r\n";
        if (first.empty()) first = command.at(3);
        if (command.at(3) == first) return ":0\r\n";
        return std::exchange(has_refused, true) ? ":1\r\n" : "-READONLY replica\r\n";
      })};
  RenewedOnDemand locks{server.uri("command_timeout=1m")};
  const auto &one = locks.acquire("one", 1h), &other = locks.acquire("other", 1h);
  sleep_past(steady_clock::now() + clock_error);  // so that a renewal moves the lease's end
  locks.renew();
  EXPECT_NE(one.owns_lock(), other.owns_lock());
}

TEST(QuorumLeaseRequests, CountFromBeforeTheyWereSent) {
  QuorumServers nodes{3};
  Proxies proxies{nodes};
  QuorumLock lock{proxies.clients("connect_timeout=1m&command_timeout=1m"), "name", leased_for(1h)};
  const auto delay = 100ms;
  proxies.each([&](Proxy& proxy) { proxy.delay_replies(delay); });
  lock.lock();
  EXPECT_LE(lock.expires_at(), steady_clock::now() - delay + certain(1h) + clock_error);
}

}  // namespace
}  // namespace redis_lock_test
