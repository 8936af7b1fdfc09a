#pragma once

// Runs the operations of one Client. RetryPolicy decides whether and when to retry, OperationRunner
// runs blocking operations on pooled connections, and ReleaseDriver sends pending releases.

#include <algorithm>
#include <atomic>
#include <cstddef>
#include <exception>
#include <functional>
#include <limits>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include <redis_lock/detail/base/backoff.hpp>
#include <redis_lock/detail/base/cancellation.hpp>
#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/exit_state.hpp>
#include <redis_lock/detail/base/failure.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/net/connection.hpp>
#include <redis_lock/detail/net/idle_connections.hpp>
#include <redis_lock/detail/net/outages.hpp>
#include <redis_lock/detail/net/pending_connection.hpp>
#include <redis_lock/detail/net/reservations.hpp>
#include <redis_lock/detail/net/topology.hpp>
#include <redis_lock/detail/protocol/commands.hpp>
#include <redis_lock/detail/protocol/errors.hpp>
#include <redis_lock/detail/protocol/pending_release.hpp>
#include <redis_lock/detail/protocol/slot_map.hpp>
#include <redis_lock/detail/protocol/timing.hpp>
#include <redis_lock/endpoint.hpp>
#include <redis_lock/error.hpp>

namespace redis_lock::detail {

/// The parameters of one operation, which is a request with all its reconnects and retries: how
/// long it may take, what may cancel it, and where it goes.
struct OperationLimits {
  /// How long to keep reconnecting after a connection has failed.
  milliseconds retry_for;
  /// The caller's deadline, after which the operation stops reconnecting.
  Deadline deadline = never;
  /// Lets another thread cancel the operation. May be null.
  Cancellation* cancellation = nullptr;
  /// The cluster slot of the operation's keys. It is 0 without a cluster.
  Slot slot = 0;
  /// If not null, receives the connection of the last attempt when the operation fails. The server
  /// may still run the commands that were sent on that connection.
  std::unique_ptr<Connection>* last = nullptr;
  /// Monitors the operation's long BLPOP waits, or is null if they are not monitored.
  MonitoredWait* monitored_wait = nullptr;
  /// The time since which the caller has been queued after other callers that could not reach the
  /// server, or `never` if it has not been. `retry_for` counts from that time.
  Time outage_since = never;
  /// True for an operation on a lock that is held. Only those may use the reserved connection.
  bool is_for_holder = false;
  /// True for a BatchDriver: see Connection::Operation.
  bool has_independent_replies = false;
};

/// Decides whether and when one operation is retried, and how long each attempt may take to
/// connect. It does no I/O and never blocks, so OperationRunner and AsyncOperation both use it.
class RetryPolicy {
 public:
  /// Creates the policy for one operation, before its first attempt. `limits` and `topology` must
  /// outlive this object.
  RetryPolicy(const OperationLimits& limits, Topology& topology)
      : limits_(limits), topology_(topology), retries_(limits.outage_since) {}

  /// Records that an attempt starts to open a new connection, and returns the deadline for
  /// connecting. Topology::begin_connect() extends a deadline that is too close for a working
  /// server to meet.
  [[nodiscard]] Time begin_to_connect() {
    connecting_since_ = Time::clock::now();
    return std::min(limits_.deadline.at(), give_up_at_);
  }

  /// Records a failed attempt. `connection` is the connection that it used, or null if none could
  /// be opened. Returns the failure with which the operation ends, or nothing if the operation
  /// should be retried at next_at(). After a transient failure on a connection, usually also marks
  /// the server as suspect in the Topology.
  ///
  /// The operation ends if the failure is final, if it is cancelled, or if its deadline or
  /// `retry_for` has run out. It also ends if a server accepts a new connection but does not answer
  /// a PING, unless a failover is possible or retries_silence() is true.
  [[nodiscard]] std::optional<Failure> failed(const Failure& failure,
                                              const Connection* connection) {
    const auto now = Time::clock::now();
    // A wait that the Client itself has interrupted is retried, however short retry_for is.
    if (connection && connection->is_interrupted()) connecting_since_ = give_up_at_ = never;
    const bool is_new = connecting_since_ != never;
    const bool is_cancelled = limits_.cancellation && limits_.cancellation->requested();
    const bool is_timeout = failure.code() == errc::timed_out;
    if (connection && failure.is_transient() && !is_cancelled &&
        !connection->is_deadline_timeout(failure)) {
      topology_.suspect(connection->server());
      if (is_timeout && !topology_.can_fail_over()) topology_.must_answer_ping(true);
    }
    const auto error = connection ? topology_.with_server_name(*connection, failure) : failure;
    retries_.failed(connection ? connection->progress() : Progress::none, now);
    const bool is_silent = is_timeout && !connection && !topology_.can_fail_over() &&
                           !retries_silence(limits_.retry_for);
    if (is_new) give_up_at_ = retries_.give_up_at(limits_.retry_for);
    // After a failure on a pooled connection, one new connection is always tried, unless the
    // attempt timed out and the deadline has passed.
    const bool is_over = now >= limits_.deadline.at();
    const bool out_of_time = is_new ? is_over || now >= give_up_at_ : is_over && is_timeout;
    if (failure.is_transient() && !is_silent && !is_cancelled && !out_of_time) {
      // A pooled connection that was closed is no evidence about the server, so do not keep that
      // error.
      if (is_new || failure.code() == errc::server_error) before_ = error;
      return std::nullopt;
    }
    // The deadline cut off the last attempt: report the earlier, more specific error.
    return out_of_time && (!connection || is_timeout) && before_ ? before_ : error;
  }

