// Which announcements of a sentinel make a Client look up the master, and how often.

#include <atomic>
#include <string>

#include "faults.hpp"

namespace redis_lock_test {
namespace {

/// A holder at the first of two servers, and a sentinel whose replies the test chooses.
class SentinelAnnouncement : public ::testing::Test {
 protected:
  /// Longer than the pause before the first repeated lookup, and than that before the second.
  static constexpr milliseconds observation{1500};

  void SetUp() override {
    lock.lock();
    ASSERT_TRUE(eventually([&] { return has_refused_subscription_.load(); }));
  }

  /// Publishes `words` and the address of `master`, and reports that master from then on.
  void announce(const std::string& channel, const std::string& words, const RedisServer& master) {
    announced_port_ = std::to_string(master.endpoint().port);
    message_ = encode({"message", channel, words + " 127.0.0.1 " + announced_port_});
    has_message_ = true;
    ASSERT_TRUE(eventually([&] { return has_announced_.load(); }));
  }

  const RedisServer first{Transport::tcp}, second{Transport::tcp};
  std::atomic<int> lookups{0};          // counted from the announcement
  std::atomic<int> failing_lookups{0};  // how many of those lookups find no master

 private:
  /// A FakeServer can only reply. So the sentinel refuses SUBSCRIBE, which the Client repeats,
  /// until there is a message to send with the confirmation.
  [[nodiscard]] std::string reply_to(const Command& command) {
    if (command.front() == "SUBSCRIBE") {
      has_announced_ = has_message_.load();
      if (has_announced_) return encode({"subscribe", command.at(1), "1"}) + message_;
      has_refused_subscription_ = true;
      return "-ERR not yet\r\n";
    }
    if (command.front() != "SENTINEL" || command.at(1) == "MASTER") return "+OK\r\n";
    if (!has_announced_) return encode({"127.0.0.1", std::to_string(first.endpoint().port)});
    return ++lookups <= failing_lookups ? "*-1\r\n" : encode({"127.0.0.1", announced_port_});
  }

  std::string announced_port_, message_;  // complete once has_message_ is true
  std::atomic<bool> has_refused_subscription_{false}, has_message_{false}, has_announced_{false};
  const FakeServer sentinel_{
      FakeServer::each_command([this](const Command& command) { return reply_to(command); })};

 protected:
  Lock lock{"redis+sentinel://" + address_of(sentinel_.endpoint()) +
                "/group?connect_timeout=10s&command_timeout=10s",
            "job", renewed_for(10min)};
};

TEST_F(SentinelAnnouncement, OfMonitoringIsFollowedAlthoughTheFirstLookupsFail) {
  failing_lookups = 2;
  announce("+monitor", "master group", second);
  EXPECT_TRUE(eventually([&] { return !lock.owns_lock(); }));
}

TEST_F(SentinelAnnouncement, OfMonitoringIsConfirmedOnlyUntilAMajorityHasReplied) {
  announce("+monitor", "master group", first);
  EXPECT_TRUE(eventually([&] { return lookups >= 2; }));
  EXPECT_FALSE(eventually([&] { return lookups > 2; }, observation));
  EXPECT_TRUE(lock.owns_lock());
}

/// An outdated sentinel could lead the Client back to the former master.
TEST_F(SentinelAnnouncement, OfAFailoverStartsNoLookup) {
  announce("+switch-master", "group 127.0.0.1 1", first);
  EXPECT_FALSE(eventually([&] { return lookups > 0; }, observation));
}

}  // namespace
}  // namespace redis_lock_test
