#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <utility>

#include <redis_lock/detail/base/failure.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/base/thread_pool.hpp>
#include <redis_lock/detail/lock/lease.hpp>

namespace redis_lock::detail {

/// The interface through which a lock object uses the Renewer, without compiling it. EntryPoints
/// explains the use of std::invoke().
class LeaseKeeper {
 public:
  /// Makes sure that the I/O loop runs. Throws a Failure of errc::no_thread if it cannot be
  /// started.
  void start() {
    if (const auto failure = std::invoke(&LeaseKeeper::do_start, this)) throw Failure{*failure};
  }
  [[nodiscard]] virtual const std::shared_ptr<ThreadPool>& callback_threads() const noexcept = 0;

  /// Adds the lease to the schedule: renews it until its `stop_renewing_at`, and reports its loss.
  /// Does nothing if the lease is already watched, lost or being unlocked.
  void track_lease(const std::shared_ptr<Lease>& lease) {
    std::invoke(&LeaseKeeper::do_track, this, lease);
  }
  /// Stops renewing the lease and reporting its loss, without waiting for a renewal in flight.
  void untrack_without_waiting(Lease& lease) { std::invoke(&LeaseKeeper::do_untrack, this, lease); }

  /// Suspends the renewals of this lease until resume(). First waits until no renewal of the lease
  /// is in flight, and no other thread has paused it.
  void pause(Lease& lease) { std::invoke(&LeaseKeeper::do_pause, this, lease); }
  /// Reports the lease's loss earlier than planned, if an extension has just lowered its LeaseEnd.
  void on_lease_shortened(Lease& lease) { std::invoke(&LeaseKeeper::do_reschedule, this, lease); }
  /// Ends a pause, and reschedules the lease. If the lease has been marked as lost, the loop then
  /// reports the loss.
  void resume(Lease& lease) { std::invoke(&LeaseKeeper::do_resume, this, lease); }

 protected:
  ~LeaseKeeper() = default;
  /// Returns its Failure instead of throwing it, because the caller may be in another copy of the
  /// library: see entry_points_to_call().
  virtual std::optional<Failure> do_start() = 0;
  virtual void do_track(const std::shared_ptr<Lease>&) = 0;
  virtual void do_untrack(Lease&) = 0;
  virtual void do_pause(Lease&) = 0;
  virtual void do_reschedule(Lease&) = 0;
  virtual void do_resume(Lease&) = 0;
};

/// Scope guard that suspends the renewals of one lease during an explicit extension. The two must
/// not overlap: the resulting expiry depends on their order, which the holder could not know.
class PauseRenewal : Pinned {
 public:
  /// Pauses the renewals of `lease` until the guard is destroyed. First blocks until no renewal of
  /// the lease is in flight, and no other thread has paused it. If `renewer` is null, the guard
  /// does nothing.
  PauseRenewal(LeaseKeeper* renewer, std::shared_ptr<Lease> lease)
      : renewer_(renewer), lease_(std::move(lease)) {
    if (renewer_) renewer_->pause(*lease_);
  }
  ~PauseRenewal() {
    if (renewer_) renewer_->resume(*lease_);
  }

 private:
  LeaseKeeper* const renewer_;
  const std::shared_ptr<Lease> lease_;
};

}  // namespace redis_lock::detail
