#pragma once

// Back-off with jitter, and the timer of retries.

#include <algorithm>
#include <cstdint>
#include <utility>

#include <redis_lock/detail/base/deadline.hpp>

namespace redis_lock::detail {

/// Scrambles the bits of `z` with the splitmix64 finalizer. The mapping is one-to-one, and each bit
/// of the result depends on every bit of `z`.
[[nodiscard]] constexpr std::uint64_t mix_bits(std::uint64_t z) noexcept {
  z = (z ^ (z >> 30)) * 0xbf58476d1ce4e5b9;
  z = (z ^ (z >> 27)) * 0x94d049bb133111eb;
  return z ^ (z >> 31);
}

/// Exponential back-off with jitter. The pause doubles from `first` up to `last`, and each pause is
/// shortened at random by up to a half, so that clients do not all retry together when a server
/// recovers. The defaults are for reconnecting.
class Backoff {
 public:
  Backoff(milliseconds first = milliseconds{5}, milliseconds last = milliseconds{500})
      : next_pause_(first), max_pause_(last) {}

  /// Returns the pause before the next attempt, shortened by jitter. Doubles the following pause,
  /// up to the limit. Does not sleep.
  [[nodiscard]] milliseconds next() {
    const auto longest_pause = std::exchange(next_pause_, std::min(next_pause_ * 2, max_pause_));
    const auto now = static_cast<std::uint64_t>(Time::clock::now().time_since_epoch().count());
    const auto cut = mix_bits(now) % static_cast<std::uint64_t>(longest_pause.count() / 2 + 1);
    return longest_pause - milliseconds{cut};
  }

 private:
  /// The next pause before jitter, and the upper limit of a pause.
  milliseconds next_pause_, max_pause_;
};

/// How far one attempt of an operation got before it failed.
enum class Progress {
  none,           // no result: an unconfirmed grant counts as none
  got_reply,      // the server is reachable: for example, a waiter learnt that the lock is held
  completed_wait  // a wait ended normally, by a signal or by its timeout
};

/// Tracks the failed attempts of one operation: when the outage began, and the next back-off.
///
/// A server that replies to a waiter, but closes the connection during each wait, does not count as
/// unreachable. Such a wait is retried indefinitely, with growing pauses.
class RetryTimer {
 public:
  /// Creates a timer with the shortest back-off. `outage_since` is the start of an outage that is
  /// already known, or `never` if no outage is known.
  explicit RetryTimer(Time outage_since = never) : outage_since_(outage_since) {}

  /// Records an attempt that failed at `now`. If the attempt made any progress, the outage is
  /// counted from `now` again. A completed wait also resets the back-off.
  void record_failure(Progress progress, Time now) {
    if (progress != Progress::none || outage_since_ == never) outage_since_ = now;
    if (progress == Progress::completed_wait) backoff_ = {};
  }

  /// Returns the time at which the operation must stop retrying: `retry_for` after the start of the
  /// outage. Call record_failure() first.
  [[nodiscard]] Time give_up_at(milliseconds retry_for) const {
    return after(outage_since_, retry_for);
  }

  /// Returns the pause before the next attempt, and lengthens the back-off for the following one.
  [[nodiscard]] milliseconds next_pause() { return backoff_.next(); }

 private:
  /// The start of the current outage, or `never` if no attempt has failed.
  Time outage_since_;
  Backoff backoff_;
};

}  // namespace redis_lock::detail
