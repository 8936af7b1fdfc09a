#pragma once

// What a Client records about its locks and servers: Counters for stats(), and RoundTrips for
// choosing reply timeouts.

#include <algorithm>
#include <array>
#include <atomic>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <mutex>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/event.hpp>
#include <redis_lock/stats.hpp>

namespace redis_lock::detail {

using std::chrono::nanoseconds;

/// The counters from which Client::stats() takes its snapshot. Safe to share between threads.
class Counters : Pinned {
 public:
  /// Counts an acquisition that took the time `waited`. `contended` is true if another acquisition
  /// held or wanted the lock.
  void acquired(nanoseconds waited, bool contended) noexcept {
    const std::lock_guard guard{mutex_};
    ++stats_.acquired;
    if (contended) ++stats_.contended;
    add(waited, stats_.total_wait, stats_.longest_wait);
  }
  /// Counts a wait that reached its deadline without the lock. `contended` is true if another
  /// acquisition held or wanted the lock.
  void timed_out(bool contended) noexcept {
    const std::lock_guard guard{mutex_};
    ++stats_.timed_out;
    if (contended) ++stats_.contended;
  }
  /// Counts an acquisition that ended with an error.
  void failed() noexcept { increment(&Stats::failed); }

  /// Counts a successful renewal or extension of a lease.
  void renewed() noexcept { increment(&Stats::renewed); }

  void renewal_failed() noexcept { increment(&Stats::renewals_failed); }

  /// Records that a connection has failed, so that the next new one counts as a reconnect.
  void connection_failed() noexcept {
    const std::lock_guard guard{mutex_};
    ++unreplaced_connections_;
  }
  /// Counts a reconnect if a connection that has failed is not replaced yet.
  void connection_opened() noexcept {
    const std::lock_guard guard{mutex_};
    if (unreplaced_connections_ == 0) return;
    --unreplaced_connections_;
    ++stats_.reconnects;
  }
  /// Counts the end of a lease, and adds `held` to the total and the longest hold time. `how` is
  /// released, lost or abandoned, and selects the counter.
  void lease_ended(Event::Kind how, nanoseconds held) noexcept {
    const std::lock_guard guard{mutex_};
    ++(how == Event::Kind::released ? stats_.released
       : how == Event::Kind::lost   ? stats_.lost
                                    : stats_.abandoned);
    add(held, stats_.total_hold, stats_.longest_hold);
  }

  /// Returns a consistent copy of all counters. Does not reset them.
  [[nodiscard]] Stats snapshot() const noexcept {
    const std::lock_guard guard{mutex_};
    return stats_;
  }

 private:
  void increment(std::uint64_t Stats::*what) noexcept {
    const std::lock_guard guard{mutex_};
    ++(stats_.*what);
  }
  /// Adds `time` to the total `sum`, and raises the maximum `most` to `time` if that is longer.
  static void add(nanoseconds time, nanoseconds& sum, nanoseconds& most) noexcept {
    sum += std::max(time, nanoseconds::zero());  // a coarse clock can yield a negative duration
    most = std::max(most, time);
  }

  mutable std::mutex mutex_;  // guards all below
  Stats stats_;
  std::uint64_t unreplaced_connections_ = 0;
};

/// The last 16 round-trip times of one server, including those of connecting. They show how long a
/// working server needs to reply. Safe to share between threads.
class RoundTrips : Pinned {
 public:
  /// Records a round-trip time. If the record is full, the new time replaces the oldest.
  void add(Time::duration took) noexcept {
    auto& oldest = samples_[count_.fetch_add(1, std::memory_order_relaxed) % samples_.size()];
    oldest.store(took, std::memory_order_relaxed);
  }
  /// Returns the longest recorded time, or zero if there is none.
  [[nodiscard]] Time::duration longest() const noexcept {
    auto longest = Time::duration::zero();
    for (const auto& each : samples_)
      longest = std::max(longest, each.load(std::memory_order_relaxed));
    return longest;
  }
  /// Returns the shortest recorded time, or zero if there is none.
  [[nodiscard]] Time::duration shortest() const noexcept {
    auto shortest = samples_.front().load(std::memory_order_relaxed);  // filled first
    for (const auto& each : samples_) {
      const auto took = each.load(std::memory_order_relaxed);
      if (took > took.zero()) shortest = std::min(shortest, took);
    }
    return shortest;
  }
  /// Returns how long to wait for a reply from a working server: four times longest(), but at least
  /// `least`, which allows for a briefly busy server. The result never exceeds `most`.
  [[nodiscard]] milliseconds reply_timeout(milliseconds most,
                                           milliseconds least = milliseconds{500}) const noexcept {
    return std::min(most, std::max(std::chrono::ceil<milliseconds>(4 * longest()), least));
  }

 private:
  std::array<std::atomic<Time::duration>, 16> samples_{};
  std::atomic<std::size_t> count_{0};
};

}  // namespace redis_lock::detail
