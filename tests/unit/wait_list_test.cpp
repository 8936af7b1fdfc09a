// How the owner of asynchronous waits ends them before it is destroyed.

#include <atomic>
#include <functional>
#include <future>
#include <memory>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include <gmock/gmock.h>

#include <redis_lock/detail/base/async_wait.hpp>

#include "support/await_sleep.hpp"

namespace redis_lock_test {
namespace {

using redis_lock::detail::WaitList;
using ::testing::ElementsAre;

/// A member that passes the name of each step to a function, and removes itself when destroyed.
class ReportingMember final : public WaitList::Member {
 public:
  ReportingMember(WaitList& list, std::function<void(const std::string&)> report)
      : list_(list), report_(std::move(report)) {}
  ~ReportingMember() override {
    report_("destroy");
    list_.remove(*this);
  }
  void cancel_for_destruction() noexcept override { report_("cancel"); }
  void await_callback() noexcept override { report_("await"); }

 private:
  WaitList& list_;
  const std::function<void(const std::string&)> report_;
};

TEST(WaitList, CancelsAllMembersOnceBeforeItAwaitsAny) {
  WaitList list;
  std::vector<std::string> steps;
  const auto record = [&](const std::string& step) { steps.push_back(step); };
  const auto first = std::make_shared<ReportingMember>(list, record);
  const auto second = std::make_shared<ReportingMember>(list, record);
  ASSERT_TRUE(list.add(first));
  ASSERT_TRUE(list.add(second));
  list.end_all();
  list.end_all();
  EXPECT_THAT(steps, ElementsAre("cancel", "cancel", "await", "await"));
}

TEST(WaitList, WaitsForAMemberThatAnotherThreadIsDestroying) {
  WaitList list;
  std::promise<void> may_finish;
  auto member = std::make_shared<ReportingMember>(
      list, [&](const std::string&) { may_finish.get_future().wait(); });
  ASSERT_TRUE(list.add(member));
  auto destroying = start_and_await_sleep([&] { member.reset(); });
  std::atomic<bool> has_returned{false};
  auto ending = start_and_await_sleep([&] {
    list.end_all();
    has_returned = true;
  });
  EXPECT_FALSE(has_returned);
  may_finish.set_value();
  destroying.join();
  ending.join();
}

}  // namespace
}  // namespace redis_lock_test
