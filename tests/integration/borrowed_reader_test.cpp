// The owner of a borrowed connection reads its replies with redisGetReplyFromReader(), until that
// returns no reply. hiredis then keeps a task for the next reply, although nothing is unread.

#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

/// The parameter is the version of the protocol, 2 or 3.
class BorrowedContextWithOwnReads : public OnRedis, public ::testing::WithParamInterface<int> {
 protected:
  using OwnReply = std::unique_ptr<redisReply, decltype(&freeReplyObject)>;

  void SetUp() override {
    context = connect_to_lend(with_all_rights(redis_lock::Endpoint::parse(test_uri())));
    if (GetParam() == 3) freeReplyObject(redisCommand(context.get(), "HELLO 3"));
    context->reader->privdata = &owners_data;
    read_pipeline();
  }
  void TearDown() override {
    EXPECT_EQ(context->reader->privdata, &owners_data);
    EXPECT_EQ(owners_data, decltype(owners_data){});
    read_pipeline();
  }

  /// Returns the next complete reply in the read buffer, or null if there is none.
  OwnReply buffered_reply() {
    void* reply = nullptr;
    EXPECT_EQ(redisGetReplyFromReader(context.get(), &reply), REDIS_OK) << context->errstr;
    return {static_cast<redisReply*>(reply), freeReplyObject};
  }
  /// Sends the commands that the owner has appended, and returns the texts of `count` replies.
  /// After each read from the socket, parses the buffer until it yields no further reply.
  std::string texts_of_replies(int count) {
    int is_sent = 0;
    while (is_sent == 0 && redisBufferWrite(context.get(), &is_sent) == REDIS_OK) {
    }
    std::string texts;
    while (count > 0 && redisBufferRead(context.get()) == REDIS_OK) {
      for (; const auto reply = buffered_reply(); --count) texts.append(reply->str, reply->len);
    }
    return texts;
  }
  void read_pipeline() {
    for (const auto* const text : {"a", "b"}) redisAppendCommand(context.get(), "ECHO %s", text);
    EXPECT_EQ(texts_of_replies(2), "ab");
  }
  void receive(const std::string& bytes) {
    ASSERT_EQ(redisReaderFeed(context->reader, bytes.data(), bytes.size()), REDIS_OK);
  }
  void expect_refusal() {
    const auto attempt = [this] { return Lock{context.get(), name, 30s}.try_lock(); };
    EXPECT_THAT(message_of<Error>(attempt), HasSubstr("has unread replies"));
    EXPECT_FALSE(redis.exists(key));
  }

  Context context{nullptr, redisFree};
  /// What the owner has attached to its reader. The library must not write a reply there.
  std::array<char, 256> owners_data{};
};

TEST_P(BorrowedContextWithOwnReads, IsAcceptedOnceAllRepliesAreRead) {
  Lock lock{context.get(), name, 30s};
  ASSERT_TRUE(lock.try_lock());
  read_pipeline();
  EXPECT_EQ(lock.guarded_eval("return {1, {2, 3}}").elements.size(), 2U);
  read_pipeline();
  lock.extend();
  read_pipeline();
  std::error_code error;
  lock.unlock(error);
  EXPECT_FALSE(error) << error.message();
  EXPECT_FALSE(redis.exists(key));
}

TEST_P(BorrowedContextWithOwnReads, IsRefusedWithAnUnsentCommand) {
  redisAppendCommand(context.get(), "ECHO unsent");
  expect_refusal();
  EXPECT_EQ(texts_of_replies(1), "unsent");
}

TEST_P(BorrowedContextWithOwnReads, IsRefusedWithAReplyThatIsNotParsedYet) {
  receive(":7\r\n");
  expect_refusal();
  const auto reply = buffered_reply();
  ASSERT_NE(reply, nullptr);
  EXPECT_EQ(reply->integer, 7);
}

TEST_P(BorrowedContextWithOwnReads, IsRefusedAtEachByteOfAPartlyReadReply) {
  const std::string aggregate = GetParam() == 3 ? "%1" : "*2";
  const auto bytes = aggregate + "\r\n$3\r\nkey\r\n*1\r\n:7\r\n";
  for (std::size_t size = 1; size < bytes.size(); ++size) {
    SCOPED_TRACE(size);
    receive(bytes.substr(0, size));
    ASSERT_EQ(buffered_reply(), nullptr);
    expect_refusal();
    receive(bytes.substr(size));
    const auto reply = buffered_reply();
    ASSERT_NE(reply, nullptr);
    ASSERT_EQ(reply->elements, 2U);
    EXPECT_STREQ(reply->element[0]->str, "key");
    EXPECT_EQ(reply->element[1]->element[0]->integer, 7);
  }
}

TEST_P(BorrowedContextWithOwnReads, IsShutDownWithAReplyThatIsStillOnItsWay) {
  redisAppendCommand(context.get(), "ECHO sent");
  EXPECT_EQ(texts_of_replies(0), "");
  ASSERT_EQ(buffered_reply(), nullptr);
  const auto attempt = [this] { return Lock{context.get(), name, 30s}.try_lock(); };
  EXPECT_THAT(message_of<Error>(attempt), HasSubstr("is now shut down"));
  EXPECT_NE(context->err, 0);
  SetUp();  // TearDown() needs a working connection
}

INSTANTIATE_TEST_SUITE_P(Resp2, BorrowedContextWithOwnReads, ::testing::Values(2));

#ifdef REDIS_REPLY_PUSH
INSTANTIATE_TEST_SUITE_P(Resp3, BorrowedContextWithOwnReads, ::testing::Values(3));

TEST_P(BorrowedContextWithOwnReads, IsAcceptedWithAnUnreadPushMessage) {
  int messages = 0;
  context->privdata = &messages;
  redisSetPushCallback(context.get(), [](void* count, void* message) {
    ++*static_cast<int*>(count);
    freeReplyObject(message);
  });
  receive(">1\r\n:7\r\n");
  EXPECT_TRUE((Lock{context.get(), name, 30s}.try_lock()));
  EXPECT_EQ(messages, 1);
}
#endif

}  // namespace
}  // namespace redis_lock_test
