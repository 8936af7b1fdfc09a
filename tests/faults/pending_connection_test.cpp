// Many waits that connect at the same time, waits that end while connecting, ASK targets that
// refuse a connection, timed calls that get no reply, and servers that reply only when nudged.

#include <atomic>
#include <deque>
#include <mutex>

#include <redis_lock/detail/client/client_state.hpp>

#include "faults.hpp"
#include "integration/async.hpp"

namespace redis_lock_test {
namespace {

/// Limits that no test reaches: what waits for them hangs.
constexpr auto without_limits = "connect_timeout=30s&command_timeout=30s";

/// Returns the endpoint of the cluster that `discovery_server` reports, with the credentials of
/// `server`. Each operation opens its own connection.
redis_lock::Endpoint cluster_at(const FakeServer& discovery_server, redis_lock::Endpoint server,
                                const std::string& client_name = {}) {
  server.cluster = {{"127.0.0.1", discovery_server.endpoint().port}};
  server.client_name = client_name;
  server.connect_timeout = server.command_timeout = 30s;
  server.max_idle = 0;
  return server;
}

/// Waits for locks that nobody takes.
class Waits {
 public:
  Waits(const Client& client, int count, const std::string& prefix) {
    for (int i = 0; i < count; ++i)
      async_lock(locks_.emplace_back(client, prefix + std::to_string(i)),
                 [](const Error*, const std::unique_lock<Lock>&) {});
  }

 private:
  std::deque<Lock> locks_;
};

TEST(ManyWaits, OpenTheirConnectionsAtOnce) {
  constexpr int count = 200;
  const FakeServer silent{FakeServer::silence()};
  const Client client{silent.uri(std::string(without_limits) + "&client_name=test")};
  const Waits waits{client, count, "name"};
  EXPECT_TRUE(eventually([&] { return silent.accepted() == count; })) << silent.accepted();
}

TEST(ManyWaits, ForAnUnresponsiveMasterLoseNoLockOnAnother) {
  const RedisServer healthy{Transport::tcp};
  const FakeServer silent{FakeServer::silence()};
  const FakeServer discovery_server{FakeServer::each_command([&](const Command& command) {
    if (command.front() != "CLUSTER") return std::string{"+OK\r\n"};
    return "*2\r\n" + slots_at(healthy.endpoint().port, 0, 8191) +
           slots_at(silent.endpoint().port, 8192);
  })};
  const Client client{cluster_at(discovery_server, healthy.endpoint(), "test")};
  Lock held{client, "{b}", renewed_for(2s)};  // slot 3300; that of {a} is 15495
  held.lock();
  const Waits waits{client, 100, "{a}"};
  EXPECT_TRUE(eventually([&] { return silent.accepted() >= 32; }));
  EXPECT_TRUE(renews(client, 5));
  EXPECT_TRUE(held.owns_lock());
}

/// A wait for a lock that is cancelled while a command of it is on its way.
class WaitCancelledOnTheWay : public ::testing::Test {
 protected:
  /// Cancels the wait when this command of it does not get through, and lets it through then.
  void cancel_at(const std::string& command, Lock& lock) {
    proxy.hold(command);
    Receiver<Lock> receiver;
    const auto waiting = async_lock(lock, receiver.callback());
    ASSERT_TRUE(eventually([this] { return proxy.holds(); }));
    waiting.cancel();
    EXPECT_FALSE(receiver.get().guard);
    std::this_thread::sleep_for(500ms);  // what overtakes the command has run
    proxy.deliver_held();
  }
  /// Returns whether the lock was granted and released.
  [[nodiscard]] bool went_back(const std::string& name) {
    return eventually(
        [&] { return redis.exists("lock-signal:" + name) && !redis.exists("lock:" + name); });
  }

