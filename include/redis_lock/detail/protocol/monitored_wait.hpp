#pragma once

#include <functional>
#include <string_view>

#include <redis_lock/detail/base/deadline.hpp>

namespace redis_lock::detail {

/// Interface between a waiter that is blocked in BLPOP and the WaitMonitor, which detects a crashed
/// holder or a dead connection for that waiter. EntryPoints explains the use of std::invoke().
class MonitoredWait {
 public:
  /// Starts to monitor a BLPOP after which the waiter requests the lock under `id`. `left` is the
  /// remaining time of the holder's lease. Returns false if the wait cannot be monitored, because
  /// no thread can be started or the process is out of memory.
  [[nodiscard]] bool begin(std::string_view id, milliseconds left) noexcept {
    return std::invoke(&MonitoredWait::do_begin, this, id, left);
  }
  /// Stops monitoring. Does nothing if the wait is not being monitored.
  void end() noexcept { std::invoke(&MonitoredWait::do_end, this); }
  /// Returns the time until which the waiter may stay blocked before it calls this function again.
  /// If that time is not later than `now`, the waiter must abort its BLPOP.
  [[nodiscard]] Time may_stay_blocked_until(Time now) const noexcept {
    return std::invoke(&MonitoredWait::do_may_stay_blocked_until, this, now);
  }

 protected:
  ~MonitoredWait() = default;
  virtual bool do_begin(std::string_view id, milliseconds left) noexcept = 0;
  virtual void do_end() noexcept = 0;
  [[nodiscard]] virtual Time do_may_stay_blocked_until(Time now) const noexcept = 0;
};

}  // namespace redis_lock::detail
