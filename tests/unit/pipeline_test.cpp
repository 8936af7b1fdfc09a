// Each caller reads the replies to its own commands, or the connection is not used again.

#include <array>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <thread>

#include <gtest/gtest.h>

#include <redis_lock/detail/net/borrowed_connection.hpp>
#include <redis_lock/detail/net/connection.hpp>

#include "replies.hpp"
#include "socket_pair.hpp"
#include "support/eventually.hpp"

namespace redis_lock_test {
namespace {

using namespace redis_lock::detail;

class Pipelining : public ::testing::Test {
 protected:
  void defer_release() {
    const auto keys = std::make_shared<const Keys>(Keys{"lock:a", "lock-signal:a"});
    connection.send_deferred_release(std::make_unique<PendingRelease>(
        std::make_shared<const ReleaseTarget>(ReleaseTarget{keys, "id", "1000"}), never));
  }
  /// Sends a request whose reply no caller will read.
  void send_unawaited(const std::string& bytes) {
    (void)connection.send(bytes, 1, Time::clock::now(), {/*blocks_reuse=*/false});
  }
  /// Expects that `send` writes nothing before the rest of a request that did not fit the socket.
  void expect_to_follow_unsent_bytes(const std::function<void()>& send) {
    const std::string large(std::size_t{1} << 20U, 'x');
    send_unawaited(large);
    std::thread server{[&] {
      std::string received;
      std::array<char, 16384> buffer{};
      while (received.empty() || received.back() == 'x') {
        const auto count = system::recv(sockets.peer(), buffer.data(), buffer.size(), 0);
        ASSERT_GT(count, 0);
        received.append(buffer.data(), static_cast<std::size_t>(count));
      }
      EXPECT_EQ(received.find('*'), large.size());
      sockets.peer_sends(":0\r\n:0\r\n");
    }};
    send();
    EXPECT_FALSE(connection.has_unsent()) << "they would be sent twice";
    server.join();
  }

