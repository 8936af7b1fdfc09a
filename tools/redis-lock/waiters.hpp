#pragma once

#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include <redis_lock/inspect.hpp>

#include "target.hpp"

namespace redis_lock_command {

/// The kind and name of a lock that clients wait for. LockKind::reading stands for both sides of a
/// SharedLock, because readers and writers wait in one queue.
using AwaitedLock = std::pair<redis_lock::LockKind, std::string>;
/// The number of waiting clients for each lock. A lock without an entry has no waiters.
using WaiterCounts = std::map<AwaitedLock, std::size_t>;
/// Counts the clients that wait for each lock. If that is not possible, returns nothing and stores
/// the reason in `failure_reason`.
///
/// Redis does not report on which key a client is blocked. If CLIENT LIST shows no client blocked
/// in BLPOP, there are no waiters. Otherwise this function starts MONITOR, which costs the server
/// throughput, and wakes all waiters. It then watches until it has seen every blocked client queue
/// again. That may change the order of the waiters. Outside a namespace, the count fails if a
/// blocked client is not seen to queue again, for example because it waits for something other than
/// a lock.
[[nodiscard]] std::optional<WaiterCounts> count_waiters(const Target& target,
                                                        std::string& failure_reason);

/// One line of MONITOR: `1700000000.123456 [0 127.0.0.1:4711] "BLPOP" "key" "3"`.
struct MonitoredCommand {
  int database = 0;
  std::string address;
  std::vector<std::string> words;
};
/// Parses one line of MONITOR output. Returns nothing if the line has another form.
[[nodiscard]] std::optional<MonitoredCommand> parse_monitor_line(std::string_view line);

/// Returns the addresses of the clients of `database` that the output of CLIENT LIST shows as
/// blocked in BLPOP.
[[nodiscard]] std::vector<std::string> blocked_clients(const std::string& client_list,
                                                       int database);

}  // namespace redis_lock_command