  const RedisServer server{Transport::tcp};
  Proxy proxy{server.endpoint(), Transport::tcp};
  Redis redis{server.endpoint()};
};

TEST_F(WaitCancelledOnTheWay, ReleasesAGrantByAScriptResentAsText) {
  Lock lock{proxy.uri(), "name", fenced()};
  cancel_at("EVAL", lock);
  EXPECT_TRUE(went_back("name"));
}

TEST_F(WaitCancelledOnTheWay, ReleasesAGrantByAnotherServerOfTheCluster) {
  int port = 0;
  const FakeServer moving{FakeServer::each_command([&](const Command& command) {
    if (command.front() == "AUTH") return std::string{"+OK\r\n"};
    if (command.front() == "CLUSTER") return "*1\r\n" + slots_at(port);
    return "-ASK 3300 127.0.0.1:" + std::to_string(proxy.endpoint().port) + "\r\n";
  })};
  port = moving.endpoint().port;
  Lock lock{Client{cluster_at(moving, server.endpoint())}, "{b}", leased_for(60s)};
  cancel_at("SET", lock);
  EXPECT_TRUE(went_back("{b}"));
}

/// A cluster whose only master redirects every command with ASK, as if the slot were half moved.
class AskTarget : public ::testing::Test {
 protected:
  /// Returns a lock whose commands are redirected to `target`. Each connection begins with AUTH.
  [[nodiscard]] Lock lock_at(const FakeServer& target, milliseconds retry_for) {
    master_port_ = master_.endpoint().port;
    target_port_ = target.endpoint().port;
    auto endpoint = cluster_at(master_, {});
    endpoint.password = "secret";
    endpoint.retry_for = retry_for;
    return Lock{Client{endpoint}, "{b}", leased_for(60s)};
  }
  [[nodiscard]] std::string target_address() const {
    return "127.0.0.1:" + std::to_string(target_port_);
  }

  /// How often the library has tried to acquire the lock at the master.
  std::atomic<int> attempts{0};

 private:
  std::atomic<int> master_port_{0}, target_port_{0};
  const FakeServer master_{FakeServer::each_command([this](const Command& command) {
    if (command.front() == "AUTH") return std::string{"+OK\r\n"};
    if (command.front() == "CLUSTER") return "*1\r\n" + slots_at(master_port_);
    if (command.front() == "SET") ++attempts;
    return "-ASK 3300 " + target_address() + "\r\n";
  })};
};

TEST_F(AskTarget, ThatIsUnreachableIsNamedInTheError) {
  const FakeServer disconnecting{[](std::string&) { return std::nullopt; }};
  auto lock = lock_at(disconnecting, 0ms);
  EXPECT_THAT(message_of([&] { lock.lock(); }), HasSubstr(target_address()));
}

TEST_F(AskTarget, ThatRefusesThePasswordFailsTheCallWithoutRetries) {
  const FakeServer refusing{FakeServer::always("-WRONGPASS invalid username-password pair\r\n")};
  auto lock = lock_at(refusing, soon);
  EXPECT_EQ(error_of([&] { lock.lock(); }), errc::authentication_failed);
  EXPECT_EQ(attempts, 1);
}

/// A server that freezes.
class FrozenServer : public ::testing::Test {
 protected:
  [[nodiscard]] static std::error_code error_of_short_wait(Lock& lock) {
    const Stopwatch watch;
    try {
      EXPECT_FALSE(lock.try_lock_for(50ms)) << "nobody has said that it is held";
    } catch (const Error& error) {
      EXPECT_LT(watch.elapsed(), soon);
      return error.code();
    }
    return {};
  }

  RedisServer server;
  const Client client{server.uri(without_limits)};
};

TEST_F(FrozenServer, EndsAShortWaitWhenTheReplyIsOverdue) {
  Lock lock{client, "name", leased_for(60s)};
  lock.lock();
  lock.unlock();
  server.pause();
  EXPECT_EQ(error_of_short_wait(lock), errc::timed_out) << "on a used connection";
  EXPECT_EQ(error_of_short_wait(lock), errc::timed_out) << "on a new one";
  Receiver<Lock> receiver;
  const Stopwatch watch;
  async_lock_for(lock, 50ms, receiver.callback());
  EXPECT_EQ(receiver.get().error, errc::timed_out) << "without a thread";
  server.resume();
  EXPECT_TRUE(lock.try_lock_for(10s)) << "nothing is left";
}

TEST(FarServer, GrantsTheLockToAShorterWait) {
  const RedisServer server;
  Proxy distant{server.endpoint()};
  distant.delay_replies(50ms);  // a late reply is awaited for 500 ms
  Lock lock{distant.uri(without_limits), "name", leased_for(60s)};
  EXPECT_TRUE(lock.try_lock_for(1ms));
}

/// A server that runs what was sent behind a BLPOP only when it hears more, as KeyDB does.
class LazyServer : public ::testing::Test {
 protected:
  /// The lock is held, except for a SET that is pipelined after a BLPOP.
  [[nodiscard]] static std::string reply_to(const std::string& name, bool follows_blpop) {
    if (name == "BLPOP") return "*2\r\n$1\r\ns\r\n$1\r\n1\r\n";
    if (name == "SET") return follows_blpop ? "+OK\r\n" : "$-1\r\n";
    if (name == "PTTL") return follows_blpop ? ":-1\r\n" : ":60000\r\n";
    return ":0\r\n";  // a script
  }

