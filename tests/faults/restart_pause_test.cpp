// A Client meets a new server process, and lets the stand-ins come first.

#include <ctime>
#include <future>
#include <stop_token>
#include <utility>

#include <redis_lock/async.hpp>

#include "restart.hpp"
#include "role_fault.hpp"

namespace redis_lock_test {
namespace {

/// A Client that has used the server.
class PauseAfterRestart : public OnOwnServer {
 protected:
  static constexpr auto pause = redis_lock::detail::timing::restart_pause;

  PauseAfterRestart() { EXPECT_TRUE((Lock{client, "earlier"}.try_lock())); }

  /// Waits until the server has accepted the write of a restart check, which begins the pause.
  [[nodiscard]] bool is_pausing() {
    return eventually([&] { return redis.calls_of("pexpire") > 0; });
  }
  /// Returns the reply to `INFO server` of a server that has run for a day, or else nothing.
  [[nodiscard]] static Treatment as_old_server(const Command& command) {
    if (command != Command{"INFO", "server"}) return {};
    return {.own_reply = bulk("# Server\r\nrun_id:old\r\nuptime_in_seconds:86400\r\n")};
  }
  /// Expects that `caller` gets its free lock, but only after the pause.
  static void expect_pause(Lock& caller) {
    EXPECT_GE(time_of([&] { EXPECT_TRUE(caller.try_lock()); }), pause);
    caller.unlock();
  }
  [[nodiscard]] int count_of(const Command& command) const {
    return static_cast<int>(std::ranges::count(proxy.commands(), command));
  }

