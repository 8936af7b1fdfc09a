#pragma once

// The way in which the releases of one Client reach Redis.

#include <exception>
#include <memory>
#include <optional>
#include <string>
#include <utility>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/failure.hpp>
#include <redis_lock/detail/base/loop.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/base/system.hpp>
#include <redis_lock/detail/net/connection.hpp>
#include <redis_lock/detail/pool/connection_pool.hpp>
#include <redis_lock/detail/pool/operation_runner.hpp>
#include <redis_lock/detail/pool/recent_releases.hpp>
#include <redis_lock/detail/pool/release_sender.hpp>
#include <redis_lock/detail/pool/retry_policy.hpp>
#include <redis_lock/detail/protocol/commands.hpp>
#include <redis_lock/detail/protocol/errors.hpp>
#include <redis_lock/detail/protocol/lock_commands.hpp>
#include <redis_lock/detail/protocol/pending_release.hpp>
#include <redis_lock/detail/protocol/timing.hpp>

namespace redis_lock::detail {

/// How long releases that no caller awaits may delay the shutdown of a Client. The defaults allow
/// for a few round trips to a distant server.
struct FlushTimes {
  milliseconds reading{1000};    // for the replies that are pending
  milliseconds resending{1000};  // for the queued releases; with zero, they are not sent
};

/// Sends the releases of one Client, and keeps each until Redis has confirmed it. A release that
/// got lost would leave its lock taken until the lease expires.
///
///   entry                 sends                        used for
///   --------------------  ---------------------------  ----------------------------------------
///   send_and_wait()       on the calling thread        an ordinary unlock()
///   try_send_now()        on an idle connection        an unlock() that does not wait
///   send_later()          from the queue               that unlock(), if no connection is idle
///   send_after_attempt()  on the attempt's connection  an attempt whose outcome is unknown
///
/// A release that is sent without waiting stays with its connection. The next user of the
/// connection reads the reply, or else the ConnectionPool does. If the server refuses the release
/// for now, or if the connection fails, the pool passes the release to send_later().
///
/// From the queue, the I/O loop resends a release every 0.1 to 1 s, until Redis confirms it,
/// refuses it permanently, or its lease has been over for 10 minutes: see ReleaseQueue. With
/// Sentinel, even confirmed releases are repeated after a failover: see RecentReleases.
///
/// A release must run after its attempt. Otherwise it finds nothing, and the attempt then takes the
/// lock for a whole lease. Only one connection keeps commands in order, so send_after_attempt()
/// pipelines the release on the attempt's. That connection may be dead, so a copy is queued too.
/// The copy can overtake the attempt. If Redis replies that the id holds nothing, the copy is
/// therefore sent once more, which gives the attempt another round trip to arrive.
///
/// An Acquisition and a QuorumLock may write a release among their own commands, for the sake of
/// that order. If it gets no reply, it continues here. Only a borrowed connection has no outbox.
///
/// Threads. Safe to share between threads.
class ReleaseOutbox : Pinned {
 public:
  /// Registers a ReleaseSender with `loop`, but does not start the loop. The arguments must outlive
  /// this object.
  ReleaseOutbox(OperationRunner& runner, Loop& loop) : runner_(runner), loop_(loop) {
    if (runner.topology().endpoint().sentinel) recent_releases_.emplace(queue_);
    loop_.add(sender_);
  }

  /// Sends the release of `target`, and blocks until it can return the result. If that fails,
  /// throws Failure, and queues the release unless the refusal is permanent.
  ///
  /// `lease` is the longest time for which the key may remain. `is_lost` is true if the lock is
  /// known to be lost: see Outages. `commands` is a scratch buffer.
  [[nodiscard]] ScriptResult send_and_wait(const std::shared_ptr<const ReleaseTarget>& target,
                                           milliseconds lease, bool is_lost,
                                           OperationParameters limits, Commands& commands) {
    const auto server = [&] { return runner_.topology().presumed_server_of(limits.slot); };
    auto& outages = runner_.outages();
    std::unique_ptr<Connection> last;
    limits.last_connection = &last;
    limits.reserves_connection = false;
    PendingRelease release{target, never};
    const auto run = [&](Connection& connection) {
      allow_for_restart(release);
      return release.send_for_result(connection, commands);
    };
    const auto failovers = recent_releases_ ? recent_releases_->failover_count() : 0;
    try {
      if (outages.has_any()) outages.throw_if_down(server(), is_lost);
      const auto result = runner_.perform(limits, FunctionRef<ScriptResult(Connection&)>{run});
      runner_.pool().give_back(std::exchange(last, nullptr));
      if (recent_releases_)
        recent_releases_->add(*target, after(Time::clock::now(), lease), failovers);
      return result;
    } catch (const Failure& failure) {
      const bool is_resent = failure.may_succeed_later() || (last && last->may_new_login_help());
      if (failure.is_transient()) {
        outages.begin(server(), failure,
                      is_lost || Time::clock::now() >= limits.caller_deadline.at());
      } else {
        runner_.pool().give_back(std::exchange(last, nullptr));
      }
      if (is_resent) send_after_attempt(std::move(last), *target, lease);
      throw;
    }
  }

