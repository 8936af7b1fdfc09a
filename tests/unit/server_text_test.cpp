// Error replies that are huge, or that hold control characters.

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <hiredis/hiredis.h>

#include <memory>
#include <string>
#include <string_view>

#include <redis_lock/detail/net/hiredis.hpp>
#include <redis_lock/detail/net/reply_reader.hpp>
#include <redis_lock/detail/pool/handshake.hpp>
#include <redis_lock/detail/protocol/error_messages.hpp>
#include <redis_lock/detail/protocol/errors.hpp>

namespace redis_lock::detail {
namespace {

Reply error_with_text(const std::string& text) { return {Reply::Kind::error, 0, text}; }

TEST(ServerText, IsEscapedAndCutInEachKindOfFailure) {
  for (const std::string code : {"ERR", "BUSY", "OOM", "MISCONF", "WRONGPASS"}) {
    const auto error = error_with_text(code + " \x1b[2J\xff \xc3\xa9" + std::string(100'000, '\a'));
    for (const auto& failure : {failure_of(error), refused_credentials(error, Endpoint{})}) {
      const std::string text = failure.what();
      EXPECT_THAT(text, ::testing::StartsWith(code + " \\x1b[2J\\xff \xc3\xa9\\x07"));
      EXPECT_THAT(text, ::testing::EndsWith("\\x07..."));
      EXPECT_LE(text.size(), longest_quotation + 3);
    }
  }
}

TEST(ServerText, IsCutOnlyIfItDoesNotFit) {
  EXPECT_EQ(quotation_of("ab\ncd", 8), "ab\\x0acd");
  EXPECT_EQ(quotation_of("ab\ncd", 7), "ab\\x0ac...");
  EXPECT_EQ(quotation_of("ab\ncd", 5), "ab...");
  EXPECT_EQ(visible_text("ab\n\xc3\xa9", 5), "ab?\xc3\xa9");
  EXPECT_EQ(visible_text("ab\n\xc3\xa9", 4), "ab?...");
}

TEST(ServerText, KeepsTheAdviceAfterTheCut) {
  const auto failure = failure_of(error_with_text("CROSSSLOT " + std::string(100'000, 'x')));
  EXPECT_THAT(failure.what(), ::testing::HasSubstr("x... (all keys must be in one slot"));
}

TEST(ServerText, ShowsNoPartOfAPasswordThatIsEscapedOrCut) {
  Endpoint endpoint;
  endpoint.password = "QQ\tQQQQQQQQQQQQQQQQQQQQ";
  for (auto size = longest_quotation - 40; size <= longest_quotation; ++size) {
    const auto text = quotation_of(std::string(size, '-') + endpoint.password);
    EXPECT_EQ(without_secrets(text, endpoint).find('Q'), std::string::npos) << size;
  }
}

TEST(ServerText, IsCutInTheHostOfARedirect) {
  EXPECT_LT(text_of(Address{std::string(100'000, 'x'), 1}).size(), 300U);
}

TEST(ServerText, IsSearchedOnlyOnceForItsEnd) {
  const std::unique_ptr<redisReader, void (*)(redisReader*)> reader{redisReaderCreate(),
                                                                    redisReaderFree};
  redisContext context{};
  context.reader = reader.get();
  IncomingReply incoming;
  const auto completes = [&](std::string_view bytes) {
    feed_reader(context, bytes);
    return take_reply(context, incoming);
  };
  EXPECT_FALSE(completes("-ERR "));
  EXPECT_FALSE(completes("abcdef"));
  // A search from the start of the line would find this line end among the searched bytes.
  std::string_view{"\r\n"}.copy(reader->buf + reader->pos + 4, 2);
  EXPECT_FALSE(completes("g\r"));
  std::string_view{"ab"}.copy(reader->buf + reader->pos + 4, 2);
  ASSERT_TRUE(completes("\n"));
  EXPECT_EQ(incoming.text, "ERR abcdefg");
  EXPECT_FALSE(completes("+O"));
  EXPECT_TRUE(completes("K\r\n"));
}

}  // namespace
}  // namespace redis_lock::detail
