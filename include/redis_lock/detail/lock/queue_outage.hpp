#pragma once

// How callers that queue within one process share the failure of the caller at the front.

#include <exception>
#include <optional>
#include <utility>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/failure.hpp>

namespace redis_lock::detail {

/// Remembers the latest outage that made the caller at the front of a Gate give up.
///
/// Only that caller talks to Redis. If each of the callers after it then waited for the same
/// timeouts, the last one would fail after the sum of them all. So the time in the queue counts
/// against a caller's own retry_for: a caller that has spent all of it fails immediately with the
/// same Failure, and any other caller retries for the rest.
///
/// The Gate guards this object.
class QueueOutage {
 public:
  /// Records that the caller at the front has given up now with `failure`, and replaces any earlier
  /// record. Also computes which of the queued callers have no time left, so that
  /// retry_start_or_throw() throws a copy of `failure` for them. Records no outage if the process
  /// is out of memory.
  ///
  /// `entered` is the time at which the caller reached the front. `retry_for` is how long it was
  /// allowed to retry. `since` is the time from which that allowance was counted, or `never` if it
  /// was counted from `entered`.
  void record(const Failure& failure, Time entered, Time since, milliseconds retry_for) noexcept
      try {
    clear();
    failed_at_ = Time::clock::now();
    retry_for_ = retry_for;
    // An unresponsive server can end a call before retry_for has elapsed: see
    // retries_unresponsive_server(). Then all callers that were queued during the whole attempt
    // have waited as long.
    const bool is_early = failed_at_ < after(since == never ? entered : since, retry_for);
    out_of_time_if_called_by_ = is_early ? entered : failed_at_ - retry_for;
    failure_.emplace(failure.deep_copy());
  } catch (const std::exception&) {  // out of memory: the next caller finds the outage itself
  }

  /// Copies the outage that `other`, the record of another queue, holds. Does nothing if it has
  /// none.
  void copy_from(const QueueOutage& other) {
    if (!other.failure_) return;
    auto failure = other.failure_->deep_copy();
    *this = other;
    failure_ = std::move(failure);
  }

  /// Forgets the outage, because Redis has replied.
  void clear() noexcept { failure_.reset(); }

  [[nodiscard]] bool is_recorded() const noexcept { return failure_.has_value(); }

  /// Applies the outage to the next caller at the front, whose call began at `called`. Throws the
  /// Failure if that caller has no time left. Otherwise returns the time from which its `retry_for`
  /// counts, or `never` if the outage does not concern it.
  [[nodiscard]] Time retry_start_or_throw(Time called, milliseconds retry_for) const {
    if (!failure_ || called > failed_at_ || retry_for > retry_for_) return never;
    if (called <= out_of_time_if_called_by_) throw failure_->deep_copy();
    return called;
  }

 private:
  std::optional<Failure> failure_;   // nothing if no outage is known
  Time failed_at_{};                 // when the caller at the front gave up
  Time out_of_time_if_called_by_{};  // calls that began by this time have no time left
  /// The retry_for of the caller that gave up. A caller with a longer one ignores the outage.
  milliseconds retry_for_{};
};

}  // namespace redis_lock::detail