  /// Sends the release that `make()` returns on an idle connection to the server of `key`, without
  /// waiting for the reply. Returns false, and does not call `make()`, if no connection is idle, if
  /// it has too many pending replies, or if no thread can be started to read the reply.
  template <class Make>
  [[nodiscard]] bool try_send_now(const std::string& key, const Make& make) {
    if (!start_loop()) return false;
    auto& pool = runner_.pool();
    auto connection = pool.take(runner_.topology().slot_of(key), ConnectionPool::Choice::any);
    const bool may_send = connection && connection->may_defer_release();
    try {
      if (may_send) connection->send_deferred_release(prepared(make()));
    } catch (const Failure&) {  // the pool closes the connection, and the release is queued
    }
    pool.give_back(std::move(connection));
    return may_send;
  }

  /// Returns whether the server may have restarted since the lock of `target` was requested,
  /// because a connection has broken.
  [[nodiscard]] bool may_follow_restart(const ReleaseTarget& target) const noexcept {
    return target.requested_at <= runner_.pool().last_break_at();
  }

  /// Sends the entry that `make()` returns, which only wakes a waiter for the lock `key`. Does not
  /// wait for the reply.
  template <class Make>
  void send_wake_up(const std::string& key, const Make& make) noexcept try {
    if (!try_send_now(key, make)) send_later(make());
  } catch (const std::exception&) {  // out of memory: a probe or a timeout ends the wait
  }

  /// Queues `releases` for the I/O loop. A failure to send one is reported only after `retry_for`.
  void send_later(ReleaseList releases) noexcept {
    for (auto* each = releases.first(); each; each = each->next.get()) prepare(*each);
    queue_.add(std::move(releases),
               after(Time::clock::now(), runner_.topology().endpoint().retry_for));
  }

  /// Releases the id of an abandoned attempt, or of a release without a reply. Does not wait.
  ///
  /// `connection` carried the attempt, and is null if it is closed. The attempt may still be
  /// blocked in BLPOP there, so the connection is half-closed, which makes the server end the
  /// BLPOP. Set `must_wake_next_waiter` if the BLPOP may have taken the signal of another release:
  /// the next waiter is then woken.
  void send_after_attempt(std::unique_ptr<Connection> connection, const ReleaseTarget& abandoned,
                          milliseconds lease, bool must_wake_next_waiter = false) noexcept {
    const PthreadCancelGuard no_cancellation;
    try {
      const auto target = new_shared<const ReleaseTarget>(abandoned);
      const auto lease_expired_by = after(Time::clock::now(), lease);
      auto signal = must_wake_next_waiter ? PendingRelease::wake_only(target) : nullptr;
      auto copy = std::make_unique<PendingRelease>(target, lease_expired_by);
      if (connection && connection->is_in_sync()) {
        pipeline_after_attempt(*connection, std::move(signal),
                               std::make_unique<PendingRelease>(target, lease_expired_by));
      } else if (signal) {
        send_later(std::move(signal));
      }
      runner_.pool().give_back(std::exchange(connection, nullptr));
      send_later(std::move(copy));
      ensure_sending();
    } catch (const std::exception&) {  // out of memory: the lock stays taken until it expires
      runner_.pool().give_back(std::move(connection));
    }
  }

  /// Makes sure that the queued releases are being sent. If the loop's thread cannot be started,
  /// sends them on the calling thread, which blocks. Call it after each operation.
  void ensure_sending() noexcept {
    if (!queue_.is_empty() && !schedule_sender()) send_due_releases(never);
  }
  /// Makes the I/O loop open the reserved connection to the server of `slot`, by way of an empty
  /// batch of releases.
  void open_reserved_connection(Slot slot) noexcept try {
    sender_->request_batch(slot);
    (void)schedule_sender();
  } catch (const std::exception&) {  // out of memory: the first probe opens the connection
  }
  /// Forgets the recent releases that no failover can need, and restarts the sending if starting
  /// the loop has failed earlier. Does not block.
  void maintain() noexcept {
    if (recent_releases_) recent_releases_->drop_expired();
    if (!queue_.is_empty()) (void)schedule_sender();
  }
  /// Queues the recent releases again. Call it when Sentinel has named a new master.
  void repeat_after_failover() { recent_releases_->repeat_all(); }

