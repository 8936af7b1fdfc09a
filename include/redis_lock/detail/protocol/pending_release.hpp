#pragma once

// Releases that Redis has not confirmed yet, and the containers in which they wait.

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstddef>
#include <exception>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <utility>

#include <redis_lock/detail/base/backoff.hpp>
#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/failure.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/protocol/commands.hpp>
#include <redis_lock/detail/protocol/errors.hpp>
#include <redis_lock/detail/protocol/lock_commands.hpp>
#include <redis_lock/detail/protocol/probe.hpp>
#include <redis_lock/detail/protocol/scripts.hpp>

namespace redis_lock::detail {

/// An id that holds a lock or may hold it, with everything that is needed to release it.
struct ReleaseTarget {
  std::shared_ptr<const Keys> keys;
  std::string id;
  /// The lifetime of the release's signal in milliseconds. If empty, the release wakes no waiter.
  std::string signal_expire;
  /// The lock stays reserved until this time, for Options::min_hold. Time::min() means no reserve.
  Time min_hold_until = Time::min();
  /// When the caller began to acquire the lock, or `never` for a QuorumLock.
  Time requested_at = never;
  /// True if a holder unlocks. If a restart has erased the key, the waiters wait for this release:
  /// see RestartRule. So the release wakes one of them although it frees nothing. The release of an
  /// abandoned attempt must not, because the holder may still be working.
  bool wakes_waiter_if_gone = false;

  /// Returns whether a wake-up must follow the release, if the server may have restarted. `is_gone`
  /// is true if Redis has replied that the key is gone. A reader always wakes a waiter, because its
  /// release sends no signal if the writer gate has expired during the outage.
  [[nodiscard]] bool needs_wake_up(bool is_gone) const noexcept {
    return wakes_waiter_if_gone && (is_gone || keys->kind == Keys::Kind::reading);
  }
};

/// A release that Redis has not confirmed yet: an entry in the Client's ReleaseOutbox.
///
/// It knows its commands, and what each reply means. ReleaseOutbox decides when and where it is
/// sent.
///
/// An entry made by wake_only() or wake_after_loss() releases nothing, and only wakes a waiter. No
/// entry can free another holder's lock, because every release names its id.
///
/// Threads. Not synchronised. A PendingRelease has one owner at a time.
class PendingRelease : Pinned {
 public:
  /// What the sender must do with the release after a reply.
  enum class Outcome : unsigned char {
    /// Send the release again immediately, on the same connection.
    again,
    /// The server cannot run the release now. Move it to the ReleaseQueue.
    refused,
    /// The server has denied the release to this login. Move it to the ReleaseQueue.
    denied,
    /// The release is finished, and can be destroyed.
    ended
  };

  /// Creates the release of the id in `target`, and sends nothing. `lease_expired_by` is the time
  /// by which the lease has certainly expired. `is_doubtful` is true if the lock may already be
  /// free, or if the attempt to acquire it may still run.
  PendingRelease(std::shared_ptr<const ReleaseTarget> target, Time lease_expired_by,
                 bool is_doubtful = true)
      : target_(std::move(target)),
        lease_expired_by_(lease_expired_by),
        may_be_released_already_(is_doubtful) {}
  virtual ~PendingRelease() = default;

  /// Returns an entry that releases nothing, and only wakes the first waiter if the lock is free.
  /// It is sent for a waiter that may have taken the signal of a release, and then gave up.
  [[nodiscard]] static std::unique_ptr<PendingRelease> wake_only(
      std::shared_ptr<const ReleaseTarget> target) {
    auto release = std::make_unique<PendingRelease>(std::move(target), Time::clock::now());
    release->command_form_ = CommandForm::wake;
    return release;
  }

  /// Returns the entry that replaces the release of a holder which knows that its key is gone: see
  /// ReleaseTarget::wakes_waiter_if_gone.
  [[nodiscard]] static std::unique_ptr<PendingRelease> wake_after_loss(
      std::shared_ptr<const ReleaseTarget> target) {
    auto release = wake_only(std::move(target));
    release->command_form_ = CommandForm::wake_after_loss;
    return release;
  }

  /// Records that the server may have restarted since the lock was requested. That enables
  /// ReleaseTarget::wakes_waiter_if_gone. The signal then also lasts at least until `signal_until`:
  /// a waiter that reconnects after the signal has expired would wait for a holder that has left.
  void allow_for_restart(Time signal_until = Time::min()) noexcept {
    may_follow_restart_ = true;
    signal_until_ = signal_until;
  }