  /// Returns the time of the next attempt: now if a pooled connection failed, or after a back-off
  /// if a new one failed. Call it once for each failed attempt.
  [[nodiscard]] Time next_at() {
    const auto since = std::exchange(connecting_since_, never);
    if (since == never) return Time::clock::now();
    return std::min(limits_.deadline.at(), after(since, retries_.next_pause()));
  }

 private:
  const OperationLimits& limits_;
  Topology& topology_;
  RetryTimer retries_;
  /// When the current attempt began to connect, or `never` if it uses a pooled connection.
  Time connecting_since_ = never;
  /// When `retry_for` runs out. It is `never` until an attempt on a new connection has failed.
  Time give_up_at_ = never;
  /// The latest informative failure of an earlier attempt, if there was one.
  std::optional<Failure> before_;
};

/// Base class of the drivers that send many independent commands in one write, such as renewals,
/// probes and pending releases. A driver supplies the commands of an operation and handles their
/// replies, while its caller does the I/O: see Step.
class BatchDriver : Pinned {
 public:
  /// Renewals, probes and queued releases use the reserved connection.
  static constexpr bool uses_reserved = true;

  /// Returns the commands to send for the current `exchange` step.
  [[nodiscard]] const Commands& commands() const noexcept { return commands_; }
  /// Starts an attempt on `connection`: builds the commands with send(), and returns the first
  /// step.
  [[nodiscard]] Step begin(Connection& connection) { return send(connection); }
  /// Handles the replies to commands(), and returns the next step. Throws Failure to fail the
  /// attempt.
  [[nodiscard]] virtual Step on_replies(Connection& connection, const Replies& replies) = 0;
  /// Returns the step `done`. Exists only for the driver interface: a batch never pauses.
  [[nodiscard]] static Step on_pause_end(Connection&) { return {Step::Action::done}; }
  /// Rethrows the Failure of the connection, so it must be called from the catch block.
  [[noreturn]] static std::optional<Time> failed(Connection&) { throw; }

 protected:
  ~BatchDriver() = default;
  /// Builds the commands for a connection on which this driver has not sent any yet, and returns
  /// the next step.
  [[nodiscard]] virtual Step send(Connection& connection) = 0;

  Commands commands_;
};

/// The driver that sends the due releases of a ReleaseQueue to one server, up to 1000 in one write.
/// Releases that become due meanwhile go out in the next write. Call end() when the operation has
/// finished, whether or not it succeeded.
class ReleaseDriver final : public BatchDriver {
 public:
  /// Creates the driver for one server, and takes nothing from `queue` yet. `slot` is the slot of a
  /// release that is due, and selects the server. `queue` and `topology` must outlive this object.
  ReleaseDriver(ReleaseQueue& queue, const Topology& topology, Slot slot)
      : queue_(queue),
        topology_(topology),
        slot_(slot),
        server_(topology.presumed_server_of(slot)) {}

  /// Returns the server to which the releases go, as far as it is known.
  [[nodiscard]] const Address& server() const noexcept { return server_; }

  /// Passes each reply to its release. Returns the step that sends the releases that must be
  /// repeated or have become due, or `done` if there are none. Throws a transient Failure if the
  /// server could not run a release.
  [[nodiscard]] Step on_replies(Connection& connection, const Replies& replies) override {
    std::optional<Failure> refusal;
    std::size_t read = 0;
    while (auto* const release = sent_.first()) {
      auto reply = replies[read];
      read += release->reply_count();
      auto outcome = PendingRelease::Outcome::again;
      if (reply.kind == Reply::Kind::other) {  // the command was redirected to a server that failed
        refusal.emplace(errc::connection_failed, "no answer", Failure::Kind::transient);
      } else if (release->completes(reply)) {
        outcome = release->on_reply(reply, release->is_repeated());
      }
      if (outcome == PendingRelease::Outcome::refused)
        refusal.emplace(errc::server_error, reply.text, Failure::Kind::transient);
      (outcome == PendingRelease::Outcome::ended ? ended_ : waiting_).add(sent_.take());
    }
    if (refusal) throw Failure{*refusal};  // there may have been a failover
    return send(connection);
  }

