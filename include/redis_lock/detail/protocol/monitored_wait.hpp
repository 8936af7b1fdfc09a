#pragma once

#include <string_view>

#include <redis_lock/detail/base/deadline.hpp>

namespace redis_lock::detail {

/// Interface between a waiter that is blocked in BLPOP and the WaitMonitor, which detects a crashed
/// holder or a dead connection for that waiter.
class MonitoredWait {
 public:
  /// Starts to monitor a BLPOP after which the waiter requests the lock under `id`. `left` is the
  /// remaining time of the holder's lease. Returns false if the wait cannot be monitored, because
  /// no thread can be started or the process is out of memory.
  [[nodiscard]] virtual bool begin(std::string_view id, milliseconds left) noexcept = 0;
  /// Stops monitoring. Does nothing if the wait is not being monitored.
  virtual void end() noexcept = 0;
  /// Returns the time until which the waiter may stay blocked before it calls this function again.
  /// If that time is not later than `now`, the waiter must abort its BLPOP.
  [[nodiscard]] virtual Time may_stay_blocked_until(Time now) const noexcept = 0;

 protected:
  ~MonitoredWait() = default;
};

}  // namespace redis_lock::detail
