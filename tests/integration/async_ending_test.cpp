// Asynchronous waits that end in any phase. The callback runs once, other callers can still use the
// lock object, and a late grant is released long before its lease expires.

#include <tuple>

#include "async.hpp"
#include "faults/role_fault.hpp"

namespace redis_lock_test {
namespace {

// Phases of a wait, and ways in which it ends.
const std::string in_line = "InLine", trying = "Trying", blocked = "Waiting";
const std::string cancelled = "Cancelled", time_over = "TimeOver",
                  connection_lost = "ConnectionLost", lock_destroyed = "LockDestroyed";

class EndedAsyncWait : public OnOwnServer,
                       public ::testing::WithParamInterface<std::tuple<std::string, std::string>> {
 protected:
  Proxy proxy{server.endpoint()};
};

TEST_P(EndedAsyncWait, LeavesNoLockHeld) {
  const auto [phase, ending] = GetParam();
  const Client client{proxy.endpoint()};
  auto lock = std::make_unique<Lock>(client, name, leased_for(120s));
  // What it sends in that phase does not reach the server before the wait has ended.
  if (phase == in_line) lock->lock();
  if (phase == blocked) servers.block();
  if (phase == trying) proxy.hold("SET");
  if (phase == blocked) proxy.hold("BLPOP");
  const auto limit = ending == time_over ? 1s : milliseconds{1min};
  Receiver<Lock> receiver;
  const auto waiting = async_lock_for(*lock, limit, receiver.callback());
  if (phase != in_line) {
    ASSERT_TRUE(eventually([&] { return proxy.holds(); }));
  }
  if (ending == cancelled) waiting.cancel();
  if (ending == lock_destroyed) lock.reset();
  if (ending == connection_lost) {
    proxy.drop_connections();  // it goes on, on another one
    if (phase == in_line) lock->unlock();
    if (phase == blocked) servers.unblock();
    auto given = receiver.get();
    EXPECT_TRUE(given.guard.owns_lock()) << given.error;
  } else {
    const auto given = receiver.get();
    EXPECT_FALSE(given.guard.owns_lock());
    if (phase == blocked) servers.unblock();
    if (phase == in_line && lock) lock->unlock();
  }
  proxy.deliver_held();
  EXPECT_TRUE(eventually([this] { return !redis.exists(key); }, 10s)) << "held for its lease";
  if (lock) {
    EXPECT_TRUE(acquired(*lock).guard.owns_lock()) << "the line stayed shut";
  }
}
INSTANTIATE_TEST_SUITE_P(
    , EndedAsyncWait,
    ::testing::Combine(::testing::Values(in_line, trying, blocked),
                       ::testing::Values(cancelled, time_over, connection_lost, lock_destroyed)),
    [](const auto& test) { return std::get<0>(test.param) + std::get<1>(test.param); });

}  // namespace
}  // namespace redis_lock_test
