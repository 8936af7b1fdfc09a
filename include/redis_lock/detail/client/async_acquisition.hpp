#pragma once

// Asynchronous waits. Each async_lock() creates an AsyncAcquisition, which does what lock() does,
// but never blocks.

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <exception>
#include <memory>
#include <mutex>
#include <optional>
#include <thread>
#include <utility>

#include <redis_lock/detail/base/async_wait.hpp>
#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/exit_state.hpp>
#include <redis_lock/detail/base/failure.hpp>
#include <redis_lock/detail/base/fork.hpp>
#include <redis_lock/detail/base/gate.hpp>
#include <redis_lock/detail/base/loop.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/base/system.hpp>
#include <redis_lock/detail/base/system_condition.hpp>
#include <redis_lock/detail/base/thread.hpp>
#include <redis_lock/detail/base/thread_pool.hpp>
#include <redis_lock/detail/client/client_locking.hpp>
#include <redis_lock/detail/client/client_state.hpp>
#include <redis_lock/detail/client/deferred_unlock.hpp>
#include <redis_lock/detail/lock/entry_points.hpp>
#include <redis_lock/detail/lock/event_dispatcher.hpp>
#include <redis_lock/detail/lock/lease.hpp>
#include <redis_lock/detail/lock/local_state.hpp>
#include <redis_lock/detail/lock/single_server.hpp>
#include <redis_lock/detail/lock/wait_reporter.hpp>
#include <redis_lock/detail/pool/async_operation.hpp>
#include <redis_lock/detail/protocol/error_messages.hpp>
#include <redis_lock/detail/protocol/validate.hpp>
#include <redis_lock/error.hpp>
#include <redis_lock/event.hpp>

namespace redis_lock::detail {

/// The constructor arguments of a NonBlockingAcquisition. The objects that they refer to must
/// outlive the acquisition.
template <class Backend>
struct NonBlockingArguments {
  Backend& backend;
  LocalState<Backend>& state;  // the wait must be inside this state's gate
  const Deadline& deadline;    // ends both the wait for the lock and retries
  Loop& loop;
  Loop::Job& job;             // scheduled whenever the acquisition can make progress
  Time outage_since = never;  // see OperationParameters::outage_since
};

/// The non-blocking counterpart of Backend::acquire(), driven by the I/O loop of the Client. Each
/// Backend has a specialisation with these members:
///
///   lease         the Lease that is being acquired
///   advance()     does what is possible without blocking. Returns true if the lock is granted,
///                 false if the deadline has passed, and nothing if the acquisition is still in
///                 progress. Throws Failure.
///   contended()   returns whether another acquisition held or wanted the lock
///   abandon()        aborts the acquisition, and releases whatever it may hold
template <class Backend>
class NonBlockingAcquisition;

/// Acquires a Lock, a SharedLock or a permit on one server for an asynchronous wait. It runs the
/// same Acquisition as SingleServer::acquire(), but in steps on the I/O loop that never block.
template <>
class NonBlockingAcquisition<SingleServer> : Pinned {
 public:
  /// Creates a new lease with a fresh id, and prepares its acquisition. `by` supplies the lock
  /// object, the deadline, and the loop job that will call advance(). Sends no attempt yet.
  explicit NonBlockingAcquisition(const NonBlockingArguments<SingleServer>& by)
      : lease(by.state.make_lease()),
        runner_(ClientState::of(by.backend).runner()),
        // Read the reply to the previous release, if it has arrived. The attempt then need not
        // allow for that release being still in progress.
        first_connection_(by.state.unconfirmed_release()
                              ? runner_.pool().take(lease->slot, ConnectionPool::Choice::drained)
                              : nullptr),
        arguments_(acquire_arguments_from(by)),
        acquiring_(by.backend, *lease, arguments_),
        operation_(runner_, by.loop, by.job, acquiring_.make_driver(), acquiring_.limits, never,
                   std::move(first_connection_)) {
    ClientState::of(by.backend).start_topology_watcher();
  }