  Proxy proxy{server.endpoint()};
  const Client client{proxy.uri("retry_for=1m&command_timeout=1m")};
  Lock lock{client, name};
};

TEST_F(PauseAfterRestart, PrecedesTheFirstAttemptOfEachKindOfCall) {
  const std::vector<std::function<bool()>> calls{
      [&] { return lock.try_lock(); }, [&] { return lock.try_lock_for(600ms); },
      [&] {
        std::promise<std::unique_lock<Lock>> result;
        redis_lock::async_lock_for(lock, 600ms,
                                   [&](const Error* /*error*/, std::unique_lock<Lock> guard) {
                                     result.set_value(std::move(guard));
                                   });
        auto guard = result.get_future().get();
        return guard && guard.release() != nullptr;
      }};
  for (const auto& call : calls) {
    server.restart();
    const Stopwatch watch;
    ASSERT_TRUE(call());
    EXPECT_GE(watch.elapsed(), pause);
    lock.unlock();
    ASSERT_TRUE(servers.comes_free());
  }
}

TEST_F(PauseAfterRestart, LeavesEachKindOfTimedCallItsTime) {
  constexpr auto limit = 900ms;
  const std::vector<std::function<bool()>> calls{
      [&] { return lock.try_lock_for(limit); },
      [&] { return lock.try_lock_until(std::chrono::system_clock::now() + limit); },
      [&] { return lock.try_lock_for(limit, std::stop_source{}.get_token()); },
      [&] { return redis_lock::MultiLock{client, {"free", name}}.try_lock_for(limit); },
      [&] { return SharedLock{client, name}.try_lock_shared_for(limit); },
      [&] {
        return redis_lock::try_call_once_for(
                   client, name, 1h, [] {}, limit) != redis_lock::OnceResult::busy;
      },
      [&] {
        std::promise<bool> result;
        redis_lock::async_lock_for(lock, limit, [&](const Error* error, const auto& guard) {
          result.set_value(error != nullptr || guard.owns_lock());
        });
        return result.get_future().get();
      }};
  for (const auto& each : {key, "lock:once:" + name, "shared-lock:" + name})
    redis.command("SET", each, "other", "PX", 3'600'000);
  redis.say("SAVE");
  for (const auto& call : calls) {
    server.restart();
    EXPECT_GE(time_of([&] { EXPECT_FALSE(call()); }), limit + pause - 1ms);
  }
}

TEST_F(PauseAfterRestart, LetsATimedCallRetryAfterItsLimit) {
  server.restart();
  proxy.inject("SET", Fault::lose_request, 2);
  EXPECT_TRUE(lock.try_lock_for(pause));
  EXPECT_EQ(proxy.faults_left(), 0U);
}

TEST_F(PauseAfterRestart, UndoesTheGrantOfAnAttemptThatShowsTheRestart) {
  // Without an idle connection, the Client sees nothing of the outage.
  Lock unaware{server.uri("max_idle=0&command_timeout=1m"), name};
  ASSERT_TRUE(unaware.try_lock());
  unaware.unlock();
  server.restart();
  const Stopwatch watch;
  auto is_granted = std::async(std::launch::async, [&] { return unaware.try_lock(); });
  EXPECT_TRUE(eventually([&] { return redis.calls_of("del") > 0; }));
  EXPECT_TRUE(is_granted.get());
  EXPECT_GE(watch.elapsed(), pause);
}

TEST_F(PauseAfterRestart, LetsATimedWaitWhoseGrantWasUndoneTryAgain) {
  Lock unaware{server.uri("max_idle=0&command_timeout=1m"), name};
  ASSERT_TRUE(unaware.try_lock());
  unaware.unlock();
  server.restart();
  redis.command("SET", key, "other", "PX", 200);
  EXPECT_TRUE(unaware.try_lock_for(600ms));
}

TEST_F(PauseAfterRestart, LetsTheStandInPrecedeAPoller) {
  HolderAndPoller both{server.uri("retry_for=1m&command_timeout=1m"), name};
  server.kill();
  std::this_thread::sleep_for(
      600ms);  // the holder notices, so that only a long stall makes it late
  server.restart();
  both.expect_poller_to_follow_the_unlock();
}

TEST_F(PauseAfterRestart, LetsAWaiterNeitherMissASignalNorUseItEarly) {
  servers.block();
  auto is_granted = std::async(std::launch::async, [&] { return lock.try_lock_for(1min); });
  ASSERT_TRUE(servers.are_waiting(1));
  const Stopwatch watch;
  server.restart();
  ASSERT_TRUE(is_pausing());
  // Do not wait for the BLPOP that follows the pause.
  (void)eventually([&] { return redis.info("blocked_clients") == 1; }, pause / 2);
  redis.command("LPUSH", servers.signal(), 1);
  redis.command("DEL", servers.signal());  // as if it had expired
  std::this_thread::sleep_for(100ms);
  proxy.drop_connections();  // the waiter must remember the signal
  EXPECT_TRUE(is_granted.wait_for(soon) == std::future_status::ready && is_granted.get());
  EXPECT_GE(watch.elapsed(), pause);
}

TEST_F(PauseAfterRestart, CountsFromTheFirstAcceptedWrite) {
  proxy.refuse_connections();
  server.restart();
  redis.say("CONFIG SET min-replicas-to-write 1");
  proxy.refuse_connections(false);
  auto is_granted = std::async(std::launch::async, [&] { return lock.try_lock(); });
  EXPECT_EQ(is_granted.wait_for(pause + 200ms), std::future_status::timeout);
  const Stopwatch watch;
  redis.say("CONFIG SET min-replicas-to-write 0");
  EXPECT_TRUE(is_granted.get());
  EXPECT_GE(watch.elapsed(), pause);
}

TEST_F(PauseAfterRestart, BeginsWhenAHoldersCheckMeetsTheProcess) {
  Lock held{client, "held", with(&Options::on_error, [](const Error&) {})};
  held.lock();
  const Stopwatch watch;
  server.restart();
  ASSERT_TRUE(eventually([&] { return redis.exists("lock:held"); }));
  held.unlock();
  EXPECT_TRUE(lock.try_lock());
  EXPECT_GE(watch.elapsed(), pause);
}

TEST_F(PauseAfterRestart, OfANewClientFollowsAnOutage) {
  server.kill();
  Lock newcomer{server.uri("retry_for=0&command_timeout=1m"), name};
  EXPECT_THROW((void)newcomer.try_lock(), Error);
  server.restart();
  const Stopwatch watch;
  EXPECT_TRUE(newcomer.try_lock());
  EXPECT_GE(watch.elapsed(), pause);
}

TEST_F(PauseAfterRestart, OfANewClientFollowsLoadingWhateverTheUptime) {
  proxy.intercept([](const Command& command) -> Treatment {
    return command.front() == "SET" ? Treatment{.own_reply = "-LOADING a snapshot\r\n"}
                                    : as_old_server(command);
  });
  Lock newcomer{proxy.uri("retry_for=0&command_timeout=1m"), name};
  EXPECT_THROW((void)newcomer.try_lock(), Error);
  proxy.intercept(as_old_server);
  expect_pause(newcomer);
}

TEST_F(PauseAfterRestart, OfANewClientFollowsAProxyThatHangsUpOnlyIfTheServerIsYoung) {
  const auto meet_hang_up = [&](Lock& newcomer) {
    proxy.refuse_connections();
    EXPECT_THROW((void)newcomer.try_lock(), Error);
    proxy.refuse_connections(false);
  };
  const auto uri = proxy.uri("retry_for=0&command_timeout=1m");
  Lock at_young_server{uri, name};
  meet_hang_up(at_young_server);
  server.restart();
  expect_pause(at_young_server);

  proxy.intercept(as_old_server);
  expect_no_pause([&] {
    Lock at_old_server{uri, name};
    meet_hang_up(at_old_server);
    return time_of([&] { EXPECT_TRUE(at_old_server.try_lock()); });
  });
}

TEST_F(PauseAfterRestart, FollowsEachFailoverBehindOneAddress) {
  const RedisServer other;
  for (const auto* const next : {&other, &std::as_const(server), &other}) {
    proxy.lead_to(next->endpoint());
    proxy.drop_connections();
    expect_pause(lock);
  }
}

TEST_F(PauseAfterRestart, DoesNotFollowAConnectionLimit) {
  expect_no_pause([&] {
    server.restart();
    proxy.intercept([](const Command&) -> Treatment {
      return {.own_reply = "-ERR max number of clients reached\r\n"};
    });
    Lock newcomer{proxy.uri("retry_for=0&client_name=refused-in-setup"), name};
    EXPECT_THROW((void)newcomer.try_lock(), Error);
    proxy.intercept([](const Command&) { return Treatment{}; });
    return time_of([&] { EXPECT_TRUE(newcomer.try_lock()); });
  });
}

TEST_F(PauseAfterRestart, UsesUpNoRetryFor) {
  Lock hasty{proxy.uri("retry_for=900ms&command_timeout=1m"), name};
  EXPECT_TRUE(hasty.try_lock());
  hasty.unlock();
  server.restart();
  auto is_granted = std::async(std::launch::async, [&] { return hasty.try_lock(); });
  ASSERT_TRUE(is_pausing());
  proxy.inject("SET", Fault::lose_request);
  EXPECT_TRUE(is_granted.get());
}

TEST_F(PauseAfterRestart, EndsWithAStopRequest) {
  expect_no_pause([&] {
    server.restart();
    std::stop_source stop;
    auto is_granted = std::async(std::launch::async, [&] { return lock.lock(stop.get_token()); });
    EXPECT_TRUE(is_pausing());
    stop.request_stop();
    return time_of([&] { EXPECT_FALSE(is_granted.get()); });
  });
}

TEST_F(PauseAfterRestart, OfAnAsynchronousCallDoesNotSpinAfterAHangUp) {
  server.restart();
  std::promise<bool> result;
  redis_lock::async_lock(lock, [&](const Error* error, const std::unique_lock<Lock>& /*guard*/) {
    result.set_value(error == nullptr);
  });
  ASSERT_TRUE(is_pausing());
  std::this_thread::sleep_for(50ms);
  const auto before = std::clock();
  proxy.drop_connections();
  EXPECT_TRUE(result.get_future().get());
  EXPECT_LT(std::clock() - before, CLOCKS_PER_SEC / 2);
}

TEST_F(PauseAfterRestart, CostsAnOrdinaryRunOneInfoForEachConnectionAndNoRoundTrip) {
  load_scripts();
  proxy.delay_replies(20ms);
  const auto round_trips = proxy.round_trips();
  const auto infos = count_of({"INFO", "server"});
  Lock newcomer{proxy.uri("command_timeout=1m"), name};
  for (int i = 0; i < 3; ++i) const std::lock_guard guard{newcomer};
  EXPECT_EQ(proxy.round_trips() - round_trips, 6);
  EXPECT_EQ(count_of({"INFO", "server"}) - infos, 1);
}

TEST_F(PauseAfterRestart, IsOffWithAllowEviction) {
  server.restart();
  const auto infos = proxy.seen("INFO");
  Lock evictable{client, name, with(&Options::allow_eviction, true)};
  EXPECT_TRUE(evictable.try_lock());
  EXPECT_EQ(proxy.seen("INFO"), infos);
}

}  // namespace
}  // namespace redis_lock_test
