#pragma once

#include <chrono>
#include <memory>
#include <optional>
#include <string>
#include <system_error>

#include <redis_lock/detail/base/cancellation.hpp>
#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/lock/lock_state.hpp>
#include <redis_lock/detail/lock/single_server.hpp>
#include <redis_lock/lock.hpp>
#include <redis_lock/semaphore.hpp>

#include "marker.hpp"
#include "run.hpp"
#include "signals.hpp"
#include "target.hpp"

namespace redis_lock_command {

/// A Lock or a Semaphore with a wait that has both a time limit and a cancellation.
template <class Base>
class Cancellable : public Base {
 public:
  using Base::Base;
  using Base::state;

  /// Waits like try_lock_for(), but returns false as soon as `cancellation` is requested.
  [[nodiscard]] bool try_lock_unless_cancelled(std::chrono::milliseconds limit,
                                               redis_lock::detail::Cancellation& cancellation) {
    const auto deadline = redis_lock::detail::after(redis_lock::detail::Clock::now(), limit);
    return this->state().acquire("lock", deadline, deadline, &cancellation);
  }
};

/// The lock or permit to wait for. Exactly one of the three pointers is set.
struct LockOrPermit {
  std::shared_ptr<Cancellable<redis_lock::Lock>> lock;         // for `run`
  std::shared_ptr<Cancellable<redis_lock::Semaphore>> permit;  // for `run --slots`
  std::shared_ptr<InspectableOnce> once;                       // for `once`

  /// Returns the lock of `run` or `once`. Must not be called for a permit.
  [[nodiscard]] redis_lock::Lock& as_lock() const {
    if (once) return *once;
    return *lock;
  }
  /// Calls `use` with the lock or the permit.
  template <class Use>
  auto visit(const Use& use) const {
    return permit ? use(*permit) : use(as_lock());
  }
  /// Returns the library's state of the lock or the permit, which knows the reasons for failures.
  /// The public way to a failed renewal, on_event, would start a thread at each renewal, and that
  /// thread would count against the job's limit on tasks.
  [[nodiscard]] auto& state() const {
    if (permit) return permit->state();
    return once ? once->state() : lock->state();
  }
  [[nodiscard]] bool is_owned() const {
    return visit([](const auto& each) { return each.owns_lock(); });
  }
  [[nodiscard]] Signals::Clock::time_point expires_at() const {
    return visit([](const auto& each) { return each.expires_at(); });
  }
  [[nodiscard]] std::string id() const {
    return visit([](const auto& each) { return each.id(); });
  }
};

/// Waits for the lock or the permit. Returns nothing if it was acquired. Otherwise returns how
/// redis-lock must exit: the lock was busy, a signal ended the wait, or the command of `once` has
/// already run. Throws redis_lock::Error if Redis fails.
[[nodiscard]] std::optional<ExitResult> acquire(const LockOrPermit& lockable, const Target& target,
                                                const RunOptions& run, const Signals& signals);

/// Destroys the lock object after a wait that has ended without the lock, so that any pending
/// release is sent. Waits only briefly for that, because the server may be unresponsive.
void abandon_wait(LockOrPermit lockable);

/// Makes the background thread renew the lease immediately, which reveals a loss. Does not block.
void renew_now(const LockOrPermit& lockable);

/// Returns the earliest time at which a lost lock can have been lost. A key that Redis has reported
/// as gone or taken can have been removed at any time since its last successful renewal.
[[nodiscard]] redis_lock::detail::Time earliest_time_of_loss(const LockOrPermit& lockable);

/// Releases the lock or the permit, and returns the error of the release, if any. If `has_run` is
/// false, no command was started, and --at-least does not keep the lock.
std::optional<redis_lock::Error> unlock(const LockOrPermit& lockable, const RunOptions& run,
                                        bool has_run);

}  // namespace redis_lock_command