  /// Returns another release of the same id, which reports its result to nobody. Returns null for
  /// an entry that only wakes a waiter, or if there is no memory.
  [[nodiscard]] std::unique_ptr<PendingRelease> copy() const noexcept try {
    return is_wake_only() ? nullptr : std::make_unique<PendingRelease>(target_, lease_expired_by_);
  } catch (const std::exception&) {
    return nullptr;
  }

  [[nodiscard]] bool is_wake_only() const noexcept {
    return command_form_ == CommandForm::wake || command_form_ == CommandForm::wake_after_loss;
  }

  [[nodiscard]] const ReleaseTarget& release_target() const noexcept { return *target_; }
  /// Returns the lock's key, which selects the server in a cluster.
  [[nodiscard]] const std::string& key() const noexcept { return target_->keys->lock; }

  /// Returns the time by which the lease has certainly expired, so that no release is needed.
  [[nodiscard]] Time lease_expired_by() const noexcept { return lease_expired_by_; }
  /// Returns whether the result of this release is reported to the application. The base version
  /// returns false.
  [[nodiscard]] virtual bool reports_result_to_user() const noexcept { return false; }
  /// Returns whether the latest script_call() may find the lock free because an earlier one has
  /// already run, or because the release was doubtful from the start.
  [[nodiscard]] bool may_be_repeat_send() const noexcept { return may_be_repeat_send_; }

  /// Returns the script call to send now, with the remaining min_hold, and records that the release
  /// may have run. The result is valid until the next script_call().
  [[nodiscard]] ScriptCall script_call() {
    may_be_repeat_send_ = std::exchange(may_be_released_already_, true);
    min_hold_left_.clear();
    if (target_->min_hold_until != Time::min()) {
      const auto left = time_until(target_->min_hold_until, Time::clock::now());
      if (left > left.zero()) min_hold_left_ = std::to_string(left.count());
    }
    if (target_->signal_expire.empty())
      return {&release_quietly_script, {target_->keys->lock}, {target_->id, min_hold_left_}};
    return release_call(*target_->keys, target_->id, signal_lifetime(), min_hold_left_);
  }

  // During a slot migration, the lock's keys can be on two servers, and Redis refuses a script that
  // uses both. The release is then split: one command for the lock's key, and the signal after it.

  /// Appends the commands of this release to `commands`. That is usually one call of the release
  /// script. An entry that only wakes a waiter adds only the commands for the wake-up. If a slot
  /// migration has split the keys between two servers, the release and the wake-up are separate
  /// commands. `how` says whether each script is sent as a digest or as text.
  void add_to(Commands& commands, SendScript how = SendScript::by_digest) {
    const auto& keys = target_->keys;
    const auto& id = target_->id;
    const auto add = [&](const ScriptCall& script) { add_call(commands, script, how); };
    if (command_form_ == CommandForm::atomic_script) return add(script_call());
    const auto signal_expire = signal_lifetime();
    if (command_form_ == CommandForm::wake)
      return add(probe_call(*keys, ProbeMode::wake_first, signal_expire));
    // The restart may have erased the holders of other permits too, so wake only one waiter.
    if (command_form_ == CommandForm::wake_after_loss)
      return add(probe_call(*keys, ProbeMode::wake_one, signal_expire));
    const bool has_split_keys = command_form_ == CommandForm::split_keys;
    if (has_split_keys && !keys->uses_sorted_set()) {
      add({&release_quietly_script, {keys->lock}, {id, min_hold_left_}});
    } else if (has_split_keys && min_hold_left_.empty()) {
      commands.add({"ZREM", keys->lock, id});
    } else if (has_split_keys) {
      add(extend_call(*keys, id, min_hold_left_));
    }
    const bool is_for_writer = has_split_keys && keys->kind == Keys::Kind::reading;
    add_signal(commands, is_for_writer ? keys->readers_gone_signal : keys->signal, signal_expire,
               replaces_old_signals());
  }
  /// Returns the number of replies to the commands from add_to(). Only the first reply matters.
  [[nodiscard]] std::size_t reply_count() const noexcept {
    if (command_form_ == CommandForm::atomic_script || is_wake_only()) return 1;
    return (command_form_ == CommandForm::split_keys ? 1U : 0U) +
           (replaces_old_signals() ? 3U : 2U);
  }
  /// Handles the first reply to the commands from add_to(). Returns true if `reply` is now the
  /// result of the release, in the numbers of release_script. Returns false if the release has
  /// switched to a fallback form: call add_to() again, and send the new commands.
  [[nodiscard]] bool accept_reply_or_fall_back(Reply& reply) {
    switch (command_form_) {
      case CommandForm::atomic_script:
        if (shows_split_keys(reply)) command_form_ = CommandForm::split_keys;
        return command_form_ == CommandForm::atomic_script;
      case CommandForm::split_keys:
        if (target_->keys->uses_sorted_set() && min_hold_left_.empty()) {
          // ZREM replies with the number of ids that it has removed.
          const auto result = reply.integer == 1 ? ScriptResult::ok : ScriptResult::gone;
          reply.integer = static_cast<long long>(result);
        }
        command_form_ = CommandForm::atomic_script;
        return true;
      case CommandForm::wake:
        if (!reply.is_error()) break;
        command_form_ = CommandForm::signal;  // needs no script, and one key only
        return false;
      case CommandForm::wake_after_loss:
        if (reply.is_error()) return true;  // a plain signal could wake a waiter beside a holder
        break;
      case CommandForm::signal: break;
    }
    reply = {Reply::Kind::integer};
    return true;
  }

