#include <thread>

#include <gmock/gmock.h>

#include <redis_lock/detail/net/connection.hpp>
#include <redis_lock/detail/net/hiredis.hpp>
#include <redis_lock/detail/net/pipeline.hpp>
#include <redis_lock/detail/net/reply_reader.hpp>
#include <redis_lock/detail/net/reply_wait.hpp>
#include <redis_lock/detail/net/socket_io.hpp>
#include <redis_lock/detail/pool/socket_connector.hpp>
#include <redis_lock/reply.hpp>

#include "replies.hpp"
#include "socket_pair.hpp"
#include "support/await_sleep.hpp"

namespace redis_lock_test {
namespace {

using namespace redis_lock::detail;

TEST(Timeout, ConvertsToTheSystemTypeAndIsCappedAtADay) {
  for (const auto time : {0ms, 999ms, 61'250ms})
    EXPECT_EQ(system::to_milliseconds(system::to_timeout(time)), time);
  EXPECT_EQ(system::to_milliseconds(system::to_timeout(milliseconds::max())), 24h);
}

TEST(RefusedConnect, ShowsThatTheServerIsUnavailableEvenOnACluster) {
  const auto refusal = failure_of_socket(system::connection_refused);
  EXPECT_EQ(refusal.kind(), Failure::Kind::unavailable);
  EXPECT_EQ(refusal.transient_kind(), Failure::Kind::unavailable);
  EXPECT_EQ(failure_of_socket(system::timed_out).kind(), Failure::Kind::transient);
}

#ifdef __linux__
TEST(TcpKeepAlive, ProbesEachSecondAndClosesASilentConnectionAfterHalfAMinute) {
  auto& sockets = system::OpenSockets::of_this_copy();
  const auto context = context_of(sockets.open(AF_INET), sockets, redis_lock::Endpoint{});
  const auto option = [&](int level, int name) {
    int value = 0;
    socklen_t size = sizeof value;
    EXPECT_EQ(::getsockopt(context->fd, level, name, &value, &size), 0);
    return value;
  };
  EXPECT_EQ(option(SOL_SOCKET, SO_KEEPALIVE), 1);
  EXPECT_EQ(option(IPPROTO_TCP, TCP_KEEPIDLE), 1);
  EXPECT_EQ(option(IPPROTO_TCP, TCP_KEEPINTVL), 1);
  EXPECT_EQ(option(IPPROTO_TCP, TCP_KEEPCNT), 29);
}
#endif

/// Its server is the other end of a socket pair.
class OverHiredis : public ::testing::Test {
 protected:
  [[nodiscard]] Reply received(ReplyWait wait = {Time::clock::now() + patience, true}) {
    return connection.await_reply(wait);
  }

  void set_timeout(int option, milliseconds timeout) const {
    const auto value = system::to_timeout(timeout);
    ::setsockopt(context->fd, SOL_SOCKET, option, reinterpret_cast<const char*>(&value),
                 sizeof value);
  }

  SocketPair sockets;
  IncomingReply incoming;
  const Context context{over(sockets)};
  BareConnection connection{*context};
};

using Sending = OverHiredis;
using Receiving = OverHiredis;
using IdleConnection = OverHiredis;
using Poison = OverHiredis;

TEST_F(Sending, SendsTheBytesAsTheyAre) {
  const std::string bytes{"*1\r\n$2\r\n\0%\r\n", 12};
  connection.send_by(bytes, never);
  send_through_hiredis(*context, bytes, never);
  std::string got(100, '\0');
  got.resize(static_cast<std::size_t>(system::recv(sockets.peer(), got.data(), got.size(), 0)));
  EXPECT_EQ(got, bytes + bytes);
}

TEST_F(Receiving, FollowsADeadlineThatAPauseHasPostponed) {
  const auto now = Time::clock::now();
  const redis_lock::detail::Deadline of_call{now + 900ms};
  connection.begin_operation({.deadline = of_call.at(), .source_of_deadline = &of_call});
  of_call.allow_for_pause(now, now + 1s);
  (void)connection.begin_reply_wait(now + 1s, 0ms, never);
  EXPECT_EQ(connection.operation().deadline, now + 1900ms);
}

TEST_F(Sending, KeepsTheOrderAfterAPartialWrite) {
  SocketPair pair;
  redis_lock::Endpoint patient;
  patient.command_timeout = 1min;
  Connection owned{over(pair), patient};
  auto expected = std::string(1 << 24, 'x');
  (void)owned.send(expected, 1, Time::clock::now(), {false});
  ASSERT_TRUE(owned.has_unsent());
  expected += "*1\r\n$4\r\nPING\r\n";
  std::string got;
  std::thread peer{[&] {
    for (std::string part(1 << 20, ' '); got.size() < expected.size();) {
      const auto size = system::recv(pair.peer(), part.data(), part.size(), 0);
      if (size <= 0) return;
      got.append(part, 0, static_cast<std::size_t>(size));
    }
    pair.peer_sends("+OK\r\n+PONG\r\n");
  }};
  const auto replies = owned.exchange(Commands{}.add({"PING"}));
  peer.join();
  EXPECT_EQ(replies.front().text, "PONG");
  EXPECT_TRUE(got == expected);
  EXPECT_TRUE(owned.usable());
}

TEST_F(Sending, ContinuesAfterAPause) {
  const std::string bytes(1 << 20, 'x');
  const std::jthread peer{[&] {
    await_sleep();  // the socket is full
    for (auto part = bytes; system::recv(sockets.peer(), part.data(), part.size(), 0) > 0;) {
    }
  }};
  EXPECT_NO_THROW(connection.send_by(bytes, Time::clock::now() - 1s));
  system::shut_down(context->fd);
}

TEST_F(Sending, ToAPeerThatNeverReadsTimesOut) {
  set_timeout(SO_SNDTIMEO, 10ms);
  const auto failure = failure_of_run([&] {
    connection.send_by(std::string(1 << 24, 'x'), Time::clock::now() + 10ms);
    return 0;
  });
  EXPECT_EQ(failure.code(), errc::timed_out);
  EXPECT_TRUE(failure.is_transient());
  EXPECT_FALSE(connection.is_in_sync()) << "a release would become part of the unfinished command";
}

TEST_F(Sending, PutsNoEmptyLineIntoAnUnfinishedCommand) {
  const std::string bytes(1 << 24, 'x');
  (void)connection.send(bytes, 1, Time::clock::now());
  std::string got, part(1 << 20, ' ');
  while (got.size() < bytes.size()) {
    const auto size = system::recv(sockets.peer(), part.data(), part.size(), 0);
    ASSERT_GT(size, 0);
    got.append(part, 0, static_cast<std::size_t>(size));
    if (connection.has_unsent()) connection.send_empty_line(never);
  }
  EXPECT_TRUE(got == bytes);
  EXPECT_FALSE(connection.has_unsent());
}

TEST_F(Receiving, DistinguishesAllKindsOfReplies) {
  for (const auto& [bytes, reply] : {std::pair<std::string, Reply>{"+OK\r\n", status("OK")},
                                     {"$-1\r\n", nil()},
                                     {"*-1\r\n", nil()},
                                     {":-42\r\n", integer(-42)},
                                     {{"$4\r\na\0\r\n\r\n", 10}, string({"a\0\r\n", 4})},
                                     {"-READONLY no\r\n", error("READONLY no")}}) {
    sockets.peer_sends(bytes);
    const auto got = received();
    EXPECT_EQ(got.kind, reply.kind) << bytes;
    EXPECT_EQ(got.integer, reply.integer) << bytes;
    EXPECT_EQ(got.text, reply.text) << bytes;
  }
  sockets.peer_sends("*2\r\n$1\r\n0\r\n*2\r\n$1\r\na\r\n:7\r\n");
  const auto nested = received();
  ASSERT_EQ(nested.elements.size(), 2U);
  EXPECT_EQ(nested.elements[0].text, "0");
  ASSERT_EQ(nested.elements[1].elements.size(), 2U);
  EXPECT_EQ(nested.elements[1].elements[1].integer, 7);
}

TEST_F(Receiving, TakesRepliesThatComeInPiecesOrTogether) {
  sockets.peer_sends("+O");
  std::jthread reader{[&] {
    EXPECT_TRUE(received().is_ok());
    EXPECT_EQ(received().integer, 1);
    EXPECT_EQ(received().integer, 2);
  }};
  await_sleep();
  sockets.peer_sends("K\r\n:1\r\n:2\r");
  await_sleep();
  sockets.peer_sends("\n");
  reader.join();
}

TEST_F(Receiving, RefusesAStringWhoseLengthOverflows) {
  sockets.peer_sends("$4294967290\r\nHere it would end, counted in 32 bits.");
  try {
    EXPECT_EQ(received({Time::clock::now() + 20ms, true}).kind, Reply::Kind::other);
  } catch (const Failure& failure) {
    EXPECT_EQ(failure.code(), errc::protocol_error) << "counted in 64 bits, it exceeds the limit";
  }
}

TEST_F(Receiving, RestoresTheReaderBetweenThePartsOfAnArray) {
  const auto* const functions = context->reader->fn;
  const std::string bytes{"*2\r\n*1\r\n:1\r\n$2\r\nab\r\n"};
  for (const char& byte : bytes) {
    ASSERT_EQ(::redisReaderFeed(context->reader, &byte, 1), REDIS_OK);
    EXPECT_EQ(take_reply(*context, incoming), &byte == &bytes.back());
    EXPECT_EQ(context->reader->fn, functions);
    EXPECT_EQ(context->reader->privdata, nullptr);
    EXPECT_EQ(context->reader->reply, nullptr);
  }
  ASSERT_EQ(incoming.elements.size(), 2U);
  EXPECT_EQ(incoming.elements[1].text, "ab");
}

TEST(ReplyLimit, EndsEveryKindOfEndlessReply) {
  for (const auto& [start, part] : {std::pair<std::string, std::string>{"$2000\r\n", ""},
                                    {"+", "xxxxxxxx"},
                                    {"*1000000\r\n", ":1\r\n"},
                                    {"*2\r\n*1000000\r\n", "$1\r\nx\r\n"}}) {
    SocketPair pair;
    const auto context = over(pair);
    IncomingReply incoming;
    incoming.limit = 1000;
    auto bytes = start;
    for (int i = 0; i < 200; ++i) bytes += part;
    ASSERT_EQ(::redisReaderFeed(context->reader, bytes.data(), bytes.size()), REDIS_OK);
    const auto failure = failure_of_run([&] { return take_reply(*context, incoming); });
    EXPECT_EQ(failure.code(), errc::protocol_error) << start;
    EXPECT_THAT(failure.what(), ::testing::HasSubstr("larger than the limit"));
  }
}

/// Returns the start of `depth` nested arrays, each of one element.
std::string nested_arrays(int depth) {
  std::string bytes;
  for (int i = 0; i < depth; ++i) bytes += "*1\r\n";
  return bytes;
}

// hiredis 0.14 has a limit of its own.
constexpr int deepest_reply = HIREDIS_MAJOR >= 1 ? size_limit::reply_depth : 7;

TEST_F(Receiving, AcceptsNestedArraysUpToTheLimit) {
  sockets.peer_sends(nested_arrays(deepest_reply) + ":5\r\n");
  const auto reply = received();
  const auto* inner = &reply;
  for (int i = 0; i < deepest_reply; ++i) inner = &inner->elements.at(0);
  EXPECT_EQ(inner->integer, 5);
}

TEST(ReplyLimit, RefusesArraysThatAreNestedTooDeeply) {
  std::vector<std::string> replies{nested_arrays(deepest_reply + 2) + ":5\r\n",
                                   nested_arrays(400'000) + ":5\r\n"};
#ifdef REDIS_REPLY_PUSH
  replies.push_back(nested_arrays(deepest_reply + 1) + ":5\r\n");
  replies.push_back(">1\r\n" + nested_arrays(1000));
#endif
  for (const auto& bytes : replies) {
    SocketPair pair;
    const auto context = over(pair);
    IncomingReply incoming;
    ASSERT_EQ(::redisReaderFeed(context->reader, bytes.data(), bytes.size()), REDIS_OK);
    const auto failure = failure_of_run([&] { return take_reply(*context, incoming); });
    EXPECT_EQ(failure.code(), errc::protocol_error) << bytes.size();
    EXPECT_THAT(failure.what(), ::testing::HasSubstr("nested"));
  }
}

TEST_F(Receiving, FreesTheBufferAfterALargeReply) {
  const std::string value(1 << 20, 'x');
  auto& reader = *context->reader;
  const auto take_after = [&](const std::string& bytes) {
    EXPECT_EQ(::redisReaderFeed(&reader, bytes.data(), bytes.size()), REDIS_OK);
    return take_reply(*context, incoming);
  };
  EXPECT_FALSE(take_after('$' + std::to_string(value.size()) + "\r\n"));
  EXPECT_TRUE(take_after(value + "\r\n:1\r\n"));
  EXPECT_TRUE(incoming.text == value);
  EXPECT_TRUE(take_after(""));
  EXPECT_LT(sdslen(reader.buf) + sdsavail(reader.buf), 1000U);
  EXPECT_FALSE(has_owner_commands_in_flight(*context));
  EXPECT_TRUE(take_after("+OK\r\n"));
  EXPECT_TRUE(incoming.is_ok());
}

TEST_F(Receiving, FromAClosedPeerIsATransientFailure) {
  sockets.peer_sends("+O");
  sockets.peer_closes();
  const auto failure = failure_of_run([&] { return received(); });
  EXPECT_EQ(failure.code(), errc::connection_failed);
  EXPECT_TRUE(failure.is_transient());
}

TEST_F(Receiving, AnotherProtocolIsAFinalFailure) {
  sockets.peer_sends("HTTP/1.1 400 Bad Request\r\n\r\n");
  const auto failure = failure_of_run([&] { return received(); });
  EXPECT_EQ(failure.code(), errc::protocol_error);
  EXPECT_FALSE(failure.is_transient());
}

TEST_F(Receiving, TimesOutAtTheDeadlineNotBefore) {
  for (const bool may_wait : {true, false}) {
    const auto deadline = Time::clock::now() + (may_wait ? 20ms : 0ms);
    const auto failure = failure_of_run([&] { return received({deadline, may_wait}); });
    EXPECT_GE(Time::clock::now(), deadline);
    EXPECT_EQ(failure.code(), errc::timed_out);
    EXPECT_TRUE(failure.is_transient());
    sockets.peer_sends("+O");  // which does not move the next deadline
  }
}

TEST_F(Receiving, TimesOutAfterAPauseIfTheServerTricklesBytes) {
  ReplyWait wait{Time::clock::now() - 1s, true, 20ms};
  const auto failure = failure_of_run([&] {
    return eventually([&] {
      sockets.peer_sends("+");
      connection.read_more(wait);
      return false;
    });
  });
  EXPECT_EQ(failure.code(), errc::timed_out);
  EXPECT_TRUE(has_unparsed_bytes(*context)) << "the bytes that had arrived were read";
}

TEST_F(Receiving, DoesNotMistakeAnEarlierAbortByTheMonitorForAPause) {
  struct Monitor final : MonitoredWait {
    bool do_begin(std::string_view, milliseconds) noexcept override { return true; }
    void do_end() noexcept override {}
    Time do_may_stay_blocked_until(Time) const noexcept override { return until; }
    Time until{4s};
  } monitor;
  ReplyWait wait{never, true, 1s};
  wait.monitored_wait = &monitor;
  wait.on_timer(connection, Time{1s});
  monitor.until = Time{2s};
  EXPECT_THROW(wait.on_timer(connection, Time{4s}), Failure);
}

// A batch of renewals gets no extra time after a pause, so one step must read all of its replies.
TEST(NonBlockingExchange, ReadsAllRepliesThatHaveArrived) {
  SocketPair pair;
  Connection connection{over(pair), redis_lock::Endpoint{}};
  const auto first = connection.send("x", 1500, Time::clock::now());
  std::string bytes;
  for (int i = 0; i < 1500; ++i) bytes += ":1\r\n";
  pair.peer_sends(bytes);
  ASSERT_TRUE(wait_until_ready(connection.socket(), POLLIN, never));
  Replies replies;
  EXPECT_TRUE(connection.advance_exchange(first, replies));
}

TEST(GraceAfterAPause, IsAsLongAsTheDelayAndIsGivenOnceForEachTimeout) {
  Grace grace;
  const Time first{1h}, second{2h};
  EXPECT_FALSE(grace.has_expired(first, first + 5ms, 1s));
  EXPECT_EQ(grace.extend(first), first + 10ms);
  EXPECT_TRUE(grace.has_expired(first, first + 10ms, 1s));
  EXPECT_FALSE(grace.has_expired(second, second + 60s, 1s));
  EXPECT_TRUE(grace.has_expired(second, second + 60s, 0s));
  EXPECT_TRUE(grace.has_expired(second, second + 61s, 1s));
}

#ifndef _WIN32  // where no socket of the library waits by itself
TEST_F(Receiving, ReportsTheTimeoutOfTheSocket) {
  set_timeout(SO_RCVTIMEO, 10ms);
  const auto deadline = Time::clock::now() + patience;
  const auto failure = failure_of_run([&] { return received({deadline}); });
  EXPECT_EQ(failure.code(), errc::timed_out);
  EXPECT_TRUE(failure.is_transient());
}

/// Exchanges that must not rely on the timeout of their socket, because it would end late.
class TimeoutOfAnExchange : public ::testing::Test {
 protected:
  /// The socket's own timeout differs from `command_timeout`, which shows which of them counts.
  [[nodiscard]] Connection connect(milliseconds command_timeout, milliseconds of_socket) {
    system::set_timeouts(sockets.ours(),
                         {system::to_timeout(of_socket), system::to_timeout(of_socket)});
    redis_lock::Endpoint endpoint;
    endpoint.command_timeout = command_timeout;
    return {over(sockets), endpoint};
  }

  SocketPair sockets;
};

TEST_F(TimeoutOfAnExchange, IncludesTheTimeOfASlowSend) {
  std::optional<std::jthread> reader;  // ends when the connection closes
  auto connection = connect(500ms, patience);
  reader.emplace([this] {
    std::this_thread::sleep_for(100ms);
    std::vector<char> bytes(65'536);
    while (system::recv(sockets.peer(), bytes.data(), bytes.size(), 0) > 0) {
    }
  });
  Commands request;
  request.add({"ECHO", std::string(1U << 20U, 'v')});  // more than the socket's buffer holds
  const auto began = Time::clock::now();
  EXPECT_EQ(failure_of_run([&] { return connection.exchange(request); }).code(), errc::timed_out);
  EXPECT_GE(Time::clock::now() - began, 500ms);
  EXPECT_LT(Time::clock::now() - began, patience) << "the socket's timeout has ended the read";
}

TEST_F(TimeoutOfAnExchange, IsNotLeftToTheSocketIfItIsLong) {
  auto connection = connect(1min, 1ms);
  const std::jthread server{[this] {
    std::this_thread::sleep_for(100ms);
    sockets.peer_sends("+OK\r\n");
  }};
  EXPECT_TRUE(connection.exchange(Commands{}.add({"PING"})).front().is_ok());
}
#endif

TEST_F(IdleConnection, IsStaleOnceThePeerHasSentDataOrClosedIt) {
  EXPECT_FALSE(has_input_or_end(*context));
  sockets.peer_sends("+OK\r\n");
  EXPECT_TRUE(has_input_or_end(*context));
  EXPECT_TRUE(received().is_ok()) << "looking must not read";
  EXPECT_FALSE(has_input_or_end(*context));
  sockets.peer_closes();
  EXPECT_TRUE(has_input_or_end(*context));
}

TEST_F(IdleConnection, IsBusyWithUnsentCommandsOrUnreadReplies) {
  sockets.peer_sends("+OK\r\n+OK\r\n");
  EXPECT_TRUE(received().is_ok());
  EXPECT_TRUE(has_owner_commands_in_flight(*context));
  EXPECT_TRUE(received().is_ok());
  EXPECT_FALSE(has_owner_commands_in_flight(*context));
  ::redisAppendCommand(context.get(), "PING");
  EXPECT_TRUE(has_owner_commands_in_flight(*context));
}

TEST_F(Poison, KeepsTheApplicationFromReadingTheRestOfAReply) {
  sockets.peer_sends("*3\r\n:1\r\n");
  {
    IncomingReply short_lived;
    ASSERT_GT(recv_into_reader(*context, nullptr), 0);
    ASSERT_FALSE(take_reply(*context, short_lived));
  }
  sockets.peer_sends(":2\r\n:3\r\n");
  poison(*context);
  void* late = nullptr;
  EXPECT_EQ(::redisGetReply(context.get(), &late), REDIS_ERR);
  EXPECT_EQ(late, nullptr);
  EXPECT_NE(context->err, 0);
  EXPECT_EQ(::redisCommand(context.get(), "PING"), nullptr) << "it is useless to its owner";
}

TEST(FaultOfHiredis, IsClassifiedByItsError) {
  struct Row {
    int err, number;
    errc code;
    bool passing;
  };
  for (const auto& [err, number, code, passing] : {
           Row{REDIS_ERR_IO, EAGAIN, errc::timed_out, true},
           Row{REDIS_ERR_IO, EWOULDBLOCK, errc::timed_out, true},
           Row{REDIS_ERR_IO, ECONNRESET, errc::connection_failed, true},
           Row{REDIS_ERR_EOF, 0, errc::connection_failed, true},
           Row{REDIS_ERR_OTHER, 0, errc::connection_failed, true},
           Row{REDIS_ERR_PROTOCOL, 0, errc::protocol_error, false},
           Row{REDIS_ERR_OOM, 0, errc::protocol_error, false},
       }) {
    redisContext context{};
    context.err = err;
    const auto failure = failure_of(context, number);
    EXPECT_EQ(failure.code(), code) << err;
    EXPECT_EQ(failure.is_transient(), passing) << err;
  }
}

}  // namespace
}  // namespace redis_lock_test
