// How many waiters each command wakes, and that no signal stays in Redis permanently.

#include "lock_calls.hpp"

namespace redis_lock_test::lock_calls {
namespace {

using ::testing::PrintToStringParamName;
using ::testing::Values;

class WakeUps : public LockCalls {
 protected:
  /// Returns the length of a signal list, and expects that the list has its lifetime.
  [[nodiscard]] long long signals_in(const std::string& list) {
    const auto count = redis.integer("LLEN", list);
    if (count > 0) expect_rest_of(signal_lifetime, redis.integer("PTTL", list));
    return count;
  }
  [[nodiscard]] long long signals() { return signals_in(keys.signal); }
  void add_stale_signals(const std::string& list) { redis.command("LPUSH", list, 1, 1); }
};

using WakeUpsOfALock = WakeUps;
INSTANTIATE_TEST_SUITE_P(, WakeUpsOfALock, Values(plain_lock, write_lock),
                         PrintToStringParamName());

TEST_P(WakeUpsOfALock, ReachOneWaiterHoweverTheLockIsFreed) {
  const std::function<void()> ways[]{[&] { release(own_id); }, [&] { reset(); },
                                     [&] { reset("worker"); },
                                     [&] {
                                       release_silently(own_id);
                                       probe(ProbeMode::wake_first);
                                     }};
  for (const auto& free_the_lock : ways) {
    acquire(own_id);
    add_stale_signals(keys.signal);
    free_the_lock();
    EXPECT_EQ(signals(), 1);
  }
}

TEST_P(WakeUpsOfALock, AreRemovedByAProbeOnlyWhileTheLockIsHeld) {
  add_stale_signals(keys.signal);
  probe(ProbeMode::inspect);
  EXPECT_EQ(signals(), 2);
  redis.command("SET", keys.lock, own_id);
  probe(ProbeMode::wake_first);
  EXPECT_EQ(signals(), 0);
}

TEST_P(WakeUpsOfALock, SpareTheQueueIfTheHolderHasRenewedBeforeAPurge) {
  detail::Commands purge;
  detail::add_purge(purge, keys, signal_expire, own_id);
  acquire(own_id, 1min);
  EXPECT_EQ(integer_in(send_first(purge)), 0);
  redis.command("PERSIST", keys.lock);
  EXPECT_EQ(integer_in(send_first(purge)), 0);
  EXPECT_EQ(signals(), 0);
}

TEST_P(WakeUpsOfALock, OfAPurgeEndWhenNoWaiterIsLeftToTakeThem) {
  detail::Commands purge;
  detail::add_purge(purge, keys, signal_expire, own_id);
  acquire(own_id, 500ms);
  add_stale_signals(keys.signal);
  EXPECT_EQ(integer_in(send_first(purge)), 0);
  EXPECT_EQ(signals(), 2);
}

using WakeUpsOfAWriter = WakeUps;
INSTANTIATE_TEST_SUITE_P(, WakeUpsOfAWriter, Values(write_lock), PrintToStringParamName());

TEST_P(WakeUpsOfAWriter, AreRemovedWhenTheWriterGateCloses) {
  add_stale_signals(keys.signal);
  acquire(own_id);
  EXPECT_EQ(signals(), 0);
}

using WakeUpsOfPermits = WakeUps;
INSTANTIATE_TEST_SUITE_P(, WakeUpsOfPermits, Values(one_of_three_permits),
                         PrintToStringParamName());

TEST_P(WakeUpsOfPermits, ReachOneWaiterForEachFreePermit) {
  for (const auto& id : {std::string{"other"}, own_id, std::string{"worker"}}) acquire(id);
  reset("worker");
  EXPECT_EQ(signals(), 2);
  release("other");
  EXPECT_EQ(signals(), 3);
  acquire("first");
  EXPECT_EQ(signals(), 2);
  redis.command("DEL", keys.signal);
  probe(ProbeMode::wake_first);
  EXPECT_EQ(signals(), 2);
  attempt("second", 1h, Approach::waited);
  EXPECT_EQ(signals(), 2) << "a waiter has taken its signal with BLPOP";
  attempt("third", 1h, Approach::waited);
  EXPECT_EQ(signals(), 0);
  release("third", 1h);
  EXPECT_EQ(signals(), 0) << "min_hold keeps the permit";
  reset();
  EXPECT_EQ(signals(), 3);
}

TEST_P(WakeUpsOfPermits, ThatWereTakenReserveThePermitForTheWokenWaiter) {
  EXPECT_FALSE(is_grant(attempt(own_id, 1h, Approach::yielding)));
  acquire("other");
  release("other");
  EXPECT_EQ(signals(), 1);
  EXPECT_TRUE(is_grant(attempt(own_id, 1h, Approach::yielding)));
}

TEST_P(WakeUpsOfPermits, ArePlannedForTheLeaseThatEndsFirst) {
  for (const int hours : {2, 1, 3}) acquire(std::to_string(hours), hours * 1h);
  const auto report = probe(ProbeMode::inspect).elements;
  expect_rest_of(1h, report.at(1).integer);
  EXPECT_EQ(report.at(2).text, "1");
  EXPECT_EQ(report.at(4).elements.size(), 3U);
}

using WakeUpsOfReaders = WakeUps;
INSTANTIATE_TEST_SUITE_P(, WakeUpsOfReaders, Values(read_lock), PrintToStringParamName());

TEST_P(WakeUpsOfReaders, ArePassedOnByEachReaderThatHasWaited) {
  acquire("first");
  EXPECT_EQ(signals(), 0);
  for (const auto* const id : {"second", "third"}) {
    attempt(id, 1h, Approach::waited);
    EXPECT_EQ(signals(), 1);
  }
}

TEST_P(WakeUpsOfReaders, ReachAWaitingWriterAfterTheLastReader) {
  for (const bool writer_waits : {false, true}) {
    for (const bool resets : {false, true}) {
      redis.command("DEL", keys.opposite_holders_key, keys.readers_gone_signal);
      acquire("first");
      acquire("last");
      if (writer_waits) redis.command("SET", keys.opposite_holders_key, "writer");
      for (const std::string id : {"first", "last"}) {
        EXPECT_TRUE(resets ? reset(id) : result_of(release(id)) == ScriptResult::ok);
        EXPECT_EQ(signals_in(keys.readers_gone_signal), writer_waits && id == "last" ? 1 : 0);
      }
    }
  }
}

TEST_P(WakeUpsOfReaders, LetAWaitingWriterLearnOfAMinHold) {
  acquire(own_id);
  redis.command("SET", keys.opposite_holders_key, "writer");
  add_stale_signals(keys.readers_gone_signal);
  release(own_id, 1min);
  EXPECT_EQ(signals_in(keys.readers_gone_signal), 1);
}

TEST_P(WakeUpsOfReaders, ReachAWaitingWriterAfterAnAbandonedAttempt) {
  acquire(own_id);
  redis.command("SET", keys.opposite_holders_key, "writer");
  release_silently(own_id);
  EXPECT_EQ(signals_in(keys.readers_gone_signal), 1);
}

TEST_P(WakeUpsOfReaders, ComeFromAProbeOnlyIfTheWriterGateIsOpen) {
  acquire(own_id);
  probe(ProbeMode::wake_first);
  EXPECT_EQ(signals(), 1);
  redis.command("SET", keys.opposite_holders_key, "writer", "PX", 600'000);
  expect_rest_of(10min, probe(ProbeMode::wake_first).elements.at(1).integer);
  EXPECT_EQ(signals(), 0);
}

TEST_P(WakeUpsOfReaders, ReachTheWriterOnceIfSeveralReadersAreReset) {
  acquire(own_id);
  acquire("worker");
  redis.command("SET", keys.opposite_holders_key, "writer");
  reset("worker");
  EXPECT_EQ(signals_in(keys.readers_gone_signal), 1);
}

using WakeUpsOfAValue = WakeUps;
INSTANTIATE_TEST_SUITE_P(, WakeUpsOfAValue, Values(value_lock, fenced_value_lock),
                         PrintToStringParamName());

TEST_P(WakeUpsOfAValue, ArePassedOnByEachWaiterEvenIfTheValueIsEmpty) {
  redis.command("SET", value_key, "");
  EXPECT_FALSE(is_changed_by([&] { EXPECT_EQ(attempt(own_id).elements.size(), 1U); }));
  add_stale_signals(keys.signal);
  EXPECT_EQ(attempt(own_id, 1h, Approach::waited).elements.size(), 1U);
  EXPECT_EQ(signals(), 1);
  EXPECT_THAT(holders(), IsEmpty());
}

TEST_P(WakeUpsOfAValue, ReachManyWaitersBeforeTheLockIsReleased) {
  acquire(own_id);
  send_first(detail::guarded_call(detail::store_value_script, {value_key, keys.signal},
                                  {"value", "600000", signal_expire}, {keys.lock}, {own_id}));
  expect_rest_of(10min, redis.integer("PTTL", value_key));
  EXPECT_GT(signals(), 10);
  probe(ProbeMode::inspect);
  EXPECT_EQ(signals(), 1);
}

TEST_P(WakeUpsOfAValue, ExpireEvenIfTheValueDoesNot) {
  acquire(own_id);
  send_first(detail::guarded_call(detail::store_value_script, {value_key, keys.signal},
                                  {"value", "", signal_expire}, {keys.lock}, {own_id}));
  EXPECT_EQ(redis.integer("PTTL", value_key), -1);
  EXPECT_GT(signals(), 0);
}

}  // namespace
}  // namespace redis_lock_test::lock_calls
