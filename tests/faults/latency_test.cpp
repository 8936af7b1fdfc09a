// Servers and discovery servers with a long round trip. Each reply is slow, but within its timeout.

#include <deque>

#include "faults.hpp"

namespace redis_lock_test {
namespace {

/// Several servers that tell where the only master is, each after a while.
class DistantDiscoveryServers : public ::testing::Test {
 protected:
  /// Longer than a fair share of the time for all of them.
  static constexpr auto distance = 300ms;

  /// Adds one that says `words`; nothing: the address of the master.
  void add(std::string words = {}) {
    discovery_servers_.emplace_back(FakeServer::each_command([this, words](const Command& command) {
      std::this_thread::sleep_for(distance);
      if (command.front() == "AUTH") return std::string("+OK\r\n");
      if (!words.empty()) return words;
      const auto port = server.endpoint().port;
      return command.front() == "SENTINEL" ? master_at(port) : "*1\r\n" + slots_at(port);
    }));
  }
  [[nodiscard]] std::string addresses() const {
    std::string all;
    for (const auto& discovery_server : discovery_servers_)
      all += (all.empty() ? "127.0.0.1:" : ",127.0.0.1:") +
             std::to_string(discovery_server.endpoint().port);
    return all;
  }

  /// Connections to all of them so far.
  [[nodiscard]] int connections() const {
    int all = 0;
    for (const auto& discovery_server : discovery_servers_) all += discovery_server.accepted();
    return all;
  }

  RedisServer server{Transport::tcp, {"--requirepass", "pw"}, "pw"};

 private:
  std::deque<FakeServer> discovery_servers_;
};

TEST_F(DistantDiscoveryServers, EachGetTheFullTimeout) {
  add("+\r\n");  // far from an answer, and delays no others
  for (int i = 0; i < 4; ++i) add();
  const auto all = ":pw@" + addresses();
  for (const auto& uri :
       {"redis+sentinel://" + all + "/m?sentinel_password=pw&", "redis+cluster://" + all + "?"}) {
    Lock lock{uri + "retry_for=0&connect_timeout=1400&command_timeout=1400", uri, leased_for(60s)};
    EXPECT_TRUE(lock.try_lock()) << uri;
  }
}

TEST_F(DistantDiscoveryServers, AreAskedOnceForManyCallers) {
  constexpr int callers = 40;
  add();
  const Client client{"redis+sentinel://:pw@" + addresses() + "/m?retry_for=0&command_timeout=2s"};
  std::vector<std::future<bool>> all;
  for (int i = 0; i < callers; ++i) {
    all.push_back(in_background(
        [&client, i] { return Lock{client, std::to_string(i), leased_for(60s)}.try_lock(); }));
  }
  for (auto& each : all) EXPECT_TRUE(each.get());
  EXPECT_LT(connections(), callers / 2);
}

/// Sentinels that each name a master.
class Sentinels : public ::testing::Test {
 protected:
  /// Names this server.
  static FakeServer::Answer names(const RedisServer& master) {
    return FakeServer::each_command(
        [port = master.endpoint().port](const Command&) { return master_at(port); });
  }
  [[nodiscard]] static std::string uri(const FakeServer& one, const FakeServer& other) {
    return "redis+sentinel://127.0.0.1:" + std::to_string(one.endpoint().port) +
           ",127.0.0.1:" + std::to_string(other.endpoint().port) + "/m?retry_for=20s";
  }
};

TEST_F(Sentinels, ThatNameTwoMastersDoNotSplitAClient) {
  const RedisServer first{Transport::tcp}, second{Transport::tcp};
  const FakeServer one{names(first)}, other{names(second)};
  const Client client{uri(one, other) + "&max_idle=0"};  // each operation has a new connection
  Lock holder{client, "name", leased_for(60s)}, waiter{client, "name", leased_for(60s)};
  EXPECT_TRUE(holder.try_lock());
  for (int i = 0; i < 4; ++i) EXPECT_FALSE(waiter.try_lock());
}

TEST_F(Sentinels, AreTrustedIfTheMasterLacksTheRoleCommand) {
  const RedisServer master{Transport::tcp, {"--rename-command", "ROLE", ""}};
  const FakeServer sentinel{names(master)};
  Lock lock{uri(sentinel, sentinel), "name", leased_for(60s)};
  EXPECT_TRUE(lock.try_lock());
}

/// Each call is shorter than the way to the server.
TEST(ShortWaits, GetTheConnectionOfEarlierOnes) {
  const RedisServer server{any_transport, {"--requirepass", "pw"}, "pw"};
  Proxy distant{server.endpoint(), Transport::tcp};
  distant.delay_replies(300ms);
  Lock lock{distant.uri(), "name", leased_for(60s)};
  EXPECT_TRUE(eventually([&] {
    try {
      return lock.try_lock_for(100ms);
    } catch (const Error&) {
      return false;
    }
  }));
  EXPECT_LE(distant.accepted(), 2) << "one connection, and perhaps that of the background thread";
}

}  // namespace
}  // namespace redis_lock_test