  /// Returns the unfinished releases to the queue, and schedules their next attempt.
  ///
  /// `failure` is the reason why the server was unreachable or refused the releases. It is empty if
  /// the operation succeeded, was abandoned, or ran out of memory. After a final failure, the
  /// releases are reported as failed and are not retried.
  void end(const std::optional<Failure>& failure) noexcept {
    if (is_complete_) return;
    const auto now = Time::clock::now();
    waiting_.add(std::move(sent_));
    waiting_.add(take_due(now, std::numeric_limits<std::size_t>::max()));
    if (!waiting_.first()) return;
    const auto next = after(now, waiting_.first()->pauses.next());
    ReleaseList later;
    while (auto release = waiting_.take()) {
      const bool is_final = failure && !failure->is_transient();
      if (failure && (is_final || now >= release->report_at)) {
        release->failed(*failure);
        release->report_at = never;
      }
      release->next_attempt = next;
      (is_final ? ended_ : later).add(std::move(release));
    }
    queue_.put_back(std::move(later));
  }

 private:
  /// The maximum number of releases that one write takes from the queue.
  static constexpr std::size_t most_at_once = 1000;

  /// Builds the commands for the releases that must be sent again, and for up to most_at_once due
  /// releases from the queue. Returns the step `exchange`, or `done` if there is nothing to send.
  [[nodiscard]] Step send(Connection& connection) override {
    server_ = connection.server();
    sent_.add(std::move(waiting_));  // first those that were refused or must be sent again
    sent_.add(take_due(Time::clock::now(), most_at_once));
    commands_.clear();
    for (auto* each = sent_.first(); each; each = each->next.get()) each->add_to(commands_);
    is_complete_ = commands_.empty();
    return {is_complete_ ? Step::Action::done : Step::Action::exchange};
  }

  /// Removes from the queue, and returns, up to `most` releases that are due at `now` and belong to
  /// this driver's server.
  [[nodiscard]] ReleaseList take_due(Time now, std::size_t most) {
    return queue_.take_due(now, most, [this](const PendingRelease& release) {
      if (!topology_.is_cluster()) return true;
      const auto slot = detail::slot_of(release.key());
      return slot == slot_ || topology_.presumed_server_of(slot) == server_;
    });
  }

  ReleaseQueue& queue_;
  const Topology& topology_;
  const Slot slot_;
  Address server_;
  /// The releases whose commands are in commands_, in the same order.
  ReleaseList sent_;
  /// The releases that must be sent again in the next write.
  ReleaseList waiting_;
  /// The finished releases. Their callbacks may own the last reference to the Client, so they are
  /// kept until this driver is destroyed.
  ReleaseList ended_;
  /// True once all releases that were due have finished.
  bool is_complete_ = false;
};

/// How long releases that no caller awaits may delay the shutdown of a Client. The defaults allow
/// for a few round trips to a distant server.
struct FlushTimes {
  milliseconds reading{1000};    // for the replies that are pending
  milliseconds resending{1000};  // for the queued releases; with zero, they are not sent
};

/// Runs the blocking operations of one Client, with reconnects and retries, and owns the Client's
/// connection pool.
///
/// Any connection can break, and a failover can replace the server. So perform() takes a pooled
/// connection or opens one, runs the operation, and returns the connection to the pool. After a
/// transient failure it closes the connection, and retries for as long as RetryPolicy allows.
/// AsyncOperation does the same without blocking, and uses this class for its connections.
///
/// A pooled connection may still have pending replies, because a release can be sent without
/// waiting for its reply. The next user of the connection reads them, or else drain_idle() does. If
/// the connection breaks first, its unconfirmed releases move to pending_releases() and are resent
/// on another connection. Otherwise their locks would stay taken until the leases expire.
///
/// The runner never decides who holds a lock, and does not know whether an operation is safe to
/// repeat. The operation must ensure that itself.
///
/// Threads. Safe to share between threads. A connection belongs to one caller from the moment it is
/// taken until return_to_pool() or close().
class OperationRunner final : private ConnectionUser {
 public:
  /// Creates a runner with an empty pool. `longest_idle` is how long a connection may stay unused
  /// before it is closed. `endpoint` must outlive this object.
  OperationRunner(const Endpoint& endpoint, std::shared_ptr<Topology> topology,
                  milliseconds longest_idle = usual_longest_idle)
      : endpoint_(endpoint),
        topology_(std::move(topology)),
        pool_(endpoint.max_idle, longest_idle) {}

