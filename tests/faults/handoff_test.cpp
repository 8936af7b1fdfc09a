// With Options::local_handoffs, no caller inherits an id under which a guarded write can still run.

#include "integration/async.hpp"
#include "lost_reply.hpp"

namespace redis_lock_test {
namespace {

class HandoffAfterAWrite : public BehindLossyProxy {
 protected:
  /// Unlocks `held` while another caller waits for it. Returns whether that caller inherits the id.
  [[nodiscard]] static bool is_handed_off(Lock& held) {
    const auto id = held.id();
    auto next = begin(held);
    held.unlock();
    const auto given = next.get();
    EXPECT_TRUE(given.guard);
    return held.id() == id;
  }

  const Options options = with(&Options::local_handoffs, 8U, renewed_for(600s));
  Lock lock{patient_client, name, options};
};

TEST_F(HandoffAfterAWrite, HappensIfTheWriteIsConfirmed) {
  lock.lock();
  lock.guarded_set("balance", "1");
  EXPECT_TRUE(is_handed_off(lock));
}

TEST_F(HandoffAfterAWrite, HappensIfTheWriteSucceedsAfterARefusal) {
  lock.lock();
  proxy.log_out_connections("LOADING Redis is loading the dataset in memory");
  lock.guarded_set("balance", "1");
  EXPECT_TRUE(is_handed_off(lock));
}

TEST_F(HandoffAfterAWrite, IsSkippedInThatTurnIfTheWriteHasFailed) {
  lock.lock();
  proxy.inject("EVAL", Fault::lose_reply);
  EXPECT_EQ(error_of([this] { lock.guarded_set("balance", "1"); }), errc::connection_failed);
  lock.guarded_set("balance", "2");
  EXPECT_FALSE(is_handed_off(lock));
  lock.lock();
  EXPECT_TRUE(is_handed_off(lock));
}

TEST_F(HandoffAfterAWrite, IsSkippedIfOnlyARetryIsConfirmed) {
  lock.lock();
  proxy.inject("EVAL", Fault::lose_request);
  EXPECT_EQ(lock.guarded_once("result", 60s, "return 1").integer, 1);
  EXPECT_FALSE(is_handed_off(lock));
}

TEST_F(HandoffAfterAWrite, IsSkippedWhileTheWriteIsInFlight) {
  lock.lock();
  proxy.hold("EVAL");
  auto write = in_background([&] { return error_of([&] { lock.guarded_set("balance", "1"); }); });
  ASSERT_TRUE(eventually([this] { return proxy.holds(); }));
  auto next = begin(lock);
  lock.unlock();
  const auto given = next.get();
  proxy.deliver_held();
  EXPECT_EQ(write.get(), errc::not_owned);
  EXPECT_FALSE(redis.exists("balance"));
}

TEST_F(HandoffAfterAWrite, DependsOnTheWriteForEachLockOfAMultiLock) {
  redis_lock::MultiLock both{patient_client, {"a", "b"}, options};
  for (const bool fails : {false, true}) {
    both.lock();
    if (fails) proxy.inject("EVAL", Fault::lose_reply);
    EXPECT_EQ(static_cast<bool>(error_of([&] { return both.guarded_eval("return 1"); })), fails);
    for (auto& each : both) EXPECT_NE(is_handed_off(each), fails) << each.name();
  }
}

}  // namespace
}  // namespace redis_lock_test
