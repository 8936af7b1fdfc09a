// Whether a failed operation is retried, when, and with which error it ends. All times are virtual,
// and count from the start of the operation.

#include <string>
#include <vector>

#include <gtest/gtest.h>

#include <redis_lock/detail/pool/retry_policy.hpp>

namespace redis_lock_test::retry_table {
namespace {

using namespace redis_lock::detail;
using namespace std::chrono_literals;
using redis_lock::errc;
using Kind = Failure::Kind;

constexpr Time start{1h};
constexpr milliseconds unlimited = milliseconds::max();

struct Cause {
  errc code;
  const char* text;
  Kind kind;
};
constexpr Cause refused{errc::connection_failed, "refused", Kind::transient};
constexpr Cause closed{errc::connection_failed, "closed", Kind::transient};
constexpr Cause timeout{errc::timed_out, "no answer", Kind::transient};
constexpr Cause may_have_run{errc::timed_out, "may have run", Kind::temporary};
constexpr Cause readonly{errc::server_error, "READONLY", Kind::replica};
constexpr Cause moved{errc::server_error, "MOVED", Kind::redirect};
constexpr Cause denied{errc::authentication_failed, "WRONGPASS", Kind::final};
constexpr Cause slow_settings{errc::timed_out, "TLS settings", Kind::local_delay};

/// The connection of an attempt.
enum Link {
  pooled,       // an idle one
  fresh,        // one that the attempt has opened
  replying,     // one that the attempt has opened, and on which the server has replied
  interrupted,  // one that the attempt has opened, and that the Client has shut down
  unopened,     // none, because connecting has failed
  crowded       // none, although the server has completed TLS handshakes during the attempt
};
/// An attempt, which begins when the previous one has ended.
struct Attempt {
  Cause cause;
  Link link;
  milliseconds ends_at;
};
struct Call {
  milliseconds retry_for = 5s;
  milliseconds deadline = unlimited;
  bool has_cluster = false;
  bool is_cancelled = false;
  milliseconds retry_for_after_progress = 0s;
};

/// Runs the `attempts` of a call. Returns the error with which the last one ends the call, or else
/// when the next attempt starts, and the time in milliseconds until which it may connect.
std::string decision_after(const Call& call, const std::vector<Attempt>& attempts) {
  redis_lock::Endpoint endpoint;
  if (call.has_cluster) endpoint.cluster = {{"node", 1}};
  OperationParameters limits{call.retry_for, after(start, call.deadline)};
  limits.retry_for_after_progress = call.retry_for_after_progress;
  SecondOpinions second_opinions;
  RetryPolicy policy{limits, endpoint, second_opinions};
  std::string when;
  auto now = start;
  for (const auto& [cause, link, ends_at] : attempts) {
    if (link != pooled) (void)policy.begin_connecting(now);
    now = start + ends_at;
    FailedAttempt failed{{cause.code, cause.text, cause.kind}, now};
    failed.had_connection = link != unopened && link != crowded;
    failed.progress = link == replying ? Progress::got_reply : Progress::none;
    failed.was_interrupted = link == interrupted;
    failed.was_cancelled = call.is_cancelled;
    if (link == crowded) failed.last_handshake_at = now;
    if (const auto error = policy.on_failure(failed))
      return (ends_at == attempts.back().ends_at ? "" : "too early: ") + std::string{error->what()};
    const auto next = policy.next_attempt_at(now);
    when = next <= now ? "now" : next == limits.caller_deadline.at() ? "at deadline" : "back-off";
  }
  const auto until = policy.begin_connecting(now);
  return until == never ? when : when + ", until " + std::to_string((until - start) / 1ms);
}

struct Row {
  Call call;
  std::vector<Attempt> attempts;
  const char* decision;
};

std::vector<Row> rows() {
  const Call timed{5s, 2s}, patient{6s}, hasty{0s};
  const Call on_cluster{5s, unlimited, true}, cancelled{5s, unlimited, false, true};
  const Call standby{.retry_for_after_progress = 10min};
  return {
      // A pooled connection is always replaced immediately, and starts no time limit.
      {{}, {{closed, pooled, 1ms}}, "now"},
      {{}, {{timeout, pooled, 1s}}, "now"},
      {hasty, {{closed, pooled, 1ms}}, "now"},
      {timed, {{closed, pooled, 3s}}, "now, until 2000"},
      {timed, {{timeout, pooled, 3s}}, "no answer"},
      // A new connection is retried for retry_for, which counts from the first failure.
      {{}, {{refused, unopened, 1ms}}, "back-off, until 5001"},
      {{}, {{refused, unopened, 1s}}, "now, until 6000"},
      {{}, {{readonly, fresh, 1ms}}, "back-off, until 5001"},
      {{}, {{timeout, fresh, 1s}}, "now, until 6000"},
      {{}, {{closed, pooled, 1s}, {refused, unopened, 1001ms}}, "back-off, until 6000"},
      {{}, {{refused, unopened, 1ms}, {refused, unopened, 5s}}, "now, until 5001"},
      {{}, {{refused, unopened, 1ms}, {refused, unopened, 5001ms}}, "refused"},
      {hasty, {{refused, unopened, 1ms}}, "refused"},
      // A reply restarts retry_for, and an interruption lifts the limit.
      {{}, {{refused, unopened, 1ms}, {closed, replying, 9s}}, "now, until 14000"},
      {{}, {{refused, unopened, 1ms}, {closed, interrupted, 9s}}, "now"},
      {hasty, {{closed, interrupted, 1ms}}, "now"},
      // A waiter's longer time begins with the first reply, and also covers an unresponsive server.
      {standby, {{refused, unopened, 1ms}}, "back-off, until 5001"},
      {standby, {{timeout, unopened, 1s}}, "no answer"},
      {standby, {{closed, replying, 1s}, {refused, unopened, 9s}}, "now, until 601000"},
      {standby, {{closed, replying, 1s}, {timeout, unopened, 2s}}, "now, until 601000"},
      {standby, {{closed, replying, 1s}, {closed, fresh, 601s}}, "closed"},
      // The caller's deadline ends the retries and the back-off.
      {timed, {{refused, unopened, 1ms}}, "back-off, until 2000"},
      {timed, {{refused, unopened, 2s}}, "refused"},
      {timed, {{closed, pooled, 1998ms}, {refused, unopened, 1999ms}}, "at deadline, until 2000"},
      // These failures are not retried.
      {{}, {{denied, pooled, 1ms}}, "WRONGPASS"},
      {{}, {{refused, unopened, 1ms}, {denied, unopened, 1s}}, "WRONGPASS"},
      {cancelled, {{closed, pooled, 1ms}}, "closed"},
      // An unresponsive server is retried only if that can help, or if the user has asked for it.
      {{}, {{timeout, unopened, 1s}}, "no answer"},
      {patient, {{timeout, unopened, 1s}}, "now, until 7000"},
      {on_cluster, {{timeout, unopened, 1s}}, "now, until 6000"},
      // If the time limit may have cut off the last attempt, an earlier error is reported.
      {{}, {{readonly, fresh, 1ms}, {refused, unopened, 6s}}, "READONLY"},
      {{}, {{readonly, pooled, 1ms}, {timeout, fresh, 6s}}, "READONLY"},
      {{}, {{closed, pooled, 1ms}, {timeout, fresh, 6s}}, "no answer"},
      {{}, {{refused, unopened, 1ms}, {readonly, fresh, 6s}}, "READONLY"},
      {timed, {{refused, unopened, 1ms}, {timeout, unopened, 2s}}, "refused"},
      // No earlier error replaces the timeout of a guarded write.
      {{}, {{readonly, pooled, 1ms}, {may_have_run, fresh, 6s}}, "may have run"},
      {timed, {{refused, unopened, 1ms}, {may_have_run, pooled, 2s}}, "may have run"},
      // Only the first redirect is followed immediately, and without a limit.
      {on_cluster, {{moved, fresh, 1ms}}, "now"},
      {on_cluster, {{moved, pooled, 1ms}, {moved, pooled, 1s}}, "back-off, until 5001"},
      {on_cluster, {{moved, pooled, 1ms}, {moved, pooled, 6s}}, "MOVED"},

      // TLS: an attempt that fails while the server completes handshakes is repeated once.
      {{}, {{timeout, crowded, 1s}}, "now"},
      {hasty, {{timeout, crowded, 1s}}, "now"},
      {hasty, {{timeout, crowded, 1s}, {timeout, crowded, 2s}}, "no answer"},
      {{}, {{refused, unopened, 1ms}, {timeout, crowded, 9s}}, "now"},
      {{}, {{timeout, crowded, 1s}, {timeout, unopened, 2s}}, "no answer"},
      {{}, {{denied, crowded, 1s}}, "WRONGPASS"},
      // TLS: nothing restarts retry_for.
      {{}, {{timeout, crowded, 1s}, {timeout, crowded, 2s}}, "now, until 6000"},
      {{}, {{timeout, crowded, 1s}, {readonly, fresh, 6s}}, "READONLY"},
      // TLS: once the server answers, only its own errors are worth reporting later.
      {timed, {{refused, unopened, 1ms}, {timeout, crowded, 2s}}, "no answer"},
      {timed, {{readonly, fresh, 1ms}, {timeout, crowded, 2s}}, "READONLY"},
      // TLS: the time for loading the settings counts towards retry_for, after connect_timeout.
      {on_cluster, {{slow_settings, unopened, 5s}}, "now, until 6000"},
  };
}

TEST(RetryPolicies, DecideAsTheTableSays) {
  int number = 0;
  for (const auto& [call, attempts, decision] : rows()) {
    ++number;
    EXPECT_EQ(decision_after(call, attempts), decision) << "row " << number;
  }
}

TEST(SecondOpinion, IsLimitedOnlyWhileTheErrorIsConfirmed) {
  SecondOpinions opinions;
  const auto count_allowed = [&](milliseconds at) {
    int allowed = 0;
    for (int i = 0; i < 1000; ++i) allowed += opinions.try_begin(start + at) ? 1 : 0;
    return allowed;
  };
  EXPECT_EQ(count_allowed(0s), 1000);
  opinions.on_error_confirmed(start);
  EXPECT_EQ(count_allowed(0s), 30);
  EXPECT_EQ(count_allowed(1s), 10);
  EXPECT_EQ(count_allowed(3s), 1000);
}

}  // namespace
}  // namespace redis_lock_test::retry_table