  /// Takes the unconfirmed releases back from the I/O loop. Call it when the loop has stopped.
  void stop() noexcept { sender_->stop(); }
  /// Reads the pending replies, and sends the queued releases once more, when the Client shuts
  /// down. Blocks. A release whose result a caller awaits gets the usual timeouts, and the others
  /// `times`.
  void flush(const FlushTimes& times) noexcept try {
    runner_.pool().drain_all(times.reading);
    if (queue_.make_all_due()) {
      send_due_releases(never);
    } else if (times.resending > milliseconds::zero()) {
      send_due_releases(after(Time::clock::now(), times.resending));
    }
  } catch (const std::exception&) {  // out of memory
  }
  [[nodiscard]] bool has_queued_releases() const noexcept { return !queue_.is_empty(); }
  /// Returns whether the I/O loop is waiting for the replies to releases from the queue.
  [[nodiscard]] bool is_sending() const noexcept { return sender_->is_busy(); }

 private:
  /// Writes `signal`, which may be null, and `release` after the commands that `connection` has
  /// sent.
  static void pipeline_after_attempt(Connection& connection, ReleasePtr signal,
                                     ReleasePtr release) try {
    if (signal) connection.send_deferred_release(std::move(signal));
    connection.send_deferred_release(std::move(release));
    if (!connection.is_reserved()) connection.half_close();  // the reserved one carries no BLPOP
  } catch (const Failure&) {                                 // the server has closed the connection
  }

  /// Makes `release` allow for a restart, if one is possible. Waiters stop waiting for an erased
  /// holder timing::long_block after their connections broke, so the signal need not last longer.
  void allow_for_restart(PendingRelease& release) const noexcept {
    if (may_follow_restart(release.release_target()))
      release.allow_for_restart(after(runner_.pool().last_break_at(), timing::long_block));
  }
  /// Prepares a release whose reply no caller awaits, and records it for a failover.
  void prepare(PendingRelease& release) noexcept {
    allow_for_restart(release);
    if (!recent_releases_) return;
    recent_releases_->add(release.release_target(), release.lease_expired_by(),
                          recent_releases_->failover_count());
  }
  [[nodiscard]] ReleasePtr prepared(ReleasePtr release) noexcept {
    prepare(*release);
    return release;
  }

  /// Returns false if no thread could be started.
  [[nodiscard]] bool start_loop() noexcept try {
    loop_.start();
    return true;
  } catch (const std::exception&) {
    return false;
  }
  /// Returns false if no thread could be started.
  [[nodiscard]] bool schedule_sender() noexcept {
    loop_.schedule(*sender_);
    return start_loop();
  }

  /// Sends all due releases from the calling thread. Blocks until `deadline` at most. Releases that
  /// fail are scheduled for later and are not retried in this call, because several unreachable
  /// servers would otherwise take turns forever.
  void send_due_releases(Time deadline) noexcept try {
    const auto now = Time::clock::now();
    auto& topology = runner_.topology();
    while (const auto key = queue_.first_due_key(now, [](const PendingRelease&) { return true; })) {
      OperationParameters limits{milliseconds::zero(), deadline, nullptr, topology.slot_of(*key)};
      limits.is_for_holder = limits.has_independent_replies = true;
      ReleaseDriver drive{queue_, topology, limits.slot};
      const auto send = [&](Connection& connection) {
        auto step = drive.begin(connection);
        while (step.action == Step::Action::exchange)
          step = drive.on_replies(connection, connection.exchange(drive.commands(), {}, deadline));
        return ScriptResult::ok;
      };
      std::optional<Failure> failure;
      try {
        (void)runner_.perform(limits, FunctionRef<ScriptResult(Connection&)>{send});
      } catch (const Failure& why) {
        failure = why.deep_copy();
      } catch (const std::exception&) {  // out of memory: the releases stay queued
      }
      drive.requeue_unfinished(failure);
    }
  } catch (const std::exception&) {  // out of memory
  }

  OperationRunner& runner_;
  Loop& loop_;
  ReleaseQueue queue_{[this] { (void)schedule_sender(); }};
  const std::shared_ptr<ReleaseSender> sender_ = new_shared<ReleaseSender>(queue_, runner_, loop_);
  std::optional<RecentReleases> recent_releases_;  // empty without Sentinel
};

}  // namespace redis_lock::detail