  /// Sends the release over `link`, with any fallback form that it needs, and returns its reply.
  /// `commands` is a scratch buffer, whose memory is reused.
  template <class Link>
  [[nodiscard]] Reply send(Link& link, Commands& commands) {
    for (;;) {
      commands.clear();
      add_to(commands);
      auto replies = link.exchange(commands);
      auto reply = std::move(replies.front());
      link.recycle_reply_buffer(std::move(replies));
      if (accept_reply_or_fall_back(reply)) return reply;
    }
  }

  /// Sends the release over `link`, and returns its result. Throws Failure; the caller may then
  /// call this function again, with another connection. If an earlier call may have released the
  /// lock, the result is `ok` whatever Redis replies.
  template <class Link>
  [[nodiscard]] ScriptResult send_for_result(Link& link, Commands& commands) {
    const bool in_doubt = std::exchange(has_send_without_reply_, true);
    try {
      const auto result = script_result_of(send(link, commands), "the release script");
      if (begin_wake_up_after(result)) send_ignoring_failure(link, commands);
      return in_doubt ? ScriptResult::ok : result;
    } catch (const Failure& failure) {
      if (failure.code() == errc::server_error)
        has_send_without_reply_ = in_doubt;  // it was refused
      throw;
    }
  }

  /// Handles the result of the release, and returns what to do next. Calls on_release_confirmed()
  /// or on_failure() if the release is finished.
  ///
  /// `is_repeated` is true if the release was sent on another connection than the first time. If
  /// the id then holds nothing, either the first release has run, or the attempt is delayed and may
  /// still run. So the release is sent once more, and only the second such reply counts.
  ///
  /// `may_new_login_help` is true if a new connection might avoid the error in `reply`.
  [[nodiscard]] Outcome on_reply(const Reply& reply, bool is_repeated,
                                 bool may_new_login_help = false) noexcept {
    try {
      if (reply.is_error("NOSCRIPT")) return Outcome::again;
      const bool has_moved = reply.is_error("MOVED") || reply.is_error("ASK");
      if (is_transient_error(reply) || is_about_a_moved_key(reply) || (has_moved && !is_repeated))
        return Outcome::refused;
      // A former master may have sent MISCONF. The queue reports it if a new connection agrees.
      if (is_about_failed_save(reply)) return Outcome::refused;
      const auto result = script_result_of(reply, "the release script");
      const bool is_doubtful = is_repeated && result != ScriptResult::ok;
      if (is_doubtful && !std::exchange(resend_found_id_absent_, true)) return Outcome::again;
      on_release_confirmed(is_repeated ? ScriptResult::ok : result);
      if (begin_wake_up_after(result)) return Outcome::again;
    } catch (const Failure& failure) {
      on_failure(failure);
      if (failure.may_succeed_later()) return Outcome::refused;
      if (may_new_login_help) return Outcome::denied;
    } catch (const std::exception&) {  // no memory for the text
    }
    return Outcome::ended;
  }

  /// Called if the release got a final error, or if the server has not replied within the retry
  /// time of an operation. In the second case, the release is still resent. It is also resent after
  /// a temporary error, and if a new login may help. The base version does nothing.
  virtual void on_failure(const Failure&) noexcept {}

  /// The time from which a transient failure is reported. `never` if no report is wanted, or if one
  /// was already made.
  Time report_failure_from = never;
  /// The time at which the release is resent, while it waits in a ReleaseQueue.
  Time next_resend_at = Time::min();
  /// The back-off between further attempts.
  Backoff backoff{milliseconds{100}, milliseconds{1000}};
  /// The next entry of the ReleaseList that holds this release, or null.
  std::unique_ptr<PendingRelease> next;