  /// Runs `work(Connection&)` on a pooled or a new connection, and returns its result. After a
  /// transient Failure, runs `work` again on another connection. Throws Failure when RetryPolicy
  /// gives up. Blocks.
  template <class Work>
  auto perform(const OperationLimits& limits, const Work& work) {
    RetryPolicy attempts{limits, *topology_};
    auto connection = take_idle(limits);
    const auto connect = [&] {
      return topology_->connect(limits.slot, attempts.begin_to_connect(), limits.cancellation);
    };
    try {
      for (;;) {
        bool takes_idle = false;
        try {
          if (!connection) connection = connect();
          if (!limits.is_for_holder && set_aside(connection)) connection = take_idle(limits);
          if (!connection) connection = connect();
          begin_use(*connection, limits);
          auto result = work(*connection);
          outages_.end(connection->server());
          return_to_pool(std::exchange(connection, nullptr));
          return result;
        } catch (const Failure& failure) {
          if (connection) note_failure(*connection, failure);
          if (const auto last = attempts.failed(failure, connection.get())) throw Failure{*last};
          takes_idle = !connection || is_connection_limit(failure);
        }
        return_to_pool(std::exchange(connection, nullptr));
        ExitState::wait_for_possible_exit(limits.cancellation);
        sleep_until(attempts.next_at(), limits.cancellation);
        // If no connection could be opened, another thread may have returned one to the pool.
        if (takes_idle) connection = take_idle(limits);
      }
    } catch (...) {  // including std::bad_alloc and the unwinding of pthread_cancel()
      if (limits.last) limits.last->swap(connection);
      return_to_pool(std::move(connection));
      throw;
    }
  }

  /// Takes the most recently used idle connection to the server of `slot`. Returns null if there is
  /// none. Does not block.
  [[nodiscard]] std::unique_ptr<Connection> take_idle(Slot slot) {
    return lend(topology_->server_of(slot));
  }
  /// Takes an idle connection for an operation, or returns null if there is none. An operation on a
  /// held lock gets the reserved connection if no other is idle.
  [[nodiscard]] std::unique_ptr<Connection> take_idle(const OperationLimits& limits) {
    auto connection = take_idle(limits.slot);
    if (connection || !limits.is_for_holder) return connection;
    return take_reserved(limits.slot);
  }
  /// Takes an idle connection to the server of `slot`, reads the pending replies that have already
  /// arrived on it, and returns it. Returns null if there is no idle connection. If reading fails,
  /// closes the connection and returns null. Does not block.
  [[nodiscard]] std::unique_ptr<Connection> take_drained(Slot slot) {
    auto connection = take_idle(slot);
    if (connection && connection->has_pending_replies() && !receive_pending(*connection))
      close(std::move(connection));
    return connection;  // NOLINT(bugprone-use-after-move): what was moved from is null
  }
  /// Closes a failed connection, which may be null. Its unconfirmed releases move to
  /// pending_releases(), so that an unrelated caller does not have to wait while they are resent.
  /// If it was the reserved connection, the long waits on its server reconnect.
  void close(std::unique_ptr<Connection> connection) noexcept try {
    if (!connection) return;
    reservations_.lose(*connection);
    latest_failure_ = Time::clock::now();
    auto unanswered = connection->take_unanswered();
    if (connection->has_pending_replies()) connection->forget_unsent();
    connection.reset();
    topology_->count_broken();
    queue_unanswered(std::move(unanswered));
  } catch (const std::exception&) {  // out of memory: the locks are freed when their leases expire
  }
  /// Adds `unanswered` to pending_releases(). These releases come from a connection that has
  /// failed, or whose reply is overdue. A failure to resend one is reported only after retry_for.
  void queue_unanswered(ReleaseList unanswered) noexcept {
    if (unanswered.first())
      pending_releases_.add(std::move(unanswered), after(Time::clock::now(), endpoint_.retry_for));
  }