  std::string withheld;                      // replies that are sent when more data arrives
  std::atomic<bool> withholds_blpop{false};  // whether the reply to the BLPOP is among them
  const FakeServer server{[this](std::string& received) {
    auto replies = std::exchange(withheld, {});
    bool follows_blpop = false;
    while (const auto command = take_command(received)) {
      const bool is_withheld = follows_blpop || (withholds_blpop && command->front() == "BLPOP");
      (is_withheld ? withheld : replies) += reply_to(command->front(), follows_blpop);
      follows_blpop = follows_blpop || command->front() == "BLPOP";
    }
    return std::optional{replies};
  }};
  Lock lock{server.uri(without_limits), "name", leased_for(60s)};
};

TEST_F(LazyServer, IsNudgedUntilAllRepliesHaveCome) {
  const Stopwatch watch;
  EXPECT_TRUE(lock.try_lock_for(1min));
  lock.unlock();
  EXPECT_TRUE(acquired(lock).guard);
  EXPECT_LT(watch.elapsed(), 2900ms) << "not when the time of the BLPOP is over";
}

TEST_F(LazyServer, IsNotNudgedWhileItsBlpopLasts) {
  withholds_blpop = true;
  expect_grant_at_deadline(1s, [&] {
    const Stopwatch watch;
    const bool is_granted = lock.try_lock_for(1s);
    EXPECT_GE(watch.elapsed(), 900ms);
    return is_granted;
  });
}

/// Servers that need a nudge to run the rest of a request, as Valkey 9.1.0 does if the request has
/// arrived in two parts. Another holder has the lock, and a stale signal ends each BLPOP. A request
/// with a probe before its BLPOP gets the lock, which is then free on all servers.
class SplitRequest : public ::testing::Test {
 protected:
  /// Starts a server, and returns its Client. The reply to `command` comes with the tenth nudge,
  /// and the replies to the commands after it come with the next nudge.
  [[nodiscard]] Client server_with_late(const std::string& command) {
    const std::lock_guard guard{mutex_};
    late_command_ = command;
    servers_.emplace_back([this](std::string& received) { return answer(received); });
    return Client{servers_.back().uri("connect_timeout=30s&command_timeout=30s")};
  }

  void expect_doubling_to_restart() {
    const std::lock_guard guard{mutex_};
    ASSERT_GT(nudges_.size(), idle_nudges);
    const auto late_reply_at = nudges_[idle_nudges - 1];
    EXPECT_GE(late_reply_at - requested_at_, 1s) << "the delay doubles while no reply arrives";
    EXPECT_LT(nudges_[idle_nudges] - late_reply_at, 900ms) << "the doubled delay is 1024 ms";
  }

 private:
  static constexpr std::size_t idle_nudges = 10;

  [[nodiscard]] static std::string reply_to(const std::string& name, bool is_granted) {
    if (name == "PING") return "+PONG\r\n";
    if (name == "BLPOP") return encode({"signal", "1"});
    if (name == "SET") return is_granted ? "+OK\r\n" : "$-1\r\n";
    if (name == "GET") return is_granted ? "$-1\r\n" : bulk("other");
    if (name == "PTTL") return is_granted ? ":-1\r\n" : ":60000\r\n";
    return ":1\r\n";  // a script
  }

