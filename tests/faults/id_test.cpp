// Options::id names the holder, but each acquisition has a unique id. So a late command never
// affects another acquisition.

#include "integration/async.hpp"
#include "role_fault.hpp"

namespace redis_lock_test {
namespace {

const Options named = with(&Options::id, "host-1", leased_for(60s));

/// Lock objects whose commands can be held up, on a server that knows their scripts.
class NamedHolder : public OnOwnServer {
 protected:
  NamedHolder() {
    Lock lock{server.uri(), name, named};
    lock.lock();
    lock.extend();
  }

  /// Calls `operation(lock)` on another thread, and unlocks before it arrives. Returns its error.
  template <class L, class Operation>
  [[nodiscard]] std::error_code cross_unlock(L& lock, const std::string& command,
                                             const Operation& operation) {
    lock.lock();
    proxy.hold(command);
    auto crossing = in_background([&] { return error_of([&] { return operation(lock), 0; }); });
    EXPECT_TRUE(eventually([this] { return proxy.holds(); }));
    lock.unlock();
    proxy.deliver_held();
    return crossing.get();
  }

  Proxy proxy{server.endpoint()};
  const std::string uri = proxy.uri("command_timeout=10s&retry_for=0");
  const Client client{uri};
};

TEST_F(NamedHolder, LosesNoLeaseToALateExtension) {
  const Client hasty{proxy.uri("command_timeout=500&retry_for=20s")};
  Lock first{hasty, name, named}, next{hasty, name, named};
  first.lock();
  proxy.hold("EVALSHA");
  first.extend(5s);  // is sent again on another connection
  first.unlock();
  next.lock();
  redis.reset_stats();
  proxy.deliver_held();
  ASSERT_TRUE(eventually([this] { return redis.calls_of("evalsha") > 0; }));
  EXPECT_GT(redis.integer("PTTL", key), 30'000);
  EXPECT_TRUE(next.owns_lock());
}

TEST_F(NamedHolder, DoesNotTakeTheLockOfAHolderWithTheSameName) {
  const Client again{proxy.uri()};
  Lock first{again, name, fenced(named)}, other{again, name, fenced(named)};
  first.lock();
  proxy.inject("EVALSHA", Fault::lose_reply);
  EXPECT_FALSE(other.try_lock()) << "its attempt has no reply, and the key shows its text";
  EXPECT_EQ(proxy.faults_left(), 0U);
  EXPECT_FALSE(other.try_lock());
  first.unlock();
  ASSERT_TRUE(other.try_lock());
  EXPECT_GT(other.fencing_token(), first.fencing_token());
}

TEST_F(NamedHolder, WaitsForNoEarlierRelease) {
  Lock lock{client, name, named};
  // locked() lets the Client measure the delay. A timed call then waits four times that delay for a
  // reply, even past its deadline, so a stall does not make try_lock_for() throw.
  proxy.delay_replies(300ms);
  EXPECT_FALSE(lock.locked());
  auto held = acquired(lock);
  held.guard.unlock();
  EXPECT_TRUE(lock.try_lock_for(100ms));
}

TEST_F(NamedHolder, DoesNotProlongAMinHoldByALateExtension) {
  const auto extend = [](auto& lock) { lock.extend(); };
  const auto options = with(&Options::min_hold, 200ms, named);
  const auto expect_freed = [&](auto&& lock) {
    EXPECT_EQ(cross_unlock(lock, "EVALSHA", extend), errc::not_owned);
    EXPECT_TRUE(lock.try_lock_for(soon)) << "it is kept for min_hold, and not for a lease";
  };
  // Each has its own Client. A shared one would signal the end of the previous min_hold, and the
  // proxy could hold that script instead of the extension.
  expect_freed(Lock{Client{uri}, name, options});
  expect_freed(SharedLock{Client{uri}, name, options});
  expect_freed(Semaphore{Client{uri}, name, 1, options});
}

TEST_F(NamedHolder, ReportsNoLossIfAnOperationRacesWithItsRelease) {
  RecordedErrors losses;
  Lock lock{client, name, losses.lost_from(named)};
  EXPECT_EQ(cross_unlock(lock, "EVALSHA", [](Lock& held) { held.extend(); }), errc::not_owned);
  EXPECT_EQ(cross_unlock(lock, "EVAL", [](Lock& held) { held.guarded_set("x", "1"); }),
            errc::not_owned);
  EXPECT_FALSE(redis.exists("x"));
  EXPECT_EQ(client.stats().lost, 0U);
  EXPECT_EQ(losses.count(), 0U);
}

TEST_F(NamedHolder, IsListedAndResetByItsConfiguredId) {
  const auto shows = [this](redis_lock::LockKind kind) {
    std::vector<std::string> owners;
    for (const auto& each : holders(client, name, kind)) owners.push_back(each.owner);
    return owners;
  };
  const auto text = named.id;
  Lock lock{client, name, with(&Options::min_hold, 60s, named)};
  lock.lock();
  EXPECT_NE(redis.string("GET", key), text);
  EXPECT_EQ(lock.id(), text);
  EXPECT_EQ(lock.owner(), text);
  EXPECT_FALSE(lock.reset("host-2"));
  EXPECT_TRUE(lock.reset(text));
  EXPECT_FALSE(lock.locked());
  lock.unlock();
  lock.lock();
  lock.unlock();
  EXPECT_EQ(lock.owner(), text) << "it is kept";
  EXPECT_TRUE(lock.reset(text));
  redis.string("SET", key, text);
  EXPECT_TRUE(lock.reset(text)) << "as Python stores it, without a suffix";

  Semaphore first{client, name, 2, named}, second{client, name, 2, named};
  first.acquire();
  second.acquire();
  EXPECT_THAT(shows(redis_lock::LockKind::permit), ElementsAre(text, text));
  EXPECT_EQ(redis_lock::held_locks(client).size(), 2U);
  EXPECT_TRUE(first.reset(text));
  EXPECT_EQ(first.available(), 2U);
  EXPECT_FALSE(first.reset(text));

  SharedLock shared{client, name, named};
  LockActor writer{Role::writer, client, name, leased_for(60s)};
  shared.lock_shared();
  EXPECT_THAT(shows(redis_lock::LockKind::reading), ElementsAre(text));
  auto waiter = writer.start_try_for(soon);
  ASSERT_TRUE(servers.are_waiting(1));
  EXPECT_TRUE(shared.reset(text));
  EXPECT_TRUE(waiter.get());
}

/// A QuorumLock is released asynchronously, and locked again before the release has reached a node.
TEST(NamedQuorum, LateReleaseDoesNotFreeTheNextAcquisition) {
  RoleServers servers{Role::quorum};
  Proxies proxies{servers};
  QuorumLock lock{proxies.clients(), "name", named};
  for (int i = 0; i < 3; ++i) {
    auto held = acquired(lock);
    if (i > 0) proxies.first().hold("EVALSHA");  // the first release brings its script along
    held.guard.unlock();
    lock.lock();
    proxies.first().deliver_held();
    std::this_thread::sleep_for(100ms);  // the release runs
    EXPECT_TRUE(lock.owns_lock());
    lock.extend();
    lock.unlock();
  }
}

}  // namespace
}  // namespace redis_lock_test