  /// Judges `failed`, on which an attempt has ended with `failure`, and closes the idle connections
  /// that probably have the same fault. The caller keeps `failed`, and passes it to
  /// return_to_pool() later, which closes it unless it is reserved and still sound.
  void note_failure(Connection& failed, const Failure& failure) {
    if (!failure.is_transient() || failed.cancelled()) return;
    const bool is_timeout = failure.code() == errc::timed_out;
    const bool is_early =
        is_timeout && (failed.is_deadline_timeout(failure) || !is_overdue(failed));
    if (is_from_replica(failure)) close_siblings(failed, never, true);
    if (is_timeout && failed.has_pending_replies() && failed.has_replied())
      close_siblings(failed, failed.silent_since(), !is_early);

    // The server never accepted this connection, so no wait has depended on it.
    if (is_connection_limit(failure)) reservations_.forget(failed);
    const bool is_sound = is_timeout ? is_early : failed.usable() && !needs_other_server(failure);
    if (failed.is_reserved() ? !is_sound : failed.usable()) failed.retire();
  }
  /// Closes the idle connections to the server of `failed` that were last used at `time` or
  /// earlier. Spares the reserved connection unless `includes_reserved` is true.
  void close_siblings(const Connection& failed, Time time, bool includes_reserved) {
    const bool spares_reserved = !includes_reserved && reservations_.are_needed();
    const auto is_sibling = [&](const Pool::Idle& idle) {
      return idle.since <= time && idle.connection->server() == failed.server() &&
             !(spares_reserved && idle.connection->is_reserved());
    };
    for (auto& idle : pool_.take_all(is_sibling)) close(std::move(idle.connection));
  }

  /// Returns the Reservations, which record the connection that is kept aside on each server for
  /// renewals, probes and releases.
  [[nodiscard]] Reservations& reservations() noexcept { return reservations_; }
  /// Assigns `connection` to the operation with these `limits`.
  void begin_use(Connection& connection, const OperationLimits& limits) {
    connection.set_user(*this);
    connection.begin_operation({limits.deadline.at(), limits.cancellation, limits.monitored_wait,
                                limits.slot, limits.has_independent_replies});
  }
  /// Makes `connection` the one that is kept aside for renewals, probes and releases on its server,
  /// and marks it as in use. Returns true if it did. Returns false if the server already has a
  /// reserved connection, or if the Client has no held lock and no long wait.
  bool reserve(Connection& connection) {
    connection.set_user(*this);
    if (!reservations_.reserve(connection)) return false;
    lend_reserved(connection);
    return true;
  }
  /// Reserves `connection` and returns it to the pool, if its server needs a reserved one. Returns
  /// whether it did; the caller must then find another connection.
  [[nodiscard]] bool set_aside(std::unique_ptr<Connection>& connection) {
    if (!reservations_.are_needed() || !reserve(*connection)) return false;
    return_to_pool(std::move(connection));
    return true;
  }
  /// Takes the reserved connection to the server of `slot`, which is kept aside for renewals,
  /// probes and releases. Returns null if there is none, if it is in use, or if the server has
  /// closed it. Does not block.
  [[nodiscard]] std::unique_ptr<Connection> take_reserved(Slot slot) {
    auto idle = take_reserved(topology_->presumed_server_of(slot));
    if (!idle.connection) return nullptr;
    if (!idle.connection->usable()) {  // the replies to an attempt that timed out early are pending
      pool_.keep(std::move(idle));
      return nullptr;
    }
    lend_reserved(*idle.connection);
    return std::move(idle.connection);
  }
  /// Returns and clears the list of slots whose servers need a reserved connection. A slot is added
  /// whenever a long wait finds no idle connection to reserve. The I/O loop opens connections to
  /// these servers.
  [[nodiscard]] std::vector<Slot> take_unreserved() {
    const std::lock_guard guard{unreserved_mutex_};
    return std::exchange(unreserved_, {});
  }
  /// Sets the function that is called when a server needs a reserved connection and no idle one is
  /// available, so that the I/O loop opens one: see take_unreserved(). The function must not throw.
  void set_plan(std::function<void()> plan) { plan_ = std::move(plan); }

  /// Takes the most recently used idle connection to `server`, or returns null if there is none.
  /// Skips the reserved connection while it is needed, and closes connections that the server has
  /// closed. Return the connection with return_to_pool(). Does not block.
  [[nodiscard]] std::unique_ptr<Connection> lend(const Address& server) {
    const bool is_any = !topology_->can_fail_over();
    const auto fits = [&](const Connection& one) {
      if (one.is_reserved() && reservations_.are_needed()) return false;
      return is_any || one.server() == server;
    };
    for (;;) {
      auto connection = pool_.take(fits).connection;
      if (!connection) return nullptr;
      reservations_.forget(*connection);
      // A check costs a system call. Trust a connection that was used within the last second,
      // unless another connection has failed since.
      const auto used_at = connection->last_request_at();
      const bool is_trusted = used_at > latest_failure_.load(std::memory_order_relaxed) &&
                              Time::clock::now() - used_at < milliseconds{1000};
      if (connection->is_reusable() &&
          (is_trusted || !connection->stale() ||
           (connection->has_pending_replies() && is_open(*connection))))
        return connection;
      close(std::move(connection));
    }
  }
  /// Returns a connection to the pool if it is usable, and otherwise closes it. A half-closed
  /// connection is kept aside until the server closes it. `connection` may be null. Never throws,
  /// because the result of the operation on the connection must reach the caller.
  void return_to_pool(std::unique_ptr<Connection> connection) noexcept try {
    if (!connection) return;
    queue_unanswered(connection->take_refused());
    const bool is_reserved = connection->is_reserved() && is_sound(*connection);
    if (!is_reserved) reservations_.lose(*connection);
    if (connection->is_half_closed() && connection->is_in_sync())
      return closing_.keep({std::move(connection), Time::clock::now()});
    if (!is_sound(*connection)) return close(std::move(connection));
    connection->end_operation();
    const bool is_usable = connection->usable();
    pool_.keep({std::move(connection), Time::clock::now()});
    if (is_reserved && is_usable) reservations_.wake_queued();
  } catch (const std::exception&) {  // out of memory: the connection is closed
  }

