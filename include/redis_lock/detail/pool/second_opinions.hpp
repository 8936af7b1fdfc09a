#pragma once

#include <algorithm>
#include <mutex>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/ownership.hpp>

namespace redis_lock::detail {

/// Limits how often the operations of one Client seek a second opinion on MISCONF: see RetryPolicy.
///
/// Each second opinion opens a connection and closes another, whose port stays taken for a minute.
/// Without a limit, a busy Client would use up the ports of its host while the server cannot save.
/// The limit applies only while second opinions confirm the error, because after a failover, many
/// callers need one at the same moment.
///
/// Does not read the clock. Safe to share between threads.
class SecondOpinions : Pinned {
 public:
  /// Records that a second opinion has not helped `now`.
  void on_error_confirmed(Time now) {
    const std::lock_guard guard{mutex_};
    limited_until_ = now + window;
  }

  /// Returns whether an operation may seek a second opinion `now`, and counts it if so.
  [[nodiscard]] bool try_begin(Time now) {
    const std::lock_guard guard{mutex_};
    if (now >= limited_until_) return true;
    if (used_until_ >= now + window) return false;
    used_until_ = std::max(used_until_, now) + interval;
    return true;
  }

 private:
  /// The average time between two second opinions while the limit applies.
  static constexpr milliseconds interval{100};
  /// How long a confirmed error keeps the limit on. The second opinions of that time may also be
  /// sought in advance, so that a few calls in quick succession each notice a failover.
  static constexpr milliseconds window{3000};

  std::mutex mutex_;  // guards all below
  /// The time until which the limit applies.
  Time limited_until_ = Time::min();
  /// The end of the latest `interval` whose second opinion has been sought.
  Time used_until_ = Time::min();
};

}  // namespace redis_lock::detail
