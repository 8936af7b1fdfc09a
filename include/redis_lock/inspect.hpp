// SPDX-License-Identifier: BSD-2-Clause
#pragma once

#include <redis_lock/detail/base/hide_macros.hpp>

#include <chrono>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include <redis_lock/client.hpp>

namespace redis_lock {

/// The kind of lock that a holder has.
enum class LockKind : unsigned char {
  lock,     ///< a Lock
  writing,  ///< the write lock of a SharedLock, even while it waits for readers to leave
  reading,  ///< one read lock of a SharedLock
  permit    ///< one permit of a Semaphore
};

/// One held lock, read lock or permit, as it is stored in Redis.
struct HeldLock {
  std::string name{};   ///< name, without the prefix of its key
  std::string owner{};  ///< id of the holder, any bytes: see Options::id_prefix
  /// Remaining time of the lease, by the clock of the server. Empty if the lock has no expiry.
  std::optional<std::chrono::milliseconds> time_left{};
  LockKind kind = LockKind::lock;  ///< what is held
  /// Whether this is a stand-in, which keeps others out for a holder that has lost its lock in a
  /// restart or a failover of Redis, and may still be working: see docs/restarts.md.
  bool is_stand_in = false;
};

/// Returns all held locks whose key begins with `key_prefix`, sorted by name. It is not a snapshot
/// of one instant. With the default `key_prefix`, also returns the writers and readers of every
/// SharedLock and the permits of every Semaphore, one entry for each holder.
///
/// Finds the keys with SCAN, which examines about a thousand keys per round trip. Blocks until it
/// has scanned the whole keyspace, but does not block the servers. On a cluster it scans all
/// masters, including new ones. If slots move during that time, it scans again, up to five times. A
/// name that the library turned into a hash tag is returned as it was given to the Lock.
///
/// After a lost connection, the scan of that server starts again. If the scan cannot be completed,
/// for example because slots keep moving, the call throws Error.
///
/// These keys are not listed:
/// - other keys that are not strings;
/// - the keys of a SharedLock or Semaphore that this Redis user may not read;
/// - keys that begin with `fence_prefix`, or the default prefixes of signals, fencing tokens, Cache
///   and call_once(), unless `key_prefix` begins with the same prefix;
/// - on a cluster, keys without a hash tag, because every lock key has one there.
///
/// Throws Error, as Lock does when Redis is unreachable. Throws std::invalid_argument if
/// `key_prefix` is empty, as every string would be listed, or begins with a prefix of fencing
/// tokens.
[[nodiscard]] std::vector<HeldLock> held_locks(Client client,
                                               const std::string& key_prefix = "lock:",
                                               const std::string& fence_prefix = "lock-fence:");

/// Calls `each` once for every lock that the other overload would return, as soon as the lock is
/// found, in no particular order. `each` runs in the calling thread with no mutex held, and may
/// take any time, but the scan starts again if the server closes its idle connection meanwhile.
/// Throws what the other overload throws, possibly after some calls of `each`. Also throws what
/// `each` throws, and std::invalid_argument if `each` is null.
void held_locks(Client client, const std::function<void(const HeldLock&)>& each,
                const std::string& key_prefix = "lock:",
                const std::string& fence_prefix = "lock-fence:");

/// Returns the holders of the lock with this name, sorted by id. For LockKind::permit, these are
/// the permits of the Semaphore. For LockKind::lock, it is the holder of the Lock. For the other
/// kinds, they are the writer and the readers of the SharedLock. Blocks for one round trip. Throws
/// Error, as Lock does when Redis is unreachable. Throws std::invalid_argument if `name` is empty.
[[nodiscard]] std::vector<HeldLock> holders(Client client, const std::string& name, LockKind kind);

/// Returns the lock of this name, or nothing if it is free. Blocks for one round trip. Throws
/// Error, as Lock does when Redis is unreachable. Throws std::invalid_argument if `name` is empty.
[[nodiscard]] std::optional<HeldLock> held_lock(Client client, const std::string& name,
                                                const std::string& key_prefix = "lock:");

}  // namespace redis_lock

#ifndef REDIS_LOCK_SEPARATE_COMPILATION
#include <redis_lock/detail/impl/inspect.hpp>
#endif

#include <redis_lock/detail/base/restore_macros.hpp>