  const Commands ping = Commands{}.add({"PING"});
  SocketPair sockets;
  Connection connection{over(sockets), [] {
                          redis_lock::Endpoint patient;
                          patient.command_timeout = 1min;
                          return patient;
                        }()};
};

TEST_F(Pipelining, SkipsTheRepliesToSeveralDeferredReleases) {
  defer_release();
  defer_release();
  connection.mark_as_ask_target();  // from here, ASKING precedes each release
  defer_release();
  sockets.peer_sends(":0\r\n:0\r\n+OK\r\n:0\r\n+PONG\r\n");
  EXPECT_EQ(connection.exchange(ping).front().text, "PONG");
  EXPECT_TRUE(connection.usable());
}

/// If the pending requests were moved up after each reply, each would be answered at one address.
TEST_F(Pipelining, MovesThePendingRequestsOnlyRarely) {
  struct AddressCounter final : ReplyObserver {
    void on_reply(SentRequest& request, const Reply&, bool) override {
      most = std::max(most, ++uses[&request]);
    }
    std::map<const SentRequest*, int> uses;
    int most = 0;
  };
  const auto counter = std::make_shared<AddressCounter>();
  connection.set_observer(counter);
  std::string replies;
  for (int i = 0; i < 1000; ++i, replies += ":0\r\n") send_unawaited("");
  sockets.peer_sends(replies + "+PONG\r\n");
  EXPECT_EQ(connection.exchange(ping).front().text, "PONG");
  EXPECT_LE(counter->most, 10) << "each move halves the pending requests";
}

TEST_F(Pipelining, ForgetsAnAnsweredRequestWhileManyOthersArePending) {
  const auto start = Time::clock::now();
  (void)connection.send("", 1, start, {/*blocks_reuse=*/true});
  defer_release();
  while (connection.may_defer_release())
    (void)connection.send("", 1, start + 1h, {/*blocks_reuse=*/false});
  sockets.peer_sends(":0\r\n:0\r\n");
  ASSERT_TRUE(eventually([&] {
    connection.receive();
    return connection.next_reply(1) != nullptr;
  }));
  EXPECT_TRUE(connection.is_reusable());
  EXPECT_FALSE(connection.has_pending_releases());
  EXPECT_TRUE(connection.oldest_pending_request_at() == start + 1h);
  EXPECT_TRUE(connection.may_defer_release());
}

TEST_F(Pipelining, EndsWithASurplusReply) {
  sockets.peer_sends("+PONG\r\n+OK\r\n");  // the next SET would take the OK for its grant
  EXPECT_EQ(connection.exchange(ping).size(), 1U);
  EXPECT_FALSE(connection.usable());
  EXPECT_THROW((void)connection.next_reply(1), Failure);
  EXPECT_FALSE(connection.usable());
}

TEST_F(Pipelining, EndsWithAnAbandonedExchangeBetweenOtherRequests) {
  defer_release();
  (void)connection.begin_exchange(ping, Time::clock::now());
  defer_release();
  ASSERT_FALSE(connection.usable());
  EXPECT_THROW((void)connection.exchange(ping), Failure);
}

TEST_F(Pipelining, EndsWithAFailedWrite) {
  system::shut_down(connection.socket());
  EXPECT_THROW(send_unawaited(ping.bytes()), Failure);
  EXPECT_FALSE(connection.usable());
}

TEST_F(Pipelining, ReadsTheRepliesThatPrecedeAFailedEmptyLine) {
  const auto first = connection.begin_exchange(ping, Time::clock::now());
  sockets.peer_sends("+PONG\r\n");
  system::end_sending(connection.socket());
  connection.send_empty_line(never);
  Replies replies;
  EXPECT_TRUE(eventually([&] { return connection.advance_exchange(first, replies); }));
}

TEST_F(Pipelining, LetsNoExchangeOvertakeAnEarlierRequest) {
  expect_to_follow_unsent_bytes([&] { (void)connection.exchange(ping); });
}

TEST_F(Pipelining, LetsNoReleaseOvertakeAnEarlierRequest) {
  expect_to_follow_unsent_bytes([&] { defer_release(); });
}

/// An acquisition must then wait for the replicas of the ASK target.
TEST_F(Pipelining, ReportsThatAReplyHasComeFromAnAskTarget) {
  struct ToAskTarget final : Redirector {
    std::optional<Resend> do_handle_redirects(const redis_lock::Address&, const Commands&,
                                              Replies&) override {
      return Resend{{"target", 1}};
    }
    void do_send_to_ask_target(const Resend&, Replies& replies, milliseconds) override {
      replies.front() = {};
    }
  } redirector;
  connection.begin_operation({.redirector = &redirector});
  sockets.peer_sends("-ASK 1 target:1\r\n");
  EXPECT_TRUE(connection.exchange(ping).front().is_nil());
  EXPECT_TRUE(connection.take_was_redirected());
  EXPECT_FALSE(connection.take_was_redirected());
}

TEST_F(Pipelining, FinishesAnAsynchronousExchangeOnlyWithItsLastReply) {
  defer_release();
  const auto first = connection.begin_exchange(Commands{ping}.add({"PING"}), Time::clock::now());
  Replies replies;
  sockets.peer_sends(":0\r\n+first\r\n");
  EXPECT_TRUE(eventually([&] {
    EXPECT_FALSE(connection.advance_exchange(first, replies));
    return !replies.empty();
  }));
  sockets.peer_sends("+second\r\n");
  EXPECT_TRUE(eventually([&] { return connection.advance_exchange(first, replies); }));
  ASSERT_EQ(replies.size(), 2U);
  EXPECT_EQ(replies.front().text, "first");
}

/// A batch of renewals can be larger than the socket's buffer.
TEST_F(Pipelining, SendsTheRestOfALargeAsynchronousRequest) {
  const auto large = Commands{}.add({"GET", std::string(std::size_t{1} << 20U, 'x')});
  const auto first = connection.begin_exchange(large, Time::clock::now());
  std::thread server{[&] {
    std::array<char, 16384> buffer{};
    for (auto left = large.bytes().size(); left > 0;) {
      const auto count = system::recv(sockets.peer(), buffer.data(), buffer.size(), 0);
      ASSERT_GT(count, 0);
      left -= static_cast<std::size_t>(count);
    }
    sockets.peer_sends(":0\r\n");
  }};
  Replies replies;
  EXPECT_TRUE(eventually([&] { return connection.advance_exchange(first, replies); }));
  system::shut_down(connection.socket());  // ends a server that still waits
  server.join();
}

TEST_F(Pipelining, RetriesLaterInsteadOfFollowingASecondRedirect) {
  for (const char* const redirect : {"ASK 1 other:1", "MOVED 1 other:1"}) {
    Resend resend{{"target", 1}};
    resend.add(ping, 0);
    Replies replies(1), again{status("OK"), error(redirect)};
    resend.merge_replies(replies, again);
    EXPECT_TRUE(replies.front().is_error("TRYAGAIN")) << replies.front().text;
  }
}

TEST_F(Pipelining, SendsOneCommandForEachReplyThatARedirectedReleaseExpects) {
  connection.mark_as_ask_target();
  defer_release();
  std::array<char, 100> sent{};
  ASSERT_GT(system::recv(sockets.peer(), sent.data(), sent.size() - 1, 0), 0);
  EXPECT_THAT(sent.data(), HasSubstr("ASKING"));
}

TEST_F(Pipelining, DoesNotMistakeAPendingReplyForAClosedConnection) {
  defer_release();
  sockets.peer_sends(":0\r\n");
  EXPECT_NO_THROW(connection.check_alive());
  EXPECT_FALSE(connection.has_pending_replies());
}

TEST_F(Pipelining, ResendsAScriptOnceWithTheLimitsOfItsBatch) {
  Commands batch;
  add_call(batch, {&release_script, {"lock:a", "lock-signal:a"}, {"id", "1000"}});
  batch.add({"WAIT", "1", "1000"}).allow_large_replies();
  Resend resend;
  resend.add(batch, 0);
  resend.add(batch, 1);
  EXPECT_TRUE(resend.commands().allows_large_replies());
  EXPECT_EQ(resend.block_time(1s), 1s);
  Replies replies(2), again{error("NOSCRIPT"), integer(1)};
  resend.merge_replies(replies, again);
  EXPECT_FALSE(Resend::for_noscript_replies(batch, replies));
  batch.clear();
  EXPECT_FALSE(batch.allows_large_replies());
}

TEST_F(Pipelining, AcceptsALargeMessageButThenNoLargeReply) {
  const auto size = size_limit::reply + 100'000;
  const auto header = '$' + std::to_string(size) + "\r\n";
  std::thread server{[&] { sockets.peer_sends(header + std::string(size, 'x') + "\r\n"); }};
  EXPECT_EQ(connection.await_message(never).text.size(), size);
  server.join();
  sockets.peer_sends(header);
  system::end_sending(sockets.peer());
  EXPECT_THAT(failure_of_run([&] { return connection.exchange(ping); }).what(),
              HasSubstr("larger than the limit"));
}

/// A proxy may close an idle connection, and the library cannot replace a borrowed one.
TEST(KeepAlives, AreScheduledThroughoutALongWait) {
  SocketPair sockets;
  const auto context = over(sockets);
  BorrowedConnection borrowed{*context};
  auto now = Time::clock::now();
  auto wait = borrowed.begin_reply_wait(now, 1h, never);
  for (int i = 0; i < 2; ++i) {
    now += timing::probe_interval;
    ASSERT_TRUE(wait.keep_alive_at == now);
    borrowed.on_timer(wait, now);
  }
}

}  // namespace
}  // namespace redis_lock_test