  /// Sends the release that `make()` returns on an idle connection to the server of `key`, without
  /// waiting for the reply. Returns false, and does not call `make()`, if there is no idle
  /// connection or it has too many pending replies. If sending fails, the release joins
  /// pending_releases() and the result is still true.
  template <class Make>
  [[nodiscard]] bool defer(const std::string& key, const Make& make) {
    const auto slot = topology_->slot_of(key);
    auto connection = take_idle(slot);
    if (!connection) connection = take_reserved(slot);
    const bool may_defer = connection && connection->may_defer();
    try {
      if (may_defer) connection->defer(make());
    } catch (const Failure&) {  // the server has closed the connection
    }
    return_to_pool(std::move(connection));
    return may_defer;
  }

  /// Abandons an attempt to acquire a lock, which may still be blocked in BLPOP on `connection`.
  /// Does not wait for replies.
  ///
  /// The server may still grant the lock, so `release` is pipelined after the attempt, where it
  /// cannot run too early. The connection is then half-closed, which ends the BLPOP. If the
  /// connection breaks later, the release moves to pending_releases(). If it is null or out of sync
  /// already, `release` is dropped: the caller must also send one on another connection.
  ///
  /// `signal` replaces the release signal that the BLPOP may have consumed, and is sent before
  /// `release`. It is null if the attempt cannot have consumed a signal.
  void abandon_attempt(std::unique_ptr<Connection> connection, ReleasePtr release,
                       ReleasePtr signal) {
    if (!connection || !connection->is_in_sync()) {
      if (signal) queue_release(std::move(signal));
      return close(std::move(connection));
    }
    try {
      if (signal) connection->defer(std::move(signal));
      connection->defer(std::move(release));
      // This makes the server end the BLPOP immediately. The reserved connection carries none.
      if (!connection->is_reserved()) connection->end_sending();
    } catch (const Failure&) {  // the connection is already closed
    }
    return_to_pool(std::move(connection));
  }

  /// Returns the record of the servers on which a blocking release has failed.
  [[nodiscard]] Outages& outages() noexcept { return outages_; }

  /// Returns the queue of releases that Redis has not confirmed, and that must be sent again.
  [[nodiscard]] ReleaseQueue& pending_releases() noexcept { return pending_releases_; }
  /// Adds `release` to pending_releases(). If an attempt to send it fails at or after `report_at`,
  /// that failure is reported.
  void queue_release(ReleasePtr release, Time report_at = never) {
    pending_releases_.add(std::move(release), report_at);
  }

  /// Maintains the idle and the half-closed connections. Reads the pending replies that have
  /// arrived, and closes connections that are broken, have overdue replies, or have been idle for
  /// too long. Returns the time at which to call it again. Does not block.
  [[nodiscard]] Time drain_idle() {
    bool again = false;
    const auto now = Time::clock::now();
    const auto may_have_replies = [&](const Pool::Idle& idle) {
      const bool is_fresh = now - idle.since <= drain_after;
      again = again || (idle.connection->has_pending_replies() && is_fresh);
      return idle.connection->is_half_closed() ||
             (idle.connection->has_pending_replies() && !is_fresh);
    };
    for (auto* const pool : {&pool_, &closing_}) {
      for (auto& [connection, since] : pool->take_all(may_have_replies)) {
        const bool is_late = now - since > endpoint_.command_timeout;
        const bool is_good =
            is_open(*connection) && (connection->is_half_closed() || is_sound(*connection));
        const bool is_awaited = connection->is_half_closed() || connection->has_pending_replies();
        if (!is_good || (is_late && is_awaited)) {
          if (is_good && !connection->is_half_closed())
            close_siblings(*connection, connection->silent_since(), true);
          close(std::move(connection));
        } else {
          again = again || is_awaited;
          pool->keep({std::move(connection), since});
        }
      }
    }
    review_reservations(now);
    const auto next_close = std::min(pool_.close_superfluous(), topology_->close_ask_connections());
    return again ? now + drain_interval : next_close;
  }