  /// Does what is possible without blocking. Returns true if the lock is granted, false if the
  /// deadline has passed, and nothing if the acquisition is still in progress. Throws Failure.
  [[nodiscard]] std::optional<bool> advance() {
    if (!operation_.advance()) return std::nullopt;
    if (const auto& failure = operation_.failure()) throw Failure{*failure};
    if (!acquiring_.finish(operation_.lease_end())) return false;
    operation_.stop_and_give_back();  // returns the connection to the pool
    return true;
  }

  [[nodiscard]] bool contended() const noexcept { return arguments_.contended; }

  /// Aborts the acquisition. Queues the release of its id if that id may hold the lock.
  void abandon() noexcept {
    acquiring_.clean_up_after_failure(operation_.stop_and_take_connection());
  }

  const std::shared_ptr<Lease> lease;

 private:
  using Operation = AsyncOperation<decltype(std::declval<ClientAcquiring&>().make_driver())>;

  /// Returns the arguments for ClientAcquiring. The deadline of `by` ends both the wait for
  /// the lock and the retries.
  [[nodiscard]] static AcquireArguments<SingleServer> acquire_arguments_from(
      const NonBlockingArguments<SingleServer>& by) {
    auto arguments = by.state.make_arguments(by.deadline, by.deadline);
    arguments.outage_since = by.outage_since;
    return arguments;
  }

