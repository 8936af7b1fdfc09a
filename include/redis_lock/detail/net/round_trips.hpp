#pragma once

// The round-trip times from which a Client chooses its reply timeouts.

#include <algorithm>
#include <array>
#include <atomic>
#include <chrono>
#include <cstddef>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/ownership.hpp>

namespace redis_lock::detail {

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
