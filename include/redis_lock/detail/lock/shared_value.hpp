#pragma once

// How the callers of one process share a Cache value that is missing in Redis.

#include <condition_variable>
#include <cstddef>
#include <map>
#include <memory>
#include <mutex>
#include <new>
#include <string>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/gate.hpp>
#include <redis_lock/detail/base/ownership.hpp>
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
  }
  ~SharedValue() {
    const std::lock_guard guard{table_.mutex};
    auto& entry = entry_->second;
    if (is_counted_as_computing_) {
      --entry.computing_callers;
      if (has_zero_wait_) --entry.computing_with_zero_wait;
      entry.computation_ended.notify_all();
    }
    if (--entry.caller_count == 0) table_.entries.erase(entry_);
  }

  [[nodiscard]] Queue& queue() const noexcept { return entry_->second.queue; }

  /// Returns the value for a call that began at `called`, either from another caller's computation
  /// or from `compute`. Call it at most once. This caller computes if any of the following holds:
  ///
  /// - No other computation of the value is running.
  /// - `max_wait` is positive, and the latest computation has outlasted it.
  /// - `max_wait` is not positive, and no other caller with such a `max_wait` is computing. Without
  ///   the second condition, all callers that do not wait would compute at the same time.
  /// - `holds_lock()` returns true, so that this caller has to store the value.
  ///
  /// If `compute` throws, its caller gets the exception, and the next caller computes.
  [[nodiscard]] std::string compute_or_await(Time called, const FunctionRef<bool()>& holds_lock,
                                             milliseconds max_wait,
                                             const FunctionRef<std::string()>& compute) {
    auto& entry = entry_->second;
    const bool began_with_lock = holds_lock();
    has_zero_wait_ = max_wait <= max_wait.zero();
    const auto& awaited_count =
        has_zero_wait_ ? entry.computing_with_zero_wait : entry.computing_callers;
    std::unique_lock guard{table_.mutex};
    while (!began_with_lock) {
      if (const auto value = entry.latest_computed.value_for(called)) {
        guard.unlock();  // other callers need not wait for the copy
        return *value;
      }
      const auto give_up_at = has_zero_wait_ ? never : after(entry.latest_began_at, max_wait);
      if (awaited_count == 0 || Time::clock::now() >= give_up_at) break;
      entry.computation_ended.wait_until(guard, clamp_for_wait(give_up_at));
    }
    const auto begun = Time::clock::now();
    entry.latest_began_at = begun;
    ++entry.computing_callers;
    if (has_zero_wait_) ++entry.computing_with_zero_wait;
    is_counted_as_computing_ = true;
    guard.unlock();
    auto value = compute();
    // Every writer of the source holds the lock, so under the lock the source has not changed.
    const auto fresh_as_of = began_with_lock && holds_lock() ? Time::clock::now() : begun;
    guard.lock();
    entry.latest_computed.store_if_newer(value, fresh_as_of);
    return value;
  }

 private:
  /// What the callers of one value share. Table::mutex guards all but `queue`.
  struct Entry {
    std::size_t caller_count = 0;  // the last one erases the entry
    Queue queue;
    std::size_t computing_callers = 0;         // the number of callers that are computing
    std::size_t computing_with_zero_wait = 0;  // how many computing callers have a max_wait of 0
    Time latest_began_at{};                    // when the latest computation began
    Result latest_computed;
    std::condition_variable computation_ended;
  };
  struct Table {
    std::mutex mutex;
    std::map<std::string, Entry> entries;
  };

  Table& table_ = process_singleton<Table>();
  std::map<std::string, Entry>::iterator entry_;
  bool is_counted_as_computing_ = false;  // this caller is counted in Entry::computing_callers
  bool has_zero_wait_ = false;            // this caller's max_wait is not positive
};

}  // namespace redis_lock::detail