  OperationRunner& runner_;
  /// For the first attempt; moved into operation_; may be null.
  std::unique_ptr<Connection> first_connection_;
  AcquireArguments<SingleServer> arguments_;
  ClientAcquiring acquiring_;
  Operation operation_;
};

/// One call of async_lock(). Like a thread, it first queues at the gate, which is the local mutex
/// of the lock object (see Gate). It then does what LockState::acquire() does, but never blocks.
///
/// The result goes to a WaitReceiver: a callback, or an event loop of the application. That event
/// loop may be busy or stopped when Redis grants the lock. So the lock is only offered, and the
/// receiver must call take_outcome(). If the receiver takes too long, the lock is released, so
/// that renewals do not keep it forever. A later take_outcome() then starts the wait again.
///
///   phase    the wait                        advanced by           until
///   -------  ------------------------------  --------------------  -------------------------------
///   idle     is neither queued nor inside    create_and_start(),   it queues or enters the gate
///                                            or take_outcome()
///   queued   is queued at the gate           the I/O loop, woken   it enters, or times out
///                                            by the gate
///   trying   is inside the gate, and runs a  the I/O loop          it is granted the lock, fails
///            NonBlockingAcquisition                                or times out
///   granted  holds the lock, and offers it   the receiver          the lock is taken or lost, or
///            to the receiver                                       the offer expires
///   ended    has failed, timed out or been   the receiver, after   the result is taken
///            cancelled                       on_wait_ended
///   taken    has delivered its result        nothing
///
/// A granted wait returns to `idle` if its offer expires or its lock is lost. cancel(), or the
/// destruction of the lock object, leads from each of the first four phases to `ended`. Only those
/// four phases use the lock object, through a LockAttachment. After a wait that did not acquire the
/// lock, the destructor of the lock object waits until on_wait_ended has returned. After a
/// successful wait, it waits until the receiver has passed the lock to the application (see
/// CompletionScope).
///
/// Threads. Steps run on the caller's thread, on the I/O loop and on the receiver's thread, always
/// with mutex_ held. Callbacks, handlers and executors are called without it.
template <class Backend>
class AsyncAcquisition final : public Loop::Job,
                               public PendingAcquisition,
                               private Gate::Waiter,
                               public std::enable_shared_from_this<AsyncAcquisition<Backend>> {
 public:
  /// Starts the wait, and returns it. Throws Error if the Client's threads cannot be started; the
  /// receiver is then never called.
  [[nodiscard]] static std::shared_ptr<AsyncAcquisition> create_and_start(
      LocalState<Backend>& lock, Time deadline, std::shared_ptr<WaitReceiver> receiver) {
    require(lock.renewer != nullptr, "lock must not be over a borrowed connection");
    auto& loop = *ClientState::of(lock.backend).loop();
    with_error_context(operation_name, lock.dispatcher->name(), [&] {
      loop.start();
      lock.renewer->callback_threads()->keep_one_worker();
      if (lock.renewer_if_needed) lock.renewer_if_needed->start();
    });
    auto self = std::make_shared<AsyncAcquisition>(lock, deadline, std::move(receiver));
    self->receiver_->acquisition = self;
    loop.add(self);
    const bool is_open = self->pending_waits_->add(self);
    self->run_step_and_notify([&] {
      if (!self->attachment_) return;  // the lock object is being destroyed
      is_open ? self->enter_or_queue_at_gate() : self->end_cancelled();
    });
    return self;
  }

  /// Creates a wait for `lock` until `deadline`, whose outcome goes to `receiver`. The wait is in
  /// the phase `idle`, and is not registered anywhere: create_and_start() does that.
  AsyncAcquisition(LocalState<Backend>& lock, Time deadline, std::shared_ptr<WaitReceiver> receiver)
      : deadline_(deadline),
        receiver_kind_(receiver->kind),
        callback_threads_(lock.renewer->callback_threads()),
        dispatcher_(lock.dispatcher),
        pending_waits_(lock.pending_waits),
        attachment_(std::in_place, lock),
        receiver_(std::move(receiver)),
        end_reporter_(std::make_unique<EndedWaitReporter>(dispatcher_)) {}

  /// Removes the wait from the lock object's WaitList, except in a forked child.
  ~AsyncAcquisition() override {
    if (is_in_creating_process()) pending_waits_->remove(*this);
  }

  /// Continues the acquisition without blocking, and notifies the receiver if the lock was granted
  /// or the wait has ended.
  void advance() noexcept override {
    run_step_and_notify([this] { advance_current_phase(); });
  }

  /// Ends the wait as cancelled, and releases whatever it holds, unless it has already ended. If
  /// another thread has just taken the lock for a callback, blocks until that callback begins. Does
  /// nothing in a forked child.
  void cancel() noexcept override {
    if (!is_in_creating_process()) return;
    const PthreadCancelGuard no_cancellation;
    bool is_late = false;
    run_step_and_notify([&] {
      if (attachment_) end_cancelled();
      is_late = is_receiver_a_callback() && delivering_thread_ != 0 &&
                delivering_thread_ != this_thread_number();
    });
    if (!is_late) return;
    {
      std::unique_lock guard{mutex_};
      delivery_changed_.wait(guard, [this] { return !is_callback_imminent_; });
    }
    // on_callback_starting() comes just before the callback, and its wake-up may have given this
    // thread the processor. So let the callback's thread run first.
    std::this_thread::sleep_for(std::chrono::microseconds{10});
  }

  /// Returns the outcome of the wait, or nothing if there is none yet. If the offered lock was
  /// lost, or was released because the offer expired, starts to wait again.
  [[nodiscard]] std::optional<WaitOutcome> take_outcome() noexcept override {
    if (!is_in_creating_process()) return WaitOutcome{{}, false, true};  // the lock is the parent's
    std::optional<WaitOutcome> outcome;
    // Declared here so that the receiver is destroyed with no mutex held, if this is its last
    // owner.
    std::shared_ptr<WaitReceiver> receiver;
    run_step_and_notify([&] {
      if (phase_ == Phase::granted && is_grant_still_valid()) {
        end_reporter_->record_success();
        outcome.emplace().is_acquired = true;
        detach_from_lock(Phase::taken);
        delivering_thread_ = this_thread_number();
        is_callback_imminent_ = is_receiver_a_callback();
      } else if (phase_ == Phase::ended && has_reported_end_) {
        phase_ = Phase::taken;
        outcome = std::move(outcome_);
      } else {
        if (phase_ == Phase::granted) release_untaken();
        if (phase_ != Phase::idle) return;
        is_receiver_responsive_ = true;
        uncount_expired_offer();
        return enter_or_queue_at_gate();
      }
      receiver = std::move(receiver_);
    });
    return outcome;
  }

  /// Records that the application's callback is about to run, so that cancel() stops waiting for
  /// it.
  void on_callback_starting() noexcept override {
    if (!is_in_creating_process()) return;
    const std::lock_guard guard{mutex_};
    if (std::exchange(is_callback_imminent_, false)) delivery_changed_.notify_all();
  }

  /// Records that the receiver has delivered the outcome from take_outcome(), and wakes a
  /// destructor of the lock object that is waiting for the delivery. Does nothing in a forked
  /// child.
  void on_outcome_delivered() noexcept override {
    if (!is_in_creating_process()) return;
    const std::lock_guard guard{mutex_};
    delivering_thread_ = 0;
    delivery_changed_.notify_all();
  }

  void cancel_for_destruction() noexcept override { cancel(); }

  /// Blocks until no other thread is running a callback of this wait or receiving its lock, and any
  /// call of on_wait_ended has returned. On a callback thread, first makes that call itself.
  void await_callback() noexcept override {
    // The caller may be the only callback thread, so it must not wait for a queued on_wait_ended.
    if (callback_threads_->this_thread.is_in_callback()) call_on_wait_ended();
    {
      std::unique_lock guard{mutex_};
      delivery_changed_.wait(guard, [this] {
        const bool is_in_use =
            delivering_thread_ != 0 || (phase_ == Phase::ended && !has_reported_end_);
        return !is_in_use || delivering_thread_ == this_thread_number();
      });
    }
    callback_threads_->await_running_tasks(this);
  }

 private:
  enum class Phase : unsigned char { idle, queued, trying, granted, ended, taken };

  static constexpr const char* operation_name = "async_lock";
  /// The least time that an event loop gets to take a granted lock; a longer lease gives it longer.
  /// There must be a limit, because the event loop may have stopped permanently.
  static constexpr milliseconds min_time_to_take_lock{30'000};

  /// The references to the lock object, and the state that is needed only until the wait ends.
  struct LockAttachment : detail::Pinned {
    explicit LockAttachment(LocalState<Backend>& of) : state(of) {}

    LocalState<Backend>& state;
    ClientState& client = ClientState::of(state.backend);
    Loop& loop = *client.loop();
    std::optional<NonBlockingAcquisition<Backend>> acquiring;  // set in the phase `trying`
    LocalState<Backend>::LeasePtr granted_lease;               // set in the phase `granted`
    Time entered_gate_at{};                                    // when the phase `trying` began
    Time outage_since = never;  // see OperationParameters::outage_since
    /// When the granted lock is released unless the receiver has taken it. It may be `never`.
    Time offer_expires_at{};
    /// True if the lease was already lost when the lock was offered to the receiver. The receiver
    /// gets the lock anyway, as a caller of lock() would.
    bool was_lost_when_offered = false;
  };

  /// Returns true in the process that began the wait, and false in a forked child.
  [[nodiscard]] bool is_in_creating_process() const noexcept {
    return process_generation_ == process_generation();
  }
  /// Returns whether the lock goes to a callback, and not to an event loop.
  [[nodiscard]] bool is_receiver_a_callback() const noexcept {
    return receiver_kind_ == WaitReceiver::Kind::callback;
  }

  /// Schedules this job on the I/O loop. The gate calls it when this wait may be able to enter.
  void wake() noexcept override { attachment_->loop.schedule(*this); }

  /// Runs `step` with mutex_ held; an exception ends the wait with an error. If the step has news
  /// for the receiver, such as a grant or the end of the wait, then calls notify_listeners(). That
  /// happens on a callback thread, unless it needs to call no function of the application.
  template <class Step>
  void run_step_and_notify(const Step& step) noexcept {
    std::shared_ptr<Lease> acquired;
    bool has_listener = receiver_kind_ != WaitReceiver::Kind::event_loop;
    {
      const std::lock_guard guard{mutex_};
      try {
        step();
      } catch (const Failure& failure) {
        fail(failure);
      } catch (const std::exception& error) {  // out of memory
        fail(Failure{errc::connection_failed, error.what()});
      }
      if (!std::exchange(must_notify_listeners_, false)) return;
      acquired = std::move(unreported_grant_);
      has_listener = has_listener || acquired || (!attachment_ && dispatcher_->has_on_wait_ended);
    }
    const auto notify = [self = this->weak_from_this().lock(), acquired = std::move(acquired)] {
      self->notify_listeners(acquired.get());
    };
    has_listener ? callback_threads_->post(this, notify) : notify();
  }

  /// Reports `acquired` to on_event if it is not null, and otherwise any end of the wait to
  /// on_wait_ended. Then calls the receiver.
  void notify_listeners(const Lease* acquired) noexcept {
    if (acquired) {
      update_offer_expiry(false);
      dispatcher_->notify(
          {Event::Kind::acquired, {}, acquired->id, acquired->held_since.load() - started_at_});
      update_offer_expiry(true);
    } else {
      call_on_wait_ended();
    }
    if (const auto to = receiver()) to->receive(this->weak_from_this().lock());
  }
  /// Calls on_wait_ended, once, if the wait has ended without the lock. If another thread is making
  /// that call, waits for it to return: the receiver must not get the outcome earlier.
  void call_on_wait_ended() noexcept {
    std::unique_lock guard{mutex_};
    if (phase_ != Phase::ended || has_reported_end_ || delivering_thread_ == this_thread_number())
      return;
    if (!end_reporter_) return delivery_changed_.wait(guard, [this] { return has_reported_end_; });
    auto report = std::move(end_reporter_);
    delivering_thread_ = this_thread_number();
    guard.unlock();
    report.reset();  // its destructor calls on_wait_ended
    guard.lock();
    has_reported_end_ = true;
    delivering_thread_ = 0;
    delivery_changed_.notify_all();
  }
  /// Sets how long the granted lock is kept. Called with `to_receiver` false before on_event, which
  /// may take any time, and with true afterwards, when an event loop's time to take the lock
  /// begins. If the lock is lost by then, the receiver gets it anyway, as a caller of lock() would.
  void update_offer_expiry(bool to_receiver) noexcept {
    const std::lock_guard guard{mutex_};
    if (phase_ != Phase::granted) return;
    attachment_->was_lost_when_offered = to_receiver && !attachment_->granted_lease->owned();
    expire_offer_at(to_receiver && !is_receiver_a_callback() ? event_loop_offer_deadline() : never);
  }
  /// Returns the receiver, or null if it has already taken the outcome.
  [[nodiscard]] std::shared_ptr<WaitReceiver> receiver() {
    const std::lock_guard guard{mutex_};
    return receiver_;
  }

  // The functions below need mutex_.

  void enter_or_queue_at_gate() {
    auto& gate = attachment_->state.gate;
    if (!gate.try_enter()) {
      contended_ = true;
      if (deadline_.at() <= Time::clock::now()) return end_at_deadline();
      phase_ = Phase::queued;
      if (!gate.enqueue(*this)) return attachment_->loop.schedule_at(*this, deadline_.at());
    }
    on_gate_entered();
  }

  /// Does the work of the current phase that is possible without blocking. A queued wait enters the
  /// gate or times out, a trying wait advances its acquisition, and a granted lock is released if
  /// its offer has expired. If must_wait_for_receiver() is true, a queued or trying wait returns to
  /// the phase `idle` instead.
  void advance_current_phase() {
    const bool is_waiting = phase_ == Phase::queued || phase_ == Phase::trying;
    if (is_waiting && must_wait_for_receiver()) {
      must_notify_listeners_ = true;
      return abandon_wait();
    }
    switch (phase_) {
      case Phase::queued:
        if (!attachment_->state.gate.try_enter_queued(*this)) {
          if (Time::clock::now() < deadline_.at())
            return attachment_->loop.schedule_at(*this, deadline_.at());
          if (!attachment_->state.gate.dequeue(*this)) return end_at_deadline();
        }
        return on_gate_entered();
      case Phase::trying: return advance_acquisition();
      case Phase::granted:
        if (Time::clock::now() < attachment_->offer_expires_at)
          return attachment_->loop.schedule_at(*this, attachment_->offer_expires_at);
        has_offer_expired_ = !is_receiver_a_callback();
        if (has_offer_expired_) ++attachment_->client.expired_offer_count();
        return release_untaken();
      case Phase::idle:
      case Phase::ended:
      case Phase::taken: return;
    }
  }

  /// Returns whether this wait must pause until its receiver calls take_outcome(), which proves
  /// that its event loop is running. That is required while any event loop of this Client has let
  /// an offer expire. Otherwise a stopped event loop would hold the lock for a whole offer for each
  /// of its waits.
  [[nodiscard]] bool must_wait_for_receiver() const {
    return !is_receiver_a_callback() && !is_receiver_responsive_ &&
           attachment_->client.expired_offer_count() > 0;
  }
  /// Decrements ClientState::expired_offer_count() if this wait is counted there, because its event
  /// loop did not take a granted lock in time. Does nothing otherwise.
  void uncount_expired_offer() noexcept {
    if (std::exchange(has_offer_expired_, false)) --attachment_->client.expired_offer_count();
  }

  /// Continues after entering the gate: accepts a local hand-off, or starts to acquire from Redis.
  void on_gate_entered() {
    phase_ = Phase::trying;
    if (const auto taken = attachment_->state.accept_handoff(ReleaseMode::background))
      return on_granted(*taken);
    attachment_->outage_since = attachment_->state.inherit_outage(started_at_);
    attachment_->entered_gate_at = Time::clock::now();
    attachment_->acquiring.emplace(
        NonBlockingArguments<Backend>{attachment_->state.backend, attachment_->state, deadline_,
                                      attachment_->loop, *this, attachment_->outage_since});
    advance_acquisition();
  }

  /// Advances the acquisition from Redis without blocking. Enters the phase `granted` if the lock
  /// is acquired, and ends the wait if the deadline has passed. Postpones the step while another
  /// thread runs exit(). Throws Failure.
  void advance_acquisition() {
    if (const auto time = ExitState::acquire_pause_end(); Time::clock::now() < time)
      return attachment_->loop.schedule_at(*this, time);
    auto& acquiring = *attachment_->acquiring;
    std::optional<bool> is_granted;
    try {
      is_granted = acquiring.advance();
    } catch (const Failure& failure) {
      attachment_->state.record_outage(failure, attachment_->entered_gate_at,
                                       attachment_->outage_since, deadline_);
      throw;
    }
    if (!is_granted) return;
    attachment_->state.outage.clear();
    contended_ = contended_ || acquiring.contended();
    if (!*is_granted) {
      attachment_->state.gate.leave();
      return end_at_deadline();
    }
    const auto acquired = attachment_->state.adopt_granted_lease(acquiring.lease);
    attachment_->acquiring.reset();
    on_granted(acquired);
  }

  /// Marks the lock as held since `acquired`, and enters the phase `granted`.
  void on_granted(Time acquired) {
    phase_ = Phase::granted;
    is_receiver_responsive_ = false;
    must_notify_listeners_ = true;
    unreported_grant_ = attachment_->state.mark_held(started_at_, acquired, contended_, 0);
    attachment_->granted_lease = attachment_->state.latest_lease;
    // A callback needs a thread. If none is available for a whole lease, the lock is released, and
    // the wait starts again when the callback gets its thread.
    const auto lease = attachment_->granted_lease->requested_duration;
    const bool is_queued = is_receiver_a_callback() && lease != no_expiry;
    attachment_->was_lost_when_offered = false;
    expire_offer_at(is_queued ? after(acquired, lease) : event_loop_offer_deadline());
  }
  /// Returns the time by which the application's event loop must take a lock that is offered to it
  /// now. After that time, the lock is released.
  [[nodiscard]] Time event_loop_offer_deadline() const {
    const auto lease = attachment_->granted_lease->requested_duration;
    return after(Time::clock::now(), lease == no_expiry ? min_time_to_take_lock
                                                        : std::max(lease, min_time_to_take_lock));
  }
  /// Schedules the release of the granted lock for `time`, unless the receiver takes it earlier.
  void expire_offer_at(Time time) noexcept {
    attachment_->offer_expires_at = time;
    attachment_->loop.schedule_at(*this, time);
  }

  /// Returns whether the receiver can still get the granted lock. It cannot if the lock has been
  /// unlocked, or was lost during the offer.
  [[nodiscard]] bool is_grant_still_valid() const {
    return attachment_->state.held &&
           attachment_->state.get_latest_lease() == attachment_->granted_lease &&
           (attachment_->was_lost_when_offered || attachment_->granted_lease->owned());
  }

  /// Releases a granted lock that the receiver has not taken, and returns to the phase `idle`.
  void release_untaken() noexcept {
    phase_ = Phase::idle;
    const auto lease = std::move(attachment_->granted_lease);
    if (attachment_->state.get_latest_lease() != lease || !attachment_->state.held.exchange(false))
      return;
    std::optional<Event::Kind> how = Event::Kind::abandoned;
    try {
      how = attachment_->state.stop_renewing_and_release(lease, ReleaseMode::background);
    } catch (const std::exception&) {  // the lock stays taken until it expires
    }
    attachment_->state.gate.leave();
    if (how) DeferredUnlockReport{lease}.notify(*how);
    attachment_->client.ensure_sending_releases();
  }

  /// Leaves the queue or the gate, releases whatever the wait holds, and returns to the phase
  /// `idle`.
  void abandon_wait() noexcept {
    auto& gate = attachment_->state.gate;
    switch (std::exchange(phase_, Phase::idle)) {
      case Phase::queued:
        if (gate.dequeue(*this))
          attachment_->state.leave_gate_without_lock(ReleaseMode::background);
        return;
      case Phase::trying:
        if (attachment_->acquiring) attachment_->acquiring->abandon();
        attachment_->acquiring.reset();
        return gate.leave();
      case Phase::granted: return release_untaken();
      case Phase::idle:
      case Phase::ended:
      case Phase::taken: return;
    }
  }

  /// Releases whatever the wait holds, and ends the wait with the outcome that it was cancelled.
  void end_cancelled() noexcept {
    abandon_wait();
    outcome_.is_cancelled = true;
    detach_from_lock(Phase::ended);
  }
  void end_at_deadline() noexcept {
    (void)end_reporter_->record_timeout_or_cancellation(contended_, nullptr);
    detach_from_lock(Phase::ended);
  }
  /// Ends the wait with an error. Takes `failure` by value, because the original may belong to the
  /// acquisition that this function destroys.
  void fail(Failure failure) noexcept {
    if (!attachment_) return;
    try {
      outcome_.error =
          end_reporter_->record_failure(error_of(operation_name, dispatcher_->name(), failure));
    } catch (const std::exception&) {  // out of memory
    }
    abandon_wait();
    detach_from_lock(Phase::ended);
  }

  /// Enters `phase`, which is `ended` or `taken`, and drops all references to the lock object.
  void detach_from_lock(Phase phase) noexcept {
    must_notify_listeners_ = phase == Phase::ended;
    phase_ = phase;
    uncount_expired_offer();
    attachment_->acquiring.reset();
    attachment_->client.ensure_sending_releases();
    attachment_->loop.remove(*this);
    attachment_.reset();
  }

  const Deadline deadline_;
  const WaitReceiver::Kind receiver_kind_;
  const std::shared_ptr<ThreadPool> callback_threads_;
  const std::shared_ptr<EventDispatcher> dispatcher_;
  const std::shared_ptr<WaitList> pending_waits_;
  const unsigned process_generation_ = process_generation();  // identifies the creating process
  const Time started_at_ = Time::clock::now();

  std::mutex mutex_;  // guards all below
  /// Notified when delivering_thread_ or is_callback_imminent_ is reset.
  ConditionVariable delivery_changed_;
  Phase phase_ = Phase::idle;
  std::optional<LockAttachment> attachment_;  // nothing in the phases `ended` and `taken`
  std::shared_ptr<WaitReceiver> receiver_;    // null once it has taken the outcome
  bool contended_ = false;                    // another acquisition held or wanted the lock
  /// True from when take_outcome() gives the lock to a callback until that callback begins.
  bool is_callback_imminent_ = false;
  /// True if this wait's offer has expired, and the receiver has not called take_outcome() since.
  bool has_offer_expired_ = false;
  /// True if the receiver has restarted the wait since the latest grant, and so is known to run.
  bool is_receiver_responsive_ = false;
  /// True if the current step must be followed by notify_listeners().
  bool must_notify_listeners_ = false;
  /// The grant that on_event has yet to be notified of, or null.
  std::shared_ptr<Lease> unreported_grant_;
  /// Calls on_wait_ended when it is destroyed. Null once a thread has begun that call.
  std::unique_ptr<EndedWaitReporter> end_reporter_;
  /// True once on_wait_ended has returned, or if there is no such callback.
  bool has_reported_end_ = !dispatcher_->has_on_wait_ended;
  /// The number of the thread that is calling on_wait_ended or receiving the lock, or 0 if none is.
  std::uint64_t delivering_thread_ = 0;
  WaitOutcome outcome_;  // what take_outcome() returns in the phase `ended`
};

}  // namespace redis_lock::detail