  /// Returns the time at which drain_idle() must run to close a connection that has just become
  /// idle. Returns nothing if such a run is already scheduled.
  [[nodiscard]] std::optional<Time> take_plan() { return pool_.take_plan(); }

  /// Sends all due releases from the calling thread, for when no I/O loop does it. Blocks until
  /// `deadline` at most. Releases that fail are scheduled for later and are not retried in this
  /// call, because several unreachable servers would otherwise take turns forever.
  void deliver(Time deadline = never) {
    const auto now = Time::clock::now();
    while (const auto key =
               pending_releases_.find_due(now, [](const PendingRelease&) { return true; })) {
      OperationLimits limits{milliseconds::zero(), deadline, nullptr, topology_->slot_of(*key)};
      limits.is_for_holder = limits.has_independent_replies = true;
      ReleaseDriver drive{pending_releases_, *topology_, limits.slot};
      const auto send = [&](Connection& connection) {
        auto step = drive.begin(connection);
        while (step.action == Step::Action::exchange)
          step = drive.on_replies(connection, connection.exchange(drive.commands(), {}, deadline));
        return true;
      };
      std::optional<Failure> failure;
      try {
        (void)perform(limits, FunctionRef<bool(Connection&)>{send});
      } catch (const Failure& why) {
        failure = why.unshared();
      } catch (const std::exception&) {  // out of memory: the releases stay queued
      }
      drive.end(failure);
    }
  }

  /// Finishes the outstanding releases when the Client shuts down: reads the pending replies, and
  /// sends the pending releases once more. Blocks, and throws nothing.
  ///
  /// A release whose result a caller awaits gets the usual timeouts. The others get `times`.
  void drain_all(const FlushTimes& times = {}) {
    const auto now = Time::clock::now();
    try {
      const auto default_time = std::min(endpoint_.command_timeout, times.reading);
      for (auto* const pool : {&pool_, &closing_}) {
        for (auto& [connection, since] : pool->take_all([](const Pool::Idle&) { return true; })) {
          const auto time =
              connection->has_pending_reports() ? endpoint_.command_timeout : default_time;
          drain(std::move(connection), after(now, time));
        }
      }
      const bool is_awaited = pending_releases_.hurry();
      if (times.resending == milliseconds::zero() && !is_awaited) return;
      deliver(is_awaited ? never : after(Time::clock::now(), times.resending));
    } catch (const std::exception&) {  // out of memory
    }
  }

 private:
  /// How long a connection with pending replies must be idle before drain_idle() reads them.
  static constexpr milliseconds drain_after{50};
  /// The interval at which drain_idle() runs while replies are pending.
  static constexpr milliseconds drain_interval{100};

  /// Called before `connection` asks the server to block for `wait`. Does nothing if `wait` is at
  /// most the probe interval. Otherwise registers the long wait in Reservations, and makes sure
  /// that its server has a reserved connection for the probes. If no idle connection can be
  /// reserved, asks the I/O loop to open one.
  void begin_wait(Connection& connection, milliseconds wait) override {
    if (wait <= timing::probe_interval) return;
    const auto& server = connection.server();
    // Check the reserved connection before registering this wait. If the server has closed it, all
    // registered waits are interrupted, and this new one should not be among them.
    auto idle = take_reserved(server);
    reservations_.add_wait(connection);
    if (idle.connection) return keep_reserved(std::move(idle));
    if (reservations_.has(server)) return;
    if (auto other = lend(server); other && !set_aside(other)) return_to_pool(std::move(other));
    if (reservations_.has(server) || !plan_) return;
    {
      const std::lock_guard guard{unreserved_mutex_};
      unreserved_.push_back(connection.operation().slot);
    }
    plan_();
  }

  /// Ends the reservation of `connection`, or its registration as a long wait, because it is about
  /// to be closed.
  void end_duty(Connection& connection) noexcept override { reservations_.forget(connection); }

