// Tests that a history is read as it was written, and is refused if it contradicts itself.

#include <cstddef>
#include <utility>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "checker.hpp"
#include "history.hpp"

namespace redis_lock_test::campaign {
namespace {

using namespace std::chrono_literals;
using ::testing::HasSubstr;
using ::testing::ThrowsMessage;

TEST(History, HasNoViolationsIfEmpty) { EXPECT_TRUE(check({}).findings.empty()); }

TEST(History, IsCompleteUntilItsOldestRunningOperation) {
  History history;
  read_lines(
      "invoke 1 1 0 5 lock a 0 - 0 0 0 1 - -\n"
      "ended 2 1 0 0 - - 0 killed 0 0 0 1 - -\n"
      "invoke 3 2 0 5 lock a 0 - 0 0 0 1 - -\n"
      "invoke 4 3 0 5 lock a 0 - 0 0 0 1 - -\n",
      history);
  EXPECT_EQ(check(history.records).complete_until, Time{3ns});
}

Record all_fields() {
  return {Event::claim, Time{123ns},           1,          2,   3, "lock", "a",      4,
          "ok",         18446744073709551615U, Time{-5ns}, 6ms, 7, "8.id", "renewed"};
}

TEST(History, ReadsWhatItWrote) {
  const auto record = all_fields();
  const auto line = to_line(record);
  EXPECT_EQ(line, "claim 123 1 2 3 lock a 4 ok 18446744073709551615 -5 6 7 8.id renewed\n");
  History history;
  read_lines(line + to_line({}) + line, history);
  ASSERT_EQ(history.records.size(), 3U);
  EXPECT_EQ(to_line(history.records[0]), line);
  EXPECT_EQ(to_line(history.records[1]), to_line({}));
  EXPECT_EQ(history.cut_lines, 0U);
}

TEST(History, IgnoresATruncatedLastLine) {
  const auto line = to_line(all_fields());
  for (std::size_t length = 1; length < line.size(); ++length) {
    History history;
    read_lines(line + line.substr(0, length), history);
    EXPECT_EQ(history.records.size(), 1U);
    EXPECT_EQ(history.cut_lines, 1U);
  }
}

TEST(History, RefusesAMalformedRecord) {
  for (const auto* const line : {"\n", "garbage\n", "claim 123 1 2 3 lock a 4 ok 1 -5\n",
                                 "claim 123 1 2 3 lock a 4 ok 1 -5 6 7\n",
                                 "claim 123 1 2 3 lock a 4 ok 1 -5 6 7 8.id renewed 9\n",
                                 "claims 123 1 2 3 lock a 4 ok 1 -5 6 7 8.id renewed\n",
                                 "claim 12x 1 2 3 lock a 4 ok 1 -5 6 7 8.id renewed\n",
                                 "claim 123 1 2 3  a 4 ok 1 -5 6 7 8.id renewed\n"}) {
    History history;
    EXPECT_THAT([&] { read_lines(line, history); },
                ThrowsMessage<std::runtime_error>(HasSubstr("no record")))
        << line;
  }
}

TEST(History, IsRefusedIfItContradictsItself) {
  const std::string invoke = "invoke 1 1 0 5 lock a 0 - 0 0 0 1 - -\n";
  const std::string result = "result 2 1 0 5 lock a 0 busy 0 0 0 1 - -\n";
  for (const auto& [text, complaint] : std::vector<std::pair<std::string, std::string>>{
           {result, "contradicts itself: a result of nothing"},
           {invoke + invoke, "contradicts itself: invoked twice"},
           {invoke + result + result, "contradicts itself: returned twice"},
           {"claim 1 1 0 0 - a 5 - 0 2 1 1 - -\n", "contradicts itself: a claim without a hold"},
           {"fault-begin 1 0 0 1 earthquake * 0 - 0 0 0 1 - -\n", "earthquake"}}) {
    History history;
    read_lines(text, history);
    EXPECT_THAT([&] { (void)check(history.records); },
                ThrowsMessage<std::runtime_error>(HasSubstr(complaint)));
  }
}

}  // namespace
}  // namespace redis_lock_test::campaign
