// What Redis grants, and what the commands of one holder may do to the lock of another.

#include <cctype>

#include <redis_lock/detail/protocol/pending_release.hpp>

#include "lock_calls.hpp"

namespace redis_lock_test::lock_calls {
namespace {

using redis_lock::no_expiry;
using ::testing::PrintToStringParamName;
using ::testing::Values;

/// Returns ids that a careless comparison would take for `id`.
std::vector<std::string> ids_similar_to(const std::string& id) {
  std::vector<std::string> similar{id + 'a', id.substr(1), id.substr(0, id.size() - 1),
                                   id.substr(0, id.find(detail::id_separator))};
  for (const auto index : {std::size_t{0}, id.size() / 2, id.size() - 1})
    similar.emplace_back(id)[index] = static_cast<char>(std::toupper(id[index]));
  return similar;
}

class AnyLockInRedis : public LockCalls {
 protected:
  /// Expects that each command of a holder fails under this id, and changes nothing.
  void expect_powerless(const std::string& id, ScriptResult result) {
    SCOPED_TRACE(id);
    if (keys.uses_sorted_set()) result = ScriptResult::gone;
    EXPECT_FALSE(is_changed_by([&] {
      for (const auto& reply :
           {release(id), release(id, 1min), extend(id, 1min), extend(id, 1min, Extension::renewal),
            extend(id, 9h, Extension::renewal), extend(id, no_expiry)})
        EXPECT_EQ(result_of(reply), result);
      release_silently(id);
      if (keys.uses_sorted_set()) return;
      const auto result_key = "result:" + name;
      const detail::KeptReply kept{result_key, "60000"};
      for (const auto& reply : {write_as(id), write_as(id, &kept)})
        EXPECT_THAT(reply.text,
                    HasSubstr(result == ScriptResult::gone ? "is gone" : "is not held"));
    }));
  }
};
INSTANTIATE_TEST_SUITE_P(, AnyLockInRedis,
                         Values(plain_lock, fenced_lock, value_lock, fenced_value_lock, write_lock,
                                fenced_write_lock, read_lock, one_of_three_permits),
                         PrintToStringParamName());

TEST_P(AnyLockInRedis, IsGrantedForExactlyTheRequestedLease) {
  for (const auto approach : {Approach::direct, Approach::waited}) {
    EXPECT_TRUE(is_grant(attempt(own_id, 100h + 999ms, approach)));
    expect_lease(own_id, 100h + 999ms);
    EXPECT_EQ(result_of(release(own_id)), ScriptResult::ok);
    EXPECT_THAT(holders(), IsEmpty());
  }
}

TEST_P(AnyLockInRedis, IsExtendedToExactlyTheRequestedLease) {
  acquire(own_id);
  for (const auto lease : {100h + 999ms, 10min + 1ms}) {
    EXPECT_EQ(result_of(extend(own_id, lease)), ScriptResult::ok);
    expect_lease(own_id, lease);
  }
}

TEST_P(AnyLockInRedis, IsProlongedByARenewalButNeverShortened) {
  acquire(own_id, 1h);
  for (const auto lease : {1h + 200ms, 1h + 0ms, 1min + 0ms}) {
    EXPECT_EQ(result_of(extend(own_id, lease, Extension::renewal)), ScriptResult::ok);
    expect_lease(own_id, 1h + 200ms);
  }
}

TEST_P(AnyLockInRedis, IgnoresAnIdThatIsNearlyTheHolders) {
  acquire(own_id);
  for (const auto& id : ids_similar_to(own_id)) expect_powerless(id, ScriptResult::other_holder);
}

TEST_P(AnyLockInRedis, IsNotRevivedByItsFormerHolder) {
  acquire(own_id);
  release(own_id);
  expect_powerless(own_id, ScriptResult::gone);
}

TEST_P(AnyLockInRedis, IgnoresItsFormerHolderDuringMinHold) {
  for (const milliseconds min_hold : {10min, 600min}) {  // within the lease, and beyond it
    acquire(own_id, 1h);
    EXPECT_EQ(result_of(release(own_id, min_hold)), ScriptResult::ok);
    expect_lease(placeholder_of(own_id), min_hold);
    expect_powerless(own_id, ScriptResult::other_holder);
    EXPECT_TRUE(reset("worker"));
  }
}

TEST_P(AnyLockInRedis, IsResetOnlyForTheExactNameOfItsHolder) {
  for (const auto& id : {"worker2" + own_id.substr(6), "co" + own_id, "worker\x1f" + own_id,
                         own_id + 'a', own_id.substr(0, own_id.size() - 1),
                         "worker\x1f" + std::string(32, 'z'), std::string{"work"}}) {
    acquire(id);
    EXPECT_FALSE(is_changed_by([&] { EXPECT_FALSE(reset("worker")); })) << id;
    EXPECT_TRUE(reset(id));
    EXPECT_THAT(holders(), IsEmpty());
  }
}

TEST_P(AnyLockInRedis, IsNotResetForAPatternThatMatchesItsHolder) {
  acquire(own_id);
  for (const auto* const pattern : {"w.rker", "work.*", "work*", "worke?", "[w]orker", "%a+"})
    EXPECT_FALSE(reset(pattern)) << pattern;
  EXPECT_THAT(holders(), ElementsAre(own_id));
}

TEST_P(AnyLockInRedis, IsNotResetForAnEmptyHolder) {
  acquire(own_id);
  EXPECT_FALSE(reset(""));
  EXPECT_THAT(holders(), ElementsAre(own_id));
}

TEST_P(AnyLockInRedis, IsNeitherTakenNorChangedByAProbe) {
  probe(ProbeMode::wake_first);
  EXPECT_THAT(holders(), IsEmpty());
  acquire(own_id, 1h);
  for (const auto mode : {ProbeMode::inspect, ProbeMode::wake_first}) probe(mode);
  expect_lease(own_id, 1h);
}

/// During a slot migration, a release falls back to commands that have only one key each.
TEST_P(AnyLockInRedis, IsReleasedOnlyForItsOwnIdIfItsKeysAreSplit) {
  const auto release_split = [&](const std::string& id, detail::Time min_hold_until) {
    const detail::ReleaseTarget target{std::make_shared<detail::Keys>(keys), id, signal_expire,
                                       min_hold_until};
    detail::PendingRelease pending{std::make_shared<detail::ReleaseTarget>(target), detail::never};
    detail::Commands refused, fallback;
    pending.add_to(refused);
    redis_lock::Reply refusal{redis_lock::Reply::Kind::error, 0, "TRYAGAIN Multiple keys", {}};
    EXPECT_FALSE(pending.accept_reply_or_fall_back(refusal));
    pending.add_to(fallback);
    send_first(fallback);
  };
  acquire(own_id, 1h);
  release_split(own_id + 'a', detail::Time::min());
  release_split(own_id + 'a', detail::Clock::now() + 10min);
  expect_lease(own_id, 1h);
  release_split(own_id, detail::Time::min());
  EXPECT_THAT(holders(), IsEmpty());
  acquire(own_id, 1h);
  release_split(own_id, detail::Clock::now() + 10min);
  ASSERT_EQ(holders().size(), 1U);
  expect_lease(holders().front(), 10min);
}

using ExclusiveLockInRedis = LockCalls;
INSTANTIATE_TEST_SUITE_P(, ExclusiveLockInRedis,
                         Values(plain_lock, fenced_lock, value_lock, fenced_value_lock, write_lock,
                                fenced_write_lock),
                         PrintToStringParamName());

TEST_P(ExclusiveLockInRedis, IsRefusedWhoeverHoldsIt) {
  auto others = ids_similar_to(own_id);
  others.insert(others.end(), {placeholder_of(own_id), ""});
  const auto expect_refusals = [&] {
    for (const auto approach : {Approach::direct, Approach::waited}) {
      EXPECT_FALSE(is_grant(attempt(own_id, 1h, approach)));
      EXPECT_FALSE(is_grant(attempt(own_id, 1h, approach, /*tries_once=*/true)));
      EXPECT_FALSE(is_grant(attempt(own_id, no_expiry, approach)));
    }
  };
  for (const auto& other : others) {
    redis.command("SET", keys.lock, other, "PX", 600'000);
    EXPECT_FALSE(is_changed_by(expect_refusals)) << other;
    redis.command("PERSIST", keys.lock);
    EXPECT_FALSE(is_changed_by(expect_refusals)) << other << " without expiry";
  }
}

TEST_P(ExclusiveLockInRedis, IsRefusedUntilTheLeaseHasEnded) {
  const auto before = server_time(redis);
  acquire("other", 40ms);
  EXPECT_TRUE(eventually([&] { return is_grant(attempt(own_id)); }));
  EXPECT_GE(server_time(redis) - before, (40ms - clock_error).count());
}

using EndlessLockInRedis = LockCalls;
INSTANTIATE_TEST_SUITE_P(, EndlessLockInRedis,
                         Values(plain_lock, fenced_lock, value_lock, fenced_value_lock),
                         PrintToStringParamName());

TEST_P(EndlessLockInRedis, GetsNoExpiryFromItsGrantOrAnExtension) {
  acquire(own_id, no_expiry);
  for (const auto kind : {Extension::exact, Extension::renewal})
    EXPECT_EQ(result_of(extend(own_id, 1h, kind)), ScriptResult::not_expirable);
  EXPECT_THAT(holders(), ElementsAre(own_id));
  EXPECT_EQ(redis.integer("PTTL", keys.lock), -1);
}

TEST_P(EndlessLockInRedis, LosesTheExpiryOfItsClaim) {
  acquire(own_id, 1h);
  EXPECT_EQ(result_of(extend(own_id, no_expiry)), ScriptResult::ok);
  EXPECT_THAT(holders(), ElementsAre(own_id));
  EXPECT_EQ(redis.integer("PTTL", keys.lock), -1);
}

using FenceInRedis = LockCalls;
INSTANTIATE_TEST_SUITE_P(, FenceInRedis, Values(fenced_lock, fenced_value_lock, fenced_write_lock),
                         PrintToStringParamName());

TEST_P(FenceInRedis, CountsEachGrantExactlyAndNeverExpires) {
  auto token = 1LL << 60;  // a Lua number would round it
  redis.command("SET", keys.fence, token);
  for (const auto lease : {milliseconds{1h}, keys.kind == Kind::lock ? no_expiry : 1min}) {
    for (const auto approach : {Approach::direct, Approach::waited}) {
      const auto reply = attempt(own_id, lease, approach, approach == Approach::direct);
      EXPECT_EQ((reply.elements.empty() ? reply : reply.elements.back()).text,
                std::to_string(++token));
      EXPECT_TRUE(reset());
      EXPECT_EQ(redis.integer("PTTL", keys.fence), -1);
    }
  }
}

TEST_P(FenceInRedis, ThatIsNotACounterLeavesTheLockFree) {
  redis.command("SET", keys.fence, "text");
  EXPECT_TRUE(attempt(own_id).is_error());
  EXPECT_THAT(holders(), IsEmpty());
}

class SetInRedis : public LockCalls {
 protected:
  /// Expects that `call` removes the ids whose leases have ended from `set`, and no other id.
  void expect_to_remove_only_expired_ids(const std::string& set,
                                         const std::function<void()>& call) {
    // Several rounds, so that usually a lease ends in the very millisecond of a call.
    for (int round = 0; round < 5; ++round) {
      const auto before = server_time(redis);
      std::vector<long long> ends;
      std::vector<std::string> add{"ZADD", set};
      for (const int offset : {-10, 0, 1, 2, 5, 20, 90, 400, 900, 3000, 600'000}) {
        const auto end = std::to_string(ends.emplace_back(before + offset));
        add.insert(add.end(), {end, end});
      }
      redis.send(add);
      call();
      const auto left = ids_in(redis, set);
      const auto after = server_time(redis);
      for (const auto end : ends) {
        const bool is_left = std::count(left.begin(), left.end(), std::to_string(end)) == 1;
        EXPECT_TRUE(is_left ? end >= before : end < after)
            << "a lease of " << end - before << " ms";
      }
    }
  }
};
INSTANTIATE_TEST_SUITE_P(, SetInRedis, Values(read_lock, one_of_three_permits),
                         PrintToStringParamName());

TEST_P(SetInRedis, KeepsEachHolderUntilItsLeaseHasEnded) {
  expect_to_remove_only_expired_ids(keys.lock, [&] { attempt(own_id); });
  expect_to_remove_only_expired_ids(keys.lock, [&] { extend(own_id, 1h); });
  expect_to_remove_only_expired_ids(keys.lock, [&] { release(own_id); });
  expect_to_remove_only_expired_ids(keys.lock, [&] { probe(ProbeMode::inspect); });
}

TEST_P(SetInRedis, KeepsTheLeasesOfOthersWhateverOneHolderDoes) {
  acquire("longest", 9h);
  acquire("long", 5h);
  const std::function<void()> calls[]{
      [&] { acquire(own_id, 1h); },     [&] { extend(own_id, 2h, Extension::renewal); },
      [&] { extend(own_id, 10min); },   [&] { release(own_id, 10min); },
      [&] { reset("worker"); },         [&] { acquire(own_id, 20h); },
      [&] { release(own_id); },         [&] { acquire(own_id); },
      [&] { release_silently(own_id); }};
  for (const auto& call : calls) {
    call();
    expect_lease("longest", 9h);
    expect_lease("long", 5h);
  }
  EXPECT_THAT(holders(), ElementsAre("long", "longest"));
}

TEST_P(SetInRedis, KeepsTheMinHoldOfEachHolder) {
  acquire("first");
  acquire("second");
  release("first", 3h);
  release("second", 2h);
  expect_lease(placeholder_of("first"), 3h);
  expect_lease(placeholder_of("second"), 2h);
}

TEST_P(SetInRedis, TreatsAnExpiredHolderAsGone) {
  const auto add_expired = [&] {
    redis.command("ZADD", keys.lock, server_time(redis) - 10, own_id);
  };
  add_expired();
  EXPECT_EQ(integer_in(send({&detail::count_script, {keys.lock}, {}})), 0);
  EXPECT_FALSE(reset());
  add_expired();
  EXPECT_EQ(result_of(extend(own_id, 1h, Extension::renewal)), ScriptResult::gone);
  add_expired();
  EXPECT_EQ(result_of(release(own_id, 1h)), ScriptResult::gone);
  EXPECT_THAT(holders(), IsEmpty());
}

using PermitInRedis = LockCalls;
INSTANTIATE_TEST_SUITE_P(, PermitInRedis, Values(one_of_three_permits), PrintToStringParamName());

TEST_P(PermitInRedis, IsRefusedWhileAsManyOrMoreAreTaken) {
  keys.capacity = "10";
  for (int i = 1; i <= 10; ++i) acquire(std::to_string(i), i * 1h);
  redis.command("LPUSH", keys.signal, 1);
  for (const auto* const capacity : {"10", "9", "1"}) {  // a deployment may lower the number
    keys.capacity = capacity;
    for (const auto approach : {Approach::direct, Approach::waited, Approach::yielding}) {
      const auto reply = attempt(own_id, 1h, approach);
      EXPECT_FALSE(is_grant(reply)) << capacity;
      expect_rest_of(1h, reply.elements.at(1).integer);
    }
  }
  EXPECT_EQ(holders().size(), 10U);
}

using ReaderInRedis = LockCalls;
INSTANTIATE_TEST_SUITE_P(, ReaderInRedis, Values(read_lock), PrintToStringParamName());

TEST_P(ReaderInRedis, IsRefusedAtAClosedWriterGateEvenAfterAWakeUp) {
  acquire("earlier");
  redis.command("SET", keys.opposite_holders_key, "writer", "PX", 600'000);
  for (const auto approach : {Approach::direct, Approach::waited, Approach::yielding}) {
    const auto reply = attempt(own_id, 1h, approach);
    EXPECT_FALSE(is_grant(reply));
    expect_rest_of(10min, reply.elements.at(1).integer);
    release("earlier");
    EXPECT_THAT(holders(), IsEmpty());
  }
}

using WriterInRedis = SetInRedis;
INSTANTIATE_TEST_SUITE_P(, WriterInRedis, Values(write_lock, fenced_write_lock),
                         PrintToStringParamName());

TEST_P(WriterInRedis, KeepsEachReaderUntilItsLeaseHasEnded) {
  expect_to_remove_only_expired_ids(keys.opposite_holders_key,
                                    [&] { EXPECT_FALSE(is_grant(attempt(own_id))); });
}

TEST_P(WriterInRedis, GetsItsLeaseAndTokenOnlyAfterTheLastReader) {
  const auto& readers = keys.opposite_holders_key;
  if (GetParam().has_fencing) redis.command("SET", keys.fence, counter_ahead_of_the_clock);
  for (const int hours : {1, 2, 3})
    redis.command("ZADD", readers, server_time(redis) + hours * 3'600'000, hours);
  EXPECT_FALSE(is_changed_by(
      [&] { EXPECT_FALSE(is_grant(attempt(own_id, 9h, Approach::direct, /*tries_once=*/true))); }));
  for (const int hours : {1, 2, 3}) {
    const auto reply = attempt(own_id, 9h);
    EXPECT_FALSE(is_grant(reply));
    expect_rest_of(hours * 1h, reply.elements.at(1).integer);
    expect_rest_of(3s, redis.integer("PTTL", keys.lock));
    redis.command("ZREM", readers, hours);
  }
  const auto reply = attempt(own_id, 9h, Approach::waited);
  ASSERT_TRUE(is_grant(reply));
  expect_lease(own_id, 9h);
  EXPECT_EQ(reply.elements.back().text,
            GetParam().has_fencing ? std::to_string(counter_ahead_of_the_clock + 1) : "");
}

/// Holds the server, so that it starts before the base class LockCalls connects.
struct WithOwnServer {
  RedisServer server;
};
class RefusingRedis : WithOwnServer, public LockCalls {
 protected:
  RefusingRedis() : LockCalls(server.uri()) {}

  void expect_each_call_to_fail(const std::string& id, const char* error) {
    for (const auto& reply : {release(id), release(id, 1min), extend(id, 1min), write_as(id),
                              extend(id, 1min, Extension::renewal)})
      EXPECT_THAT(reply.text, HasSubstr(error)) << id;
  }
};
INSTANTIATE_TEST_SUITE_P(, RefusingRedis, Values(plain_lock), PrintToStringParamName());

TEST_P(RefusingRedis, NeitherConfirmsNorDeniesAHoldFromStaleData) {
  const FakeServer master{FakeServer::silence()};
  for (const bool is_held : {false, true}) {
    if (is_held) acquire(own_id, 1h);
    redis.command("REPLICAOF", master.endpoint().host, master.endpoint().port);
    for (const auto& id : {own_id, own_id + 'a'}) expect_each_call_to_fail(id, "READONLY");
    redis.say("REPLICAOF NO ONE");
  }
}

TEST_P(RefusingRedis, NeitherConfirmsNorDeniesAHoldWithoutItsReplicas) {
  for (const bool is_held : {false, true}) {
    if (is_held) acquire(own_id, 1h);
    redis.say("CONFIG SET min-replicas-to-write 1");
    if (!redis.try_command("EVAL", "return redis.call('DEL', KEYS[1])", 1, "unused").is_error())
      GTEST_SKIP() << "before Redis 6.0.17 and 6.2.7, scripts ignore min-replicas-to-write";
    for (const auto& id : {own_id, own_id + 'a'}) expect_each_call_to_fail(id, "NOREPLICAS");
    redis.say("CONFIG SET min-replicas-to-write 0");
  }
}

TEST_P(RefusingRedis, StillExtendsAndReleasesIfItIsOnlyOutOfMemory) {
  for (const milliseconds min_hold : {0min, 10min}) {
    acquire(own_id);
    redis.say("CONFIG SET maxmemory 1");
    EXPECT_EQ(result_of(extend("other", 2h)), ScriptResult::other_holder);
    EXPECT_EQ(result_of(release("other", min_hold)), ScriptResult::other_holder);
    EXPECT_EQ(result_of(extend(own_id, 2h)), ScriptResult::ok);
    EXPECT_EQ(result_of(release(own_id, min_hold)), ScriptResult::ok);
    redis.say("CONFIG SET maxmemory 0");
  }
}

}  // namespace
}  // namespace redis_lock_test::lock_calls