 protected:
  /// Called when Redis has confirmed the release. The result is `ok` if the id held the lock until
  /// then, or if an earlier send may have released it. Otherwise it tells why the id held nothing.
  /// The base version does nothing.
  virtual void on_release_confirmed(ScriptResult) noexcept {}

 private:
  /// How the entry is sent. In the order of the values:
  /// * as one script that releases and signals;
  /// * as a release of the lock's key followed by a signal, during a slot migration;
  /// * as a probe that wakes the first waiter if the lock is free;
  /// * as a plain signal, if that probe was refused;
  /// * as a probe that wakes one waiter if the lock is free, after a possible restart.
  enum class CommandForm : unsigned char {
    atomic_script,
    split_keys,
    wake,
    signal,
    wake_after_loss
  };

  /// Returns the lifetime of the signal in milliseconds, which is valid until the next call.
  [[nodiscard]] std::string_view signal_lifetime() {
    const auto& usual = target_->signal_expire;
    if (signal_until_ == Time::min() || usual.empty()) return usual;
    const long long needed = time_until(signal_until_, Time::clock::now()).count();
    return prolonged_signal_expire_ = std::to_string(std::max(std::stoll(usual), needed));
  }

  /// Turns this entry into the wake-up that must follow a release with this `result`, and returns
  /// true. Returns false if no wake-up must follow.
  [[nodiscard]] bool begin_wake_up_after(ScriptResult result) noexcept {
    if (!may_follow_restart_ || is_wake_only()) return false;
    if (!target_->needs_wake_up(result == ScriptResult::gone)) return false;
    command_form_ = CommandForm::wake_after_loss;
    return true;
  }
  /// Sends the wake-up that follows a release. Its failure must not replace the release's result.
  template <class Link>
  void send_ignoring_failure(Link& link, Commands& commands) try {
    (void)send(link, commands);
  } catch (const Failure&) {  // the waiters stop waiting after one lease
  }

  /// Returns false if the lock to be released is a permit of a Semaphore, and true otherwise. The
  /// signal list of a Semaphore keeps one signal for each released permit. The signal list of any
  /// other lock keeps at most one signal. Does no I/O.
  [[nodiscard]] bool replaces_old_signals() const noexcept {
    return target_->keys->kind != Keys::Kind::permit;
  }

  /// Returns whether the reply shows that a slot migration has split the keys between two servers.
  [[nodiscard]] static bool shows_split_keys(const Reply& reply) {
    return (reply.is_error("TRYAGAIN") && !contains_text(reply, "MOVED")) ||
           is_about_a_moved_key(reply);
  }

  const std::shared_ptr<const ReleaseTarget> target_;
  const Time lease_expired_by_;
  /// may_be_released_already_ is true once the id may have been released. For may_be_repeat_send_,
  /// see may_be_repeat_send().
  bool may_be_released_already_, may_be_repeat_send_ = false;
  /// The remaining min_hold in milliseconds, as of the latest script_call(). Empty if there is
  /// none.
  std::string min_hold_left_;
  /// What allow_for_restart() has recorded, and the storage for signal_lifetime().
  bool may_follow_restart_ = false;
  Time signal_until_ = Time::min();
  std::string prolonged_signal_expire_;
  /// True once a call of send_for_result() has ended without a reply.
  bool has_send_without_reply_ = false;
  /// True once a resent release has found that the id holds nothing.
  bool resend_found_id_absent_ = false;
  /// The form that is sent next, or that was sent last.
  CommandForm command_form_ = CommandForm::atomic_script;
};

using ReleasePtr = std::unique_ptr<PendingRelease>;

/// An intrusive FIFO list that owns releases. Does not allocate, so that no release is lost when
/// the process is out of memory.
class ReleaseList {
 public:
  ReleaseList() = default;

  /// Creates a list that holds only `one`, which must not be null.
  ReleaseList(ReleasePtr one) noexcept { add(std::move(one)); }

  /// Takes over all releases of `others`, and leaves that list empty.
  ReleaseList(ReleaseList&& others) noexcept { add(std::move(others)); }
  ReleaseList& operator=(ReleaseList&&) = delete;
  ~ReleaseList() {
    while (take()) {
    }
  }

  /// Returns the first release, or null if the list is empty. Follow `next` to reach the others.
  [[nodiscard]] PendingRelease* first() const noexcept { return first_.get(); }
  /// Appends `release`, which must not be null, and whose `next` must be null.
  void add(ReleasePtr release) noexcept {
    *tail_ = std::move(release);
    tail_ = &(*tail_)->next;
  }
  /// Moves all releases of `others` to the end of this list, in order. Leaves `others` empty.
  void add(ReleaseList&& others) noexcept {
    if (!others.first_) return;
    *tail_ = std::move(others.first_);
    tail_ = std::exchange(others.tail_, &others.first_);
  }
  /// Removes and returns the first release. Returns null if the list is empty.
  ReleasePtr take() noexcept {
    auto taken = std::move(first_);
    if (taken) first_ = std::move(taken->next);
    if (!first_) tail_ = &first_;
    return taken;
  }

