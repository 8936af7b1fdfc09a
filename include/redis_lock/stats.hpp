// SPDX-License-Identifier: BSD-2-Clause
#pragma once

#include <redis_lock/detail/base/hide_macros.hpp>

#include <chrono>
#include <cstdint>

namespace redis_lock {

/// Statistics of the locks and semaphores of one Client in this process, since the Client was
/// created: see Client::stats(). A QuorumLock is counted in the Client of its first node, except
/// for `reconnects`, which are counted in the Client of each node. Each event is counted once, by
/// the call or thread that notices it:
///
///     acquired = released + lost + abandoned + held now
///
/// `total_wait` and `total_hold` each start again from zero when they would exceed 292 years. With
/// 1,000 locks held at all times, that takes 106 days. Treat a decrease as a reset of the counter.
struct Stats {
  /// Calls that acquired a lock, including by a hand-off from another thread of this process
  /// (Options::local_handoffs).
  std::uint64_t acquired = 0;
  /// Of the calls that acquired or timed out, those that first found the lock held by another
  /// holder.
  std::uint64_t contended = 0;
  /// Calls that gave up because the lock was not free by their deadline. This includes a try_lock()
  /// that found the lock held.
  std::uint64_t timed_out = 0;
  /// Locks that unlock() or ~Lock() released or handed off. With Options::deferred_unlock they are
  /// counted when the reply is read.
  std::uint64_t released = 0;
  /// Extensions of leases, by the background thread or extend().
  std::uint64_t renewed = 0;
  /// Renewals that failed, because Redis was unreachable or refused them. More than a few in a row
  /// warn of a coming loss.
  std::uint64_t renewals_failed = 0;
  /// Locks that were lost while they were held: the lease expired, or the key was deleted or taken.
  /// If this is not 0, find out why.
  std::uint64_t lost = 0;
  /// Locks whose release has failed, for example because Redis was unreachable or refused it. They
  /// become free at the latest when their leases expire.
  std::uint64_t abandoned = 0;
  /// Connections that were opened to replace a broken one, or one that the server closed. A wait
  /// that is stopped or cancelled closes its own connection, which does not count.
  std::uint64_t reconnects = 0;
  /// Total time from the call to the acquisition, of all calls that acquired.
  std::chrono::nanoseconds total_wait{};
  /// Longest time from the call to the acquisition, of all calls that acquired.
  std::chrono::nanoseconds longest_wait{};
  /// Total time from the acquisition to its end, of all acquisitions that ended. With
  /// Options::local_handoffs, each thread's turn counts separately, accurate to a few milliseconds.
  std::chrono::nanoseconds total_hold{};
  /// Longest time from the acquisition to its end, measured as for total_hold.
  std::chrono::nanoseconds longest_hold{};
  /// Calls that ended without the lock because of an error, such as an unreachable Redis. Each such
  /// call throws, or sets a std::error_code. A Cache may compute the value instead.
  std::uint64_t failed = 0;
};

}  // namespace redis_lock

#include <redis_lock/detail/base/restore_macros.hpp>
