#pragma once

#include <memory>

#include <redis_lock/detail/base/cancellation.hpp>
#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/net/connection.hpp>
#include <redis_lock/detail/protocol/monitored_wait.hpp>
#include <redis_lock/detail/protocol/slot_map.hpp>

namespace redis_lock::detail {

/// The parameters of one operation, which is a request with all its reconnects and retries: how
/// long it may take, what may cancel it, and where it goes.
struct OperationParameters {
  /// How long to keep reconnecting after a connection has failed.
  milliseconds retry_for;
  /// The caller's deadline, after which the operation stops reconnecting.
  Deadline caller_deadline = never;
  /// Lets another thread cancel the operation. May be null.
  Cancellation* cancellation = nullptr;
  /// The cluster slot of the operation's keys. It is 0 without a cluster.
  Slot slot = 0;
  /// If not null, receives the connection of the last attempt, which the caller must return to the
  /// pool. After a failure, the server may still run the commands that were sent on it.
  std::unique_ptr<Connection>* last_connection = nullptr;
  /// Monitors the operation's long BLPOP waits, or is null if they are not monitored.
  MonitoredWait* monitored_wait = nullptr;
  /// The time since which the caller has been queued after other callers that could not reach the
  /// server, or `never` if it has not been. `retry_for` counts from that time.
  Time outage_since = never;
  /// True for an operation on a lock that is held. Only those may use the reserved connection.
  bool is_for_holder = false;
  /// True if each reply is useful without the others, as in a batch of releases. The failure of an
  /// ASK target then loses only the redirected replies.
  bool has_independent_replies = false;
  /// True if the operation reserves its connection when the server lacks a reserved one. False for
  /// a release, because the Client usually holds no lock afterwards.
  bool reserves_connection = true;
  /// Replaces a shorter `retry_for` once an attempt has made Progress, as a waiter does when it
  /// finds the lock held.
  milliseconds retry_for_after_progress{0};
};

}  // namespace redis_lock::detail