  [[nodiscard]] std::string on_nudge() {
    nudges_.push_back(steady_clock::now());
    if (nudges_.size() < idle_nudges) return {};
    return std::exchange(nudges_.size() == idle_nudges ? late_reply_ : further_replies_, {});
  }

  [[nodiscard]] std::string answer(std::string& received) {
    const std::lock_guard guard{mutex_};
    std::string replies;
    for (; received.starts_with("\r\n"); received.erase(0, 2)) {
      if (!further_replies_.empty()) replies += on_nudge();
    }
    bool follows_script = false, is_granted = false;
    while (const auto command = take_command(received)) {
      const auto& name = command->front();
      is_granted = is_granted || (name == "BLPOP" && follows_script);
      follows_script = name.starts_with("EVAL");
      if (is_granted && name == late_command_) {
        requested_at_ = steady_clock::now();
        late_reply_ = reply_to(name, true);
      } else {
        (is_granted && !late_reply_.empty() ? further_replies_ : replies) +=
            reply_to(name, is_granted || nudges_.size() >= idle_nudges);
      }
    }
    return replies;
  }

  std::mutex mutex_;  // guards all below
  std::string late_command_, late_reply_, further_replies_;
  steady_clock::time_point requested_at_;
  std::vector<steady_clock::time_point> nudges_;
  std::deque<FakeServer> servers_;
};

TEST_F(SplitRequest, IsNudgedSoonAfterALongBlockingWait) {
  Lock lock{server_with_late("BLPOP"), "name", leased_for(60s)};
  EXPECT_TRUE(lock.try_lock_for(1min));
  expect_doubling_to_restart();
}

TEST_F(SplitRequest, IsNudgedSoonAfterALongAsynchronousWait) {
  Lock lock{server_with_late("BLPOP"), "name", leased_for(60s)};
  EXPECT_TRUE(acquired(lock).guard);
  expect_doubling_to_restart();
}

/// A QuorumLock knows which reply is that of its probe, so its doubling begins only with the reply
/// to the BLPOP.
TEST_F(SplitRequest, IsNudgedSoonAfterALateSetOfAQuorumLock) {
  const std::vector nodes{server_with_late("SET"), server_with_late("SET"),
                          server_with_late("SET")};
  QuorumLock lock{nodes, "name", leased_for(60s)};
  EXPECT_TRUE(lock.try_lock_for(1min));
  expect_doubling_to_restart();
}

/// Only an endpoint's single server must answer a PING after a timeout, to show that it is alive.
TEST(FailedAttempt, OnAClusterAddsNoPingToNewConnections) {
  namespace detail = redis_lock::detail;
  const RedisServer node{Transport::tcp, {"--cluster-enabled", "yes"}};
  Redis redis{node.endpoint()};
  redis.add_slots();
  ASSERT_TRUE(eventually([&] {
    return field_of(redis.string("CLUSTER", "INFO").value_or(""), "cluster_state") == "ok";
  }));
  auto endpoint = node.endpoint();
  endpoint.cluster = {{endpoint.host, endpoint.port}};
  endpoint.connect_timeout = endpoint.command_timeout = patience;
  const auto client = std::make_shared<detail::ClientState>(endpoint);
  auto& runner = client->runner();
  const auto first = runner.connector()->connect(0, detail::never);
  const auto pings = redis.calls_of("ping");
  (void)runner.on_failed_attempt(detail::reply_timeout_failure(), first.get(), {1s});
  (void)runner.connector()->connect(0, detail::never);
  EXPECT_EQ(redis.calls_of("ping"), pings);
}

TEST(LocksInSeveralSlots, GuardNoWriteTogether) {
  const RedisServer server{Transport::tcp};
  const FakeServer discovery_server{FakeServer::each_command([&](const Command& command) {
    return command.front() == "CLUSTER" ? "*1\r\n" + slots_at(server.endpoint().port) : "+OK\r\n";
  })};
  redis_lock::MultiLock locks{Client{cluster_at(discovery_server, server.endpoint())}, {"a", "b"}};
  locks.lock();
  EXPECT_THAT(message_of<std::invalid_argument>([&] { return locks.guarded_eval("return 1"); }),
              HasSubstr("different slots"));
}

}  // namespace
}  // namespace redis_lock_test
