#pragma once

#include <map>

#include "fault_kinds.hpp"
#include "history.hpp"
#include "spans.hpp"

namespace redis_lock_test::campaign {

/// One call of a worker into the library: the `invoke` record, completed from the `result` record.
struct Operation : Record {
  Span span{};  ///< If the call never returned, the span ends when its process ended.
  bool returned = false;

  [[nodiscard]] bool has_time_limit() const {
    return what == "try_lock_for" || what == "lock_until_stop";
  }
  [[nodiscard]] bool waits() const { return what == "lock" || has_time_limit(); }
  [[nodiscard]] bool acquires() const { return waits() || what == "try_lock"; }
  [[nodiscard]] bool is_deferred() const { return what == "deferred_unlock"; }
  [[nodiscard]] bool unlocks() const { return is_deferred() || what == "unlock"; }
  [[nodiscard]] bool succeeded() const { return returned && outcome == "ok"; }
  /// Returns whether the call has reported an error.
  [[nodiscard]] bool failed() const {
    return returned && outcome != "ok" && outcome != "busy" && outcome != "cancelled";
  }
};

/// One result of expires_at().
struct Promise {
  Time at;     ///< A time just before the call.
  Time until;  ///< The time that the call returned.
};

/// A lock, a read lock or a permit, from its acquisition until its release or its process's end.
struct Hold {
  const Operation* acquisition = nullptr;
  const Operation* unlock = nullptr;  ///< Null if the holder never began to unlock.
  /// The calls of extend() that name a lease, which may be shorter or longer than the usual one.
  std::vector<const Operation*> lease_changes{};
  std::vector<const Operation*> extensions{};  ///< All calls of extend(), in their order.
  std::vector<Promise> promises{};
  const Operation* loss = nullptr;  ///< The first call that reported the lock as lost, or null.
  milliseconds lease{};             ///< The lease with which the lock was acquired.
  milliseconds longest_lease{};     ///< The longest lease that the holder has requested.
  /// The latest time until which expires_at() or owns_lock() has promised the lock to the holder.
  Time claimed_until = Time::min();
  /// Redis last granted or extended the hold between `vouched_from` and about `vouched_by`.
  Time vouched_from = Time::min(), vouched_by = Time::min();

  /// Returns the span in which no other holder may have the lock. It begins when the acquisition
  /// returns, and ends at the call of unlock() or at `claimed_until`.
  [[nodiscard]] Span certain() const {
    const auto begin = acquisition->span.end;
    return {begin, unlock ? std::min(claimed_until, unlock->span.begin) : claimed_until};
  }
};

/// One fault, from its injection until its repair.
struct Fault {
  const FaultKind* kind = nullptr;
  std::string names;  ///< The families of locks that are affected, as "a,b", or "*" for all.
  int process = 0;    ///< The worker that the fault hits, or 0 if it hits a server or a proxy.
  Span span{};

  [[nodiscard]] bool concerns(const std::string& name) const;
  /// Returns whether the fault can make the calls of the worker `worker` on the lock `name` fail.
  [[nodiscard]] bool hinders(int worker, const std::string& name) const {
    if (process != 0) return process == worker;
    return !kind->has(FaultKind::transparent) && concerns(name);
  }
};

/// An id that the HolderSampler has found to hold a lock in Redis.
struct Sighting : Record {
  Span span{};  ///< From the first reply that had the id until the last request that found it.
};

/// Returns whether `id` is that of the stand-in for `holder`. A stand-in's id ends in a mark, and
/// differs from its holder's id only in the last five characters. If `holder` is empty, as for a
/// read lock, whose id the library does not return, only the mark is checked.
[[nodiscard]] inline bool is_stand_in_of(std::string_view id, std::string_view holder) {
  constexpr std::size_t changed = 5;
  if (id.size() < changed || !id.ends_with("51de")) return false;
  return holder.empty() ||
         (holder.size() == id.size() && holder.starts_with(id.substr(0, id.size() - changed)));
}

/// The parts of a Timeline that concern one name, in the order of the Timeline.
struct LockHistory {
  milliseconds lease{};  ///< The longest lease with which the lock was acquired.
  std::vector<const Operation*> operations;
  std::vector<const Hold*> holds;
  std::vector<const Sighting*> sightings;
};

/// The records of a history, assembled into operations, holds and faults.
class Timeline {
 public:
  /// Throws std::runtime_error if the records contradict each other.
  explicit Timeline(const std::vector<Record>& records);
  Timeline(const Timeline&) = delete;  // its members point to each other
  Timeline& operator=(const Timeline&) = delete;

  Span whole{};
  std::vector<Operation> operations;         ///< Sorted by the time of the call.
  std::vector<Hold> holds;                   ///< Sorted by the time of the acquisition.
  std::vector<Fault> faults;                 ///< All but the harmless faults, by their beginning.
  std::vector<Fault> harmless_faults;        ///< Kept apart, because alone they excuse nothing.
  std::vector<Record> applied;               ///< The entries of the ledgers, in their order.
  std::vector<Sighting> sightings;           ///< One for each id and lock.
  std::vector<Record> surveys;               ///< In the order of their times.
  std::vector<Record> usages;                ///< For each process, in the order of their times.
  std::map<int, Record> ended;               ///< The end of each process, by its number.
  std::map<std::string, LockHistory> locks;  ///< For each name that an operation has used.

  /// Returns when the process ended, or Time::max() if it has not.
  [[nodiscard]] Time end_of(int process) const {
    const auto found = ended.find(process);
    return found == ended.end() ? Time::max() : found->second.at;
  }

  /// Returns the spans of the faults for which `is_wanted` is true, each prolonged by `settle`.
  template <class IsWanted>
  [[nodiscard]] Spans spans_where(IsWanted&& is_wanted, nanoseconds settle = {}) const {
    std::vector<Span> spans;
    for (const auto& fault : faults) {
      if (is_wanted(fault)) spans.push_back({fault.span.begin, fault.span.end + settle});
    }
    return Spans{std::move(spans)};
  }
  /// Returns the spans of the faults that concern the lock `name` and have `effect`.
  [[nodiscard]] Spans spans_with(FaultKind::Effect effect, const std::string& name) const {
    return spans_where(
        [&](const Fault& fault) { return fault.kind->has(effect) && fault.concerns(name); });
  }

 private:
  void read_operations(const std::vector<Record>& records);
  void read_faults(const std::vector<Record>& records);
  void find_holds(const std::vector<Record>& records);
  void group_by_lock();
};

}  // namespace redis_lock_test::campaign