 private:
  ReleasePtr first_;
  /// The null pointer at the end of the list, where add() stores the next release.
  ReleasePtr* tail_ = &first_;
};

/// The releases of a Client that got no reply on their first connection, and wait to be resent on
/// another one. Each has its own time for the next attempt. Safe to share between threads.
class ReleaseQueue {
 public:
  /// `on_added` is called whenever releases are added, with no mutex held. It may be null, and must
  /// not throw.
  explicit ReleaseQueue(std::function<void()> on_added = nullptr)
      : on_added_(std::move(on_added)) {}

  /// Returns whether no release is queued, due or not. Takes no mutex.
  [[nodiscard]] bool is_empty() const noexcept { return is_empty_; }

  /// Adds releases, and makes them due immediately. Their failures are reported from
  /// `report_failure_from` on, or not at all if that is `never`.
  void add(ReleaseList all, Time report_failure_from) noexcept {
    for (auto* each = all.first(); each; each = each->next.get()) {
      each->report_failure_from = report_failure_from;
      each->next_resend_at = Time::min();
    }
    put_back(std::move(all));
  }
  /// Adds releases without changing the times of their next attempts.
  void put_back(ReleaseList all) noexcept {
    {
      const std::lock_guard guard{mutex_};
      releases_.add(std::move(all));
      is_empty_ = releases_.first() == nullptr;
    }
    if (on_added_ && !is_empty_) on_added_();
  }

  /// Removes and returns up to `most` releases that are due and that `fits(const PendingRelease&)`
  /// accepts. Also destroys the releases whose lease_expired_by() is more than
  /// longest_server_freeze ago. They are kept for that long because a frozen server may still run
  /// the attempt when it resumes.
  template <class Fits>
  [[nodiscard]] ReleaseList take_due(Time now, std::size_t most, const Fits& fits) {
    // `over` is declared before the guard, because destroying a release may run callbacks, which
    // must not happen under the mutex.
    ReleaseList due, over;
    const std::lock_guard guard{mutex_};
    ReleaseList all{std::move(releases_)};
    while (auto release = all.take()) {
      const bool is_over = release->lease_expired_by() < now - longest_server_freeze;
      const bool takes = !is_over && most > 0 && release->next_resend_at <= now && fits(*release);
      if (takes) --most;
      auto& others = is_over ? over : releases_;
      (takes ? due : others).add(std::move(release));
    }
    is_empty_ = releases_.first() == nullptr;
    return due;
  }
  /// Returns the key of the first release that is due and that `fits(const PendingRelease&)`
  /// accepts, or nothing if there is none.
  template <class Fits>
  [[nodiscard]] std::optional<std::string> first_due_key(Time now, const Fits& fits) {
    const std::lock_guard guard{mutex_};
    for (const auto* each = releases_.first(); each; each = each->next.get()) {
      if (each->next_resend_at <= now && fits(*each)) return each->key();
    }
    return std::nullopt;
  }
  /// Returns the earliest time at which a release is due, or `never` if the queue is empty.
  [[nodiscard]] Time next_resend_at() noexcept {
    const std::lock_guard guard{mutex_};
    auto next = never;
    for (const auto* each = releases_.first(); each; each = each->next.get())
      next = std::min(next, each->next_resend_at);
    return next;
  }

  /// Makes all releases due immediately. Those that still have a failure report pending will report
  /// their next failure. Returns whether reports_result_to_user() is true for any release in the
  /// queue.
  [[nodiscard]] bool make_all_due() noexcept {
    bool is_awaited = false;
    const std::lock_guard guard{mutex_};
    for (auto* each = releases_.first(); each; each = each->next.get()) {
      each->next_resend_at = Time::min();
      if (each->report_failure_from != never) each->report_failure_from = Time::min();
      is_awaited = is_awaited || each->reports_result_to_user();
    }
    return is_awaited;
  }

 private:
  /// How long a release is kept after its lease should have expired. A frozen server reads the
  /// attempt only when it resumes, so the lease may begin that much later.
  static constexpr std::chrono::minutes longest_server_freeze{10};

  const std::function<void()> on_added_;
  std::mutex mutex_;  // guards releases_
  ReleaseList releases_;
  std::atomic<bool> is_empty_{true};
};

}  // namespace redis_lock::detail
