// SPDX-License-Identifier: BSD-2-Clause
#pragma once

#include <redis_lock/detail/base/hide_macros.hpp>

#include <chrono>
#include <string_view>
#include <system_error>

#include <redis_lock/detail/base/config.hpp>

namespace redis_lock {

/// Reason why a lock was lost, as far as its holder can know.
enum class LossReason {
  none,         ///< the lock was not lost
  unreachable,  ///< the lease expired because automatic renewals got no reply or were refused
  taken,        ///< the key holds the id of another holder
  gone,         ///< the key was deleted, evicted, or lost with the data of a server
  max_hold,     ///< the lease expired after the lock was held for longer than Options::max_hold
  expired       ///< the lease expired: it was not renewed, or the process was paused
};

/// Step in the life of one acquisition, for Options::on_event. Every acquisition ends in exactly
/// one of released, lost and abandoned.
struct Event {
  /// Kinds of steps.
  enum class Kind {
    acquired,  ///< a call acquired the lock
    renewed,   ///< the background thread or extend() extended the lease
    /// unlock() or ~Lock() released the lock, or handed it off (Options::local_handoffs)
    released,
    lost,            ///< the lock was lost while it was held: see LossReason
    abandoned,       ///< the release has failed, so the lock may stay until it expires
    renewal_failed,  ///< the background thread could not extend the lease, and will retry
  };

  Kind kind = Kind::acquired;  ///< which step this event reports
  /// Name of the lock. Valid during the call only.
  std::string_view name{};
  /// Id of the acquisition. Valid during the call only.
  std::string_view id{};
  /// For `acquired`, how long the call waited. For the other kinds, how long the lock has been
  /// held.
  std::chrono::nanoseconds duration{};
  /// For `lost`, the reason of the loss. For the other kinds, LossReason::none.
  LossReason reason = LossReason::none;
  /// The errc of the latest renewal, if the kind is `renewal_failed`, or `lost` with the reason
  /// `unreachable`. Otherwise no error is set.
  std::error_code error{};
  /// For `renewal_failed`, describes what failed, with the server's own message if there is one,
  /// and for a QuorumLock with the failing nodes. For `lost`, describes the reason. Empty for the
  /// other kinds. Never contains a password. Valid during the call only.
  std::string_view message{};
  /// The time since which all renewals have failed, if the kind is `renewal_failed`, or `lost` with
  /// the reason `unreachable`. Otherwise time_point{}.
  std::chrono::steady_clock::time_point failing_since{};
};

/// Describes an attempt to lock that ended without the lock, for Options::on_wait_ended.
struct EndedWait {
  /// Reasons why an attempt can end without the lock.
  enum class Kind {
    timed_out,  ///< the lock was not free by the deadline; for try_lock(), it was held
    cancelled,  ///< stop was requested, or the thread was cancelled
    failed      ///< the call throws an error
  };

  Kind kind = Kind::timed_out;  ///< why the attempt ended
  /// Name of the lock. Valid during the call only.
  std::string_view name{};
  /// How long the call has lasted.
  std::chrono::nanoseconds duration{};
  /// For `failed`, the code of the error. For the other kinds, no error is set.
  std::error_code error{};
  /// For `failed`, the text of the error. Empty for the other kinds. Never contains a password.
  /// Valid during the call only.
  std::string_view message{};
};

}  // namespace redis_lock

#include <redis_lock/detail/base/restore_macros.hpp>
