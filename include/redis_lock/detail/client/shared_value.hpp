#pragma once

// How the callers of one process share a Cache value that is missing in Redis.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <new>
#include <string>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/gate.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/base/system_condition.hpp>
#include <redis_lock/detail/base/thread.hpp>
#include <redis_lock/detail/lock/queue_outage.hpp>

namespace redis_lock::detail {

/// One caller's handle on what all callers in this process that need the same Cache value share.
///
/// They share the wait: callers queue, and only the one at the front waits at the server. Otherwise
/// the server would copy the value through Lua for each caller, all at the same moment. The front
/// caller leaves when it has the value or the lock. If it has the lock, the next caller waits at
/// the server while the value is computed, and takes over if the lease expires.
///
/// They also share the computation, which matters for callers that compute without the lock, after
/// CacheTerms::max_wait or while Redis is unreachable.
///
/// A caller may have started after Cache::invalidate() returned, while an old value was still on
/// its way. So a result goes only to callers that started before it was read or computed. If
/// callers arrive while the front caller waits at the server, the first of them reads the value
/// once more, and shares it with the rest.
class SharedValue : Pinned {
 public:
  /// A value that one caller has obtained, and the callers that may use it.
  class Result {
   public:
    /// Returns the value if it is recent enough for a call that began at `called`, or else null.
    [[nodiscard]] std::shared_ptr<const std::string> value_for(Time called) const noexcept {
      return called < fresh_as_of_ ? value_ : nullptr;
    }
    /// Keeps a copy of `value`, unless a more recent value is kept already. `value` must reflect
    /// every change that was made to its source before `fresh_as_of`.
    void store_if_newer(const std::string& value, Time fresh_as_of) noexcept try {
      if (fresh_as_of <= fresh_as_of_) return;
      value_ = std::make_shared<const std::string>(value);
      fresh_as_of_ = fresh_as_of;
    } catch (const std::bad_alloc&) {  // the next caller obtains the value itself
    }

   private:
    std::shared_ptr<const std::string> value_;
    Time fresh_as_of_ = Time::min();
  };

  /// The callers that wait for the value in Redis. The gate guards the other members.
  struct Queue {
    Gate gate;
    Result latest_read;
    QueueOutage outage;
  };

  /// Joins the callers of the value that `identity` names: see ValueLock::value_identity().
  explicit SharedValue(const std::string& identity) {
    const std::lock_guard guard{table_.mutex};
    entry_ = table_.entries.try_emplace(identity).first;
    ++entry_->second.caller_count;
    arrival_number_ = ++entry_->second.arrival_count;
  }
  ~SharedValue() {
    const std::lock_guard guard{table_.mutex};
    auto& entry = entry_->second;
    if (entry.computing.erase(arrival_number_) > 0) entry.computation_ended.notify_all();
    if (--entry.caller_count == 0) table_.entries.erase(entry_);
  }

  [[nodiscard]] Queue& queue() const noexcept { return entry_->second.queue; }

  /// Returns the value for a call that began at `called`, either from another caller's computation
  /// or from `compute`. Call it at most once. This caller computes in either of two cases:
  ///
  /// - No computation is running that this caller awaits: see awaits_until().
  /// - `holds_lock()` returns true, so that this caller has to store the value.
  ///
  /// If `compute` throws, its caller gets the exception, and the next caller computes.
  [[nodiscard]] std::string compute_or_await(Time called, const FunctionRef<bool()>& holds_lock,
                                             milliseconds max_wait,
                                             const FunctionRef<std::string()>& compute) {
    auto& entry = entry_->second;
    const bool began_with_lock = holds_lock();
    max_wait_ = std::max(max_wait, milliseconds::zero());
    std::unique_lock guard{table_.mutex};
    while (!began_with_lock) {
      if (const auto value = entry.latest_computed.value_for(called)) {
        guard.unlock();  // other callers need not wait for the copy
        return *value;
      }
      auto give_up_at = Time::min();
      for (const auto& [arrival_number, other] : entry.computing)
        give_up_at = std::max(give_up_at, awaits_until(arrival_number, other));
      if (Time::clock::now() >= give_up_at) break;
      wait_until(entry.computation_ended, guard, give_up_at);
    }
    const auto began_at = Time::clock::now();
    entry.computing.emplace(arrival_number_, Computation{max_wait_, began_at});
    guard.unlock();
    auto value = compute();
    // Every writer of the source holds the lock, so under the lock the source has not changed.
    const auto fresh_as_of = began_with_lock && holds_lock() ? Time::clock::now() : began_at;
    guard.lock();
    entry.latest_computed.store_if_newer(value, fresh_as_of);
    return value;
  }

 private:
  /// What other callers need to know of a caller that computes. It is a copy, because the stack of
  /// a suspended fiber may be moved or freed.
  struct Computation {
    milliseconds max_wait;
    Time began_at;
  };

  /// Returns the time until which this caller waits for the running computation `other`, whose
  /// caller has the number `arrival_number`.
  [[nodiscard]] Time awaits_until(std::uint64_t arrival_number, const Computation& other) const {
    // Callers whose max_wait is 0 wait only for each other. Otherwise they would all compute at
    // the same time.
    if (max_wait_ == milliseconds::zero()) return other.max_wait == max_wait_ ? never : Time::min();
    // Later callers with a shorter max_wait may keep overtaking this one, and keep failing. If each
    // of them restarted the wait, it would never end.
    const bool has_overtaken = arrival_number > arrival_number_ && other.max_wait < max_wait_;
    return has_overtaken ? Time::min() : after(other.began_at, max_wait_);
  }

  /// What the callers of one value share. Table::mutex guards all but `queue`.
  struct Entry {
    std::size_t caller_count = 0;  // the last one erases the entry
    Queue queue;
    std::uint64_t arrival_count = 0;                 // the number of callers that have ever joined
    std::map<std::uint64_t, Computation> computing;  // by the arrival number of the caller
    Result latest_computed;
    ConditionVariable computation_ended;
  };
  struct Table {
    std::mutex mutex;
    std::map<std::string, Entry> entries;
  };

  Table& table_ = process_singleton<Table>();
  std::map<std::string, Entry>::iterator entry_;
  std::uint64_t arrival_number_ = 0;
  milliseconds max_wait_{};  // never negative
};

}  // namespace redis_lock::detail