  /// Takes the reserved connection to `server` if it is idle and still open. Otherwise the result
  /// holds no connection.
  [[nodiscard]] Pool::Idle take_reserved(const Address& server) {
    auto idle = pool_.take(
        [&](const Connection& one) { return one.is_reserved() && one.server() == server; });
    if (idle.connection && !is_still_open(*idle.connection)) close(std::move(idle.connection));
    return idle;
  }
  /// Records that the reserved `connection` is in use, and should be idle again within one reply
  /// timeout. Operations that need the connection queue for it until then.
  void lend_reserved(const Connection& connection) noexcept {
    reservations_.lend(connection, after(Time::clock::now(), connection.reply_timeout()));
  }
  /// Returns a reserved connection to the pool, and wakes the operations that are queued for it.
  void keep_reserved(Pool::Idle idle) {
    pool_.keep(std::move(idle));
    reservations_.wake_queued();
  }
  /// Returns whether an idle reserved connection is usable. It may never have been used, so this
  /// reads whatever has arrived: a server at its maxclients limit sends an unsolicited error, and
  /// TLS sends session tickets.
  [[nodiscard]] bool is_still_open(Connection& reserved) try {
    reserved.receive_pending();
    reserved.receive();
    (void)reserved.next(std::numeric_limits<Connection::Number>::max());
    queue_unanswered(reserved.take_refused());
    return is_sound(reserved) && !is_overdue(reserved);
  } catch (const Failure& failure) {
    // The server never accepted this connection, so no wait has depended on it.
    if (is_connection_limit(failure)) reservations_.forget(reserved);
    return false;
  }

  /// Reviews the connections that have been idle for so long that the pool would close them. While
  /// the Client holds a lock or has a long wait, keeps one for each server open, as the reserved
  /// connection. Ends the reservation of a connection that is no longer needed, or that the server
  /// has closed. Closing is left to the pool.
  void review_reservations(Time now) {
    const auto is_old = [&](const Pool::Idle& idle) {
      return now - idle.since >= pool_.longest_idle();
    };
    for (auto& idle : pool_.take_all(is_old)) {
      auto& connection = *idle.connection;
      if (!reservations_.are_needed() || connection.stale()) {
        reservations_.lose(connection);
      } else if (connection.is_reserved() || reserve(connection)) {
        idle.since = now;
      }
      keep_reserved(std::move(idle));
    }
  }

  /// Returns whether `connection` may stay in the pool. The reserved connection may do so although
  /// the replies to an abandoned attempt are still pending.
  [[nodiscard]] static bool is_sound(const Connection& connection) noexcept {
    return connection.usable() ||
           (connection.is_reserved() && connection.is_intact() && !connection.is_reusable());
  }
  /// Returns whether a reply on `connection` has been pending for the whole command_timeout.
  [[nodiscard]] bool is_overdue(const Connection& connection) const noexcept {
    return Time::clock::now() >= after(connection.silent_since(), endpoint_.command_timeout);
  }
  /// Returns whether `failure` is a refusal after which a new connection may reach a better server.
  /// With Sentinel or a cluster, an address always leads to the same server.
  [[nodiscard]] bool needs_other_server(const Failure& failure) const {
    return is_from_replica(failure) || (!topology_->can_fail_over() && refuses_all_keys(failure));
  }

  /// Reads the pending replies of `connection`, blocking until `by` at most, and returns the
  /// connection to the pool. Closes it if that fails.
  void drain(std::unique_ptr<Connection> connection, Time by) noexcept {
    try {
      if (connection->is_reserved() ? connection->has_pending_releases()
                                    : connection->has_pending_replies())
        connection->drain_by(by);
      return_to_pool(std::move(connection));
    } catch (const std::exception&) {  // unconfirmed releases are sent again
      close(std::move(connection));
    }
  }

  /// Reads the pending replies that have arrived, without blocking. Returns false if the connection
  /// has failed.
  [[nodiscard]] bool receive_pending(Connection& connection) try {
    connection.receive_pending();
    queue_unanswered(connection.take_refused());
    return true;
  } catch (const std::exception&) {  // the connection is closed, or out of memory
    return false;
  }
  /// Reads the pending replies that have arrived, without blocking. Returns false if the connection
  /// has failed, or if the server closed it after the last reply.
  [[nodiscard]] bool is_open(Connection& connection) {
    return receive_pending(connection) && (connection.has_pending_replies() || !connection.stale());
  }

  const Endpoint& endpoint_;
  const std::shared_ptr<Topology> topology_;
  Reservations reservations_;  // outlives the connections in the pools
  /// Asks the I/O loop to call take_unreserved(). Null until set_plan().
  std::function<void()> plan_;
  std::mutex unreserved_mutex_;  // guards unreserved_
  /// The slots that take_unreserved() will return.
  std::vector<Slot> unreserved_;
  Pool pool_;
  /// Half-closed connections that wait for the server to close them. Operations never use them.
  Pool closing_{std::numeric_limits<std::size_t>::max()};
  ReleaseQueue pending_releases_;
  Outages outages_;
  /// The time at which a failed connection was last closed.
  std::atomic<Time> latest_failure_{Time::min()};
};

}  // namespace redis_lock::detail
