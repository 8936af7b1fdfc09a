#pragma once

#include <atomic>
#include <optional>
#include <utility>

#include <redis_lock/detail/protocol/acquire_attempt.hpp>
#include <redis_lock/detail/protocol/commands.hpp>
#include <redis_lock/detail/protocol/lock_commands.hpp>

namespace redis_lock::detail {

/// The release of a caller's previous acquisition, which was sent without waiting for its reply.
///
/// The connection of that release may have failed, so that the caller would wait for its own old
/// id. If the first attempt of an Acquisition finds the lock taken, whoever holds it, the second
/// attempt therefore resends the release. Mutual exclusion does not depend on this class.
class PreviousRelease {
 public:
  /// Records the unconfirmed `release`. `may_be_freed_by_resend` is set to true before a resend. It
  /// is set back to false if the reply shows that the resend has freed nothing, and there was no
  /// earlier resend.
  void set(const ScriptCall& release, std::atomic<bool>& may_be_freed_by_resend) noexcept {
    release_ = release;
    may_be_freed_by_resend_ = &may_be_freed_by_resend;
  }

  /// Returns true from set() until the first attempt has its replies.
  [[nodiscard]] bool is_pending() const noexcept { return release_.has_value(); }

  /// Called before `attempt` is sent on a new connection. A resend in it may already have run on
  /// the connection that has failed.
  void on_new_connection(const AcquireAttempt& attempt) noexcept {
    if (attempt.release_to_resend) earlier_resend_may_have_freed_ = true;
  }

  /// Handles the `replies` to `attempt`, whose outcome was `grant`. If the release must be resent,
  /// adds it to `attempt` and returns true. That happens at most once.
  [[nodiscard]] bool plan_resend(AcquireAttempt& attempt, const Replies& replies,
                                 AcquireAttempt::Grant grant) {
    const auto& freed = replies[attempt.release_reply_index];
    if (attempt.release_to_resend) {
      const bool has_freed = enum_of(freed, ScriptResult::gone) == ScriptResult::ok;
      *may_be_freed_by_resend_ = has_freed || earlier_resend_may_have_freed_;
    }
    attempt.release_to_resend = std::exchange(release_, std::nullopt);
    if (grant != AcquireAttempt::Grant::refused) attempt.release_to_resend.reset();
    // Set the flag before the resend. If the resent release frees the lock, the original release
    // finds the lock gone, and its reply may be read first, because it uses another connection.
    if (attempt.release_to_resend)
      earlier_resend_may_have_freed_ = may_be_freed_by_resend_->exchange(true);
    return attempt.release_to_resend.has_value();
  }

 private:
  std::optional<ScriptCall> release_;
  std::atomic<bool>* may_be_freed_by_resend_ = nullptr;
  /// True if an earlier resend of the previous release may have freed the lock: one by an earlier
  /// acquisition, or one whose reply was lost. The latest resend then finds nothing to free.
  bool earlier_resend_may_have_freed_ = false;
};

}  // namespace redis_lock::detail
