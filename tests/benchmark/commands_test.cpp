#include <algorithm>

#include <gtest/gtest.h>

#include "commands.hpp"
#include "renewed.hpp"
#include "sharing.hpp"

namespace {

using namespace redis_lock_benchmark;
using redis_lock::Client;
using redis_lock_test::eventually;

/// Two round trips with a script in each, and none of the commands that waiters need.
template <class Locking>
void expect_two_scripts(const RedisServer& server, Locking&& lock) {
  const auto cycle = cycle_on_server(server, lock);
  EXPECT_EQ(cycle.requests, 2);
  EXPECT_EQ(cycle.calls.at("evalsha"), 2);
  EXPECT_LE(sum(cycle.calls), 18);
  for (const auto* const other : {"eval", "blpop", "pttl", "script|load"})
    EXPECT_EQ(cycle.calls.count(other), 0U) << other;
}

TEST(CommandsPerCycle, OfReadersWritersAndPermitsAreTwoScripts) {
  const RedisServer server;
  const Client client{server.endpoint()};
  expect_two_scripts(server, ReaderLock{client, "cycle"});
  expect_two_scripts(server, redis_lock::SharedLock{client, "cycle"});
  expect_two_scripts(server, redis_lock::Semaphore{client, "cycle", 4});
}

/// Expects at most `most` commands and at least `least_waits` waits for each acquisition, with any
/// number of waiters.
///
/// After a long wait, a waiter gets a claim and must extend it. How many waits are long depends on
/// the speed of the machine, so these extensions are counted separately. Extending a key takes four
/// commands, including a PEXPIRE that belongs to no signal. Extending a member of a set takes
/// seven, including a ZSCORE.
template <class Count>
void expect_constant(double least_waits, double most, Count count) {
  for (const int waiters : {2, 8, 64, 256}) {
    auto each = count(waiters);
    const auto extended_keys = std::max(each["pexpire"] - each["lpush"], 0.0);
    const auto extended_members = each["zscore"];
    EXPECT_LE(sum(each) - 4 * extended_keys - 7 * extended_members, most) << waiters << " waiters";
    EXPECT_LT(extended_keys + extended_members, 1.5) << waiters << " waiters: about one at most";
    EXPECT_GE(each["blpop"], least_waits)
        << waiters << " waiters: they did not contend, or were not counted";
  }
}

/// The first attempt sends SET and PTTL. A wait sends BLPOP, SET and PTTL. The release sends
/// EVALSHA, whose script runs GET, DEL, LPUSH, PEXPIRE and DEL.
TEST(CommandsPerAcquisition, DoNotGrowWithTheWaiters) {
  const RedisServer server;
  expect_constant(0.5, 13,
                  [&](int waiters) { return commands_per_acquisition(server, waiters, 1000); });
}

TEST(CommandsPerSharedAcquisition, DoNotGrowWithTheWaiters) {
  const RedisServer server;
  for (const auto& [percent_readers, most] : {std::pair{0, 20}, {90, 36}}) {
    SCOPED_TRACE(percent_readers);
    expect_constant(0.05, most, [&, percent = percent_readers](int waiters) {
      return commands_per_shared_acquisition(server, percent, waiters, 1000);
    });
  }
}

TEST(CommandsPerPermit, DoNotGrowWithTheWaiters) {
  const RedisServer server;
  expect_constant(0.25, 36,
                  [&](int waiters) { return commands_per_permit(server, 4, waiters, 1000); });
}

/// A third of the lease of 1.5 s is a period of renewal.
TEST(RenewalOfReadLocks, TakesOneThreadAndTwoConnections) {
  const RedisServer server;
  redis_lock_test::Redis redis{server.endpoint()};
  redis.reset_stats();  // connects
  redis_lock::Options options;
  options.expire = 1500ms;
  const Renewed<ReaderLock> readings{server, 200, options, [](int) { return "renewed"; }};
  const auto renewals_before = redis.calls_of("evalsha");
  EXPECT_TRUE(eventually([&] { return redis.calls_of("evalsha") - renewals_before >= 2 * 200; }));
  EXPECT_EQ(readings.threads(), 1);
  EXPECT_EQ(readings.connections(), 2) << "one that has acquired, and the reserved one";
  EXPECT_TRUE(readings.all_owned());
}

}  // namespace
