#pragma once

// The releases that a Client which uses Sentinel repeats after a failover.

#include <atomic>
#include <cstddef>
#include <deque>
#include <exception>
#include <memory>
#include <mutex>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/protocol/pending_release.hpp>

namespace redis_lock::detail {

/// The ids that a Client has released in its last few seconds of activity.
///
/// In a planned failover, the old master confirms releases for a second or more after its replica
/// was promoted. The new master never learns of them, so a lock that was held at the promotion
/// would stay taken until its lease expires. The Client cannot know which id that was. But a
/// release compares the id, so it is safe to repeat all of them. Safe to share between threads.
class RecentReleases : Pinned {
 public:
  /// Creates an empty record. Repeated releases go into `queue`, which must outlive this object.
  explicit RecentReleases(ReleaseQueue& queue) : queue_(queue) {}

  /// Returns the number of failovers so far, counted as the calls of repeat_all().
  [[nodiscard]] unsigned failover_count() const noexcept { return failover_count_; }

  /// Records a release that has been sent or queued. `lease_expired_by` is when the lease of the id
  /// has certainly expired. `failovers` is what failover_count() returned before the release was
  /// sent. If that count has changed, the old master may have confirmed the release, so it is
  /// repeated immediately.
  void add(const ReleaseTarget& target, Time lease_expired_by, unsigned failovers) noexcept try {
    const auto now = Time::clock::now();
    {
      const std::lock_guard guard{mutex_};
      while (!entries_.empty() &&
             (entries_.size() >= max_entries || entries_.front().at < now - retention_time))
        entries_.pop_front();
      entries_.push_back({target, now, lease_expired_by});
      if (failovers == failover_count_) return;
    }
    repeat({target, now, lease_expired_by});
  } catch (const std::exception&) {  // out of memory: at worst, the lock stays until it expires
  }

  /// Queues all recorded releases again, because another server has become the master. They stay
  /// recorded, because the next master may lack them too.
  void repeat_all() {
    std::deque<Entry> all;
    {
      const std::lock_guard guard{mutex_};
      ++failover_count_;
      all = entries_;
    }
    const auto now = Time::clock::now();
    for (const auto& entry : all) {
      if (now < entry.lease_expired_by) repeat(entry);
    }
  }

  /// Drops entries from the front of the record, for as long as their leases have expired.
  void drop_expired() noexcept {
    const auto now = Time::clock::now();
    const std::lock_guard guard{mutex_};
    while (!entries_.empty() && entries_.front().lease_expired_by <= now) entries_.pop_front();
  }

 private:
  struct Entry {
    ReleaseTarget target;
    Time at;                // when it was released
    Time lease_expired_by;  // when its lease has certainly expired
  };

  /// How far the record reaches back from the latest release. The leading sentinel announces a
  /// promotion after about 1 s, and the others up to 2 s later.
  static constexpr milliseconds retention_time{5000};
  /// The most releases that are recorded. Each takes about 200 bytes.
  static constexpr std::size_t max_entries = 100'000;

  /// Queues a new release for the id of `entry`. Its result is not reported.
  void repeat(const Entry& entry) {
    queue_.add(std::make_unique<PendingRelease>(new_shared<const ReleaseTarget>(entry.target),
                                                entry.lease_expired_by, false),
               never);
  }

  ReleaseQueue& queue_;
  std::mutex mutex_;           // guards entries_, and changes of failover_count_
  std::deque<Entry> entries_;  // the oldest first
  std::atomic<unsigned> failover_count_{0};
};

}  // namespace redis_lock::detail
