// The longest time of a call in a queue of TLS handshakes, as docs/internals/architecture.md states it. The real
// queue and the real RetryPolicy run in virtual time.

#include <list>
#include <optional>

#include <gtest/gtest.h>

#include <redis_lock/detail/pool/handshake_queue.hpp>
#include <redis_lock/detail/pool/retry_policy.hpp>

namespace redis_lock_test::queue_bound {
namespace {

using namespace redis_lock::detail;
using namespace std::chrono_literals;
using redis_lock::errc;
using Outcome = HandshakeQueue::Outcome;

/// A load balancer that leads some connections to a frozen master, and the others to its replica.
struct Balancer {
  int frozen_of_ten;
  /// Whether the balancer completes handshakes itself, at the last moment.
  bool terminates_tls;
  redis_lock::Endpoint endpoint{};
  HandshakeQueue queue{};
  int connections = 0;
};

/// One call of lock(), which keeps connecting until its RetryPolicy gives up.
class Caller {
 public:
  explicit Caller(Balancer& balancer) : balancer_(balancer) {}

  /// Does what is due `now`. Returns true if the call throws.
  [[nodiscard]] bool throws_at(Time now) {
    if (!queued_ && now >= next_attempt_at_) {
      (void)policy_.begin_connecting(now);
      queued_.emplace(balancer_.queue, balancer_.endpoint, 0ms, now);
      handshake_ends_at_ = never;
    }
    if (!queued_) return false;
    if (handshake_ends_at_ == never && (queued_->turn().has_ended() || now > queued_->overdue_at()))
      start_handshake(now);
    return now >= handshake_ends_at_ && fails_finally(now);
  }

 private:
  void start_handshake(Time now) {
    const auto timeout_at = queued_->timeout_at(now);
    is_answered_ = now < timeout_at && balancer_.connections++ % 10 >= balancer_.frozen_of_ten;
    handshake_ends_at_ = is_answered_ ? now + 10ms : timeout_at;
    if (!is_answered_ && now < timeout_at && balancer_.terminates_tls)
      handshake_ends_at_ += balancer_.endpoint.command_timeout;
  }
  [[nodiscard]] bool fails_finally(Time now) {
    queued_->record_end(is_answered_ ? Outcome::completed : Outcome::timed_out, now);
    queued_.reset();
    const auto code = is_answered_ ? errc::server_error : errc::timed_out;
    FailedAttempt attempt{{code, "READONLY, or no answer", Failure::Kind::transient}, now};
    attempt.had_connection = is_answered_;
    attempt.last_handshake_at = balancer_.queue.last_completed_at();
    if (policy_.on_failure(attempt)) return true;
    next_attempt_at_ = policy_.next_attempt_at(now);
    return false;
  }

  Balancer& balancer_;
  const OperationParameters limits_{balancer_.endpoint.retry_for};
  SecondOpinions second_opinions_;
  RetryPolicy policy_{limits_, balancer_.endpoint, second_opinions_};
  std::optional<QueuedHandshake> queued_;
  Time next_attempt_at_{}, handshake_ends_at_ = never;
  bool is_answered_ = false;
};

/// Returns the time after which the last of `count` simultaneous calls throws, or ten minutes.
milliseconds longest_call(int count, Balancer&& balancer) {
  std::list<Caller> callers;
  while (count-- > 0) callers.emplace_back(balancer);
  auto elapsed = 0ms;
  for (; elapsed < 10min; elapsed += 10ms) {
    callers.remove_if([&](Caller& caller) { return caller.throws_at(Time{1h} + elapsed); });
    if (callers.empty()) break;
  }
  return elapsed;
}

milliseconds stated_bound(int callers, milliseconds handshake) {
  const auto attempt = ((callers + 31) / 32 + 1) * handshake;
  return redis_lock::Endpoint{}.retry_for + 3 * attempt;
}

TEST(QueueOfHandshakes, ProlongsACallAtMostByTheStatedBound) {
  EXPECT_EQ(stated_bound(140, 1s), 23s) << "the manual's example";
  for (const int callers : {1, 33, 140, 300}) {
    for (const int frozen : {0, 5, 9}) {
      SCOPED_TRACE(testing::Message{} << callers << " callers, " << frozen << " of ten frozen");
      EXPECT_LE(longest_call(callers, {frozen, false}), stated_bound(callers, 1s));
      EXPECT_LE(longest_call(callers, {frozen, true}), stated_bound(callers, 2s));
    }
  }
  EXPECT_GT(longest_call(140, {9, false}), 10s) << "the simulation has no long queue";
}

TEST(QueueOfHandshakes, FailsAllCallersTogetherIfNoHandshakeIsAnswered) {
  EXPECT_LT(longest_call(600, {10, false}), 2 * redis_lock::Endpoint{}.connect_timeout);
}

}  // namespace
}  // namespace redis_lock_test::queue_bound
