#include "lock_or_permit.hpp"

#include <algorithm>
#include <chrono>
#include <exception>
#include <mutex>
#include <stdexcept>
#include <thread>
#include <utility>
#include <vector>

#include <redis_lock/detail/base/cancellation.hpp>
#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/failure.hpp>
#include <redis_lock/detail/base/thread.hpp>
#include <redis_lock/detail/client/renewer.hpp>
#include <redis_lock/endpoint.hpp>
#include <redis_lock/error.hpp>
#include <redis_lock/inspect.hpp>
#include <redis_lock/once.hpp>
#include <redis_lock/options.hpp>

#include "guardian.hpp"
#include "message.hpp"

namespace redis_lock_command {
namespace {

using Clock = Signals::Clock;
using redis_lock::errc;
using redis_lock::Error;
using redis_lock::detail::Cancellation;
using redis_lock::detail::Once;
using std::chrono::milliseconds;

/// How long to wait for work that must not delay the exit, such as a cancelled wait.
constexpr milliseconds cleanup_timeout{250};

/// Returns whether waiting may help: Redis is unreachable, or is restarting or failing over.
[[nodiscard]] bool is_transient(const Error& error) {
  return error.code() == errc::connection_failed || error.code() == errc::timed_out ||
         redis_lock::detail::Failure::is_transient(error);
}

/// Returns the time until the deadline, but at least 1 ms. Without a deadline, returns no_expiry.
[[nodiscard]] milliseconds time_left(const std::optional<Clock::time_point>& deadline) {
  if (!deadline) return redis_lock::no_expiry;
  return std::max(std::chrono::ceil<milliseconds>(*deadline - Clock::now()), milliseconds{1});
}

/// Starts a detached thread. If the system refuses, throws a std::runtime_error with advice.
template <class Function>
void start_thread(const Function& function) try {
  std::thread{function}.detach();
} catch (const std::system_error& error) {
  throw std::runtime_error("no thread can be started: " +
                           redis_lock::detail::describe_refused_thread(error.code()));
}

/// Waits until another thread has raised the flag `finished`, but for no longer than
/// cleanup_timeout. Returns whether the flag is raised.
bool await_briefly(Cancellation& finished) {
  finished.sleep_until(redis_lock::detail::Clock::now() + cleanup_timeout);
  return finished.requested();
}

/// Gets the lock on a thread of its own, so that a signal can end the wait whatever Redis does.
///
/// With --wait, this is a timed call of the library. So the result at the deadline is certain: the
/// call returns false if Redis has replied that the lock is busy, and throws if it has not replied.
class BackgroundWait {
 public:
  /// Starts the wait. With a `deadline`, an outage of Redis is retried until then. Without one, the
  /// library's first error ends the wait.
  BackgroundWait(LockOrPermit lockable, const Signals& signals, bool tries_once,
                 const std::optional<Clock::time_point>& deadline)
      : state_(std::make_shared<State>()) {
    // If the thread takes too long to end, it is abandoned. So `signals` must live until the
    // process exits.
    start_thread([state = state_, lockable = std::move(lockable), &signals, tries_once, deadline] {
      state->attempt_with_retries(lockable, tries_once, deadline);
      state->finished.request();
      signals.wake_main();
    });
  }

  [[nodiscard]] bool has_finished() const { return state_->finished.requested(); }
  /// Cancels the wait, and waits briefly for it to end. Returns whether it has acquired the lock by
  /// then. Ignores an error, such as that of the outage in which the wait was cancelled.
  [[nodiscard]] bool stop() {
    state_->cancellation.request();
    return await_briefly(state_->finished) && state_->acquired;
  }
  /// Returns whether the finished wait has acquired the lock. Rethrows its exception if it failed.
  [[nodiscard]] bool acquired() const {
    if (state_->error) std::rethrow_exception(state_->error);
    return state_->acquired;
  }
  /// Returns whether the finished wait found that the command of `once` has already run in this
  /// period.
  [[nodiscard]] bool found_marker() const { return state_->found_marker; }

 private:
  struct State {
    Cancellation cancellation;
    Cancellation finished;  // raised by the thread, after it has stored its result
    bool acquired = false, found_marker = false;
    std::exception_ptr error;

    /// The body of the thread. Repeats attempt() during an outage, and stores the result or the
    /// error.
    void attempt_with_retries(const LockOrPermit& lockable, bool tries_once,
                              const std::optional<Clock::time_point>& deadline) {
      for (;;) {
        try {
          attempt(lockable, tries_once ? milliseconds::zero() : time_left(deadline));
          error = nullptr;
          return;
        } catch (const Error& failure) {
          error = std::current_exception();
          if (!deadline || !is_transient(failure)) return;
        } catch (...) {
          error = std::current_exception();
          return;
        }
        constexpr milliseconds pause{500};
        cancellation.sleep_until(redis_lock::detail::Clock::now() +
                                 std::min(pause, time_left(deadline)));
        if (cancellation.requested() || Clock::now() >= *deadline) return;
      }
    }

    /// Waits for at most `limit`. If that is zero, tries once, and reconnects for retry_for.
    void attempt(const LockOrPermit& lockable, milliseconds limit) {
      if (lockable.once) {
        const auto whose = lockable.once->await_turn(limit, &cancellation);
        acquired = whose == Once::Turn::must_run;
        found_marker = whose == Once::Turn::already_done;
      } else if (limit == milliseconds::zero()) {
        acquired = lockable.visit([](auto& lock) { return lock.try_lock(); });
      } else if (lockable.permit) {
        acquired = lockable.permit->try_lock_unless_cancelled(limit, cancellation);
      } else {
        acquired = lockable.lock->try_lock_unless_cancelled(limit, cancellation);
      }
    }
  };

  std::shared_ptr<State> state_;
};

/// Returns "held by <holder>" and the remaining lease, for the message about a busy lock.
std::string holder_text(const redis_lock::HeldLock& held) {
  auto text = "held by " + printable(held.owner);
  if (held.time_left) text += ", whose lease has " + seconds_text(*held.time_left) + " left";
  return text;
}

/// Returns a Client that gives up quickly, for requests that only improve a message.
redis_lock::Client impatient_client(redis_lock::Endpoint endpoint) {
  endpoint.connect_timeout = std::min(endpoint.connect_timeout, cleanup_timeout);
  endpoint.command_timeout = std::min(endpoint.command_timeout, cleanup_timeout);
  endpoint.retry_for = milliseconds::zero();
  return endpoint;
}

/// Returns the holder of the lock of `run`, if there is one, or the holders of its permits.
std::vector<redis_lock::HeldLock> read_holders(const redis_lock::Client& client,
                                               const Target& target, const RunOptions& run) {
  if (run.slots > 0) return redis_lock::holders(client, run.name, redis_lock::LockKind::permit);
  const auto held = redis_lock::held_lock(client, run.lock_name(), target.key_prefix);
  return held ? std::vector{*held} : std::vector<redis_lock::HeldLock>{};
}

/// Reports for --verbose whom redis-lock waits for, and when Redis is unreachable.
///
/// Redis does not announce a new holder, and the wait retries an outage silently. So a thread polls
/// Redis once a second. It has a Client of its own, so that the wait keeps its position, and still
/// notices a restart by itself. A poll has the timeouts of the URI, because shorter ones would
/// report a slow server as unreachable.
class WaitLog {
 public:
  /// Starts the thread. Waits briefly for its first poll, so that even a short wait is reported.
  WaitLog(const Target& target, const RunOptions& run)
      : state_(std::make_shared<State>(target, run)) {
    start_thread([state = state_] {
      state->poll_until_stopped();
      state->finished.request();
    });
    await_briefly(state_->has_polled);
  }
  WaitLog(const WaitLog&) = delete;
  WaitLog& operator=(const WaitLog&) = delete;
  /// Waits briefly for the thread, which would count against the job's limit on tasks.
  ~WaitLog() {
    state_->stop.request();
    await_briefly(state_->finished);
  }

  /// Ends the log, because Redis has replied to the wait itself. That reply can precede the first
  /// poll after an outage, so this reports the end of the outage, if there was one.
  void end_with_reply() {
    const std::lock_guard guard{state_->mutex};
    state_->stop.request();
    state_->print_end_of_outage();
  }

 private:
  struct State {
    State(Target polled, RunOptions options) : target(std::move(polled)), run(std::move(options)) {
      target.endpoint.retry_for = milliseconds::zero();
    }

    /// The body of the thread. The log only explains the wait, so no failure here may end it.
    void poll_until_stopped() try {
      const redis_lock::Client client{target.endpoint};
      while (!stop.requested()) {
        poll(client);
        has_polled.request();
        stop.sleep_until(redis_lock::detail::Clock::now() + std::chrono::seconds{1});
      }
    } catch (const std::exception&) {  // out of memory
    }

    /// Asks Redis for the holders, and prints what has changed since the previous poll.
    void poll(const redis_lock::Client& client) {
      std::vector<redis_lock::HeldLock> holders;
      std::optional<std::string> outage;
      try {
        holders = read_holders(client, target, run);
      } catch (const Error& error) {  // any other error is a reply, so Redis is reachable
        if (is_transient(error)) outage = error_text(error);
      }
      const std::lock_guard guard{mutex};
      if (stop.requested()) return;
      if (!outage) {
        print_end_of_outage();
        print_if_changed(holders);
      } else if (!std::exchange(is_unreachable, true)) {
        log_line("Redis is unreachable: " + printable(*outage));
      }
    }

    /// Needs the mutex.
    void print_end_of_outage() {
      if (std::exchange(is_unreachable, false)) log_line("Redis is back");
    }

    /// Prints the holders if they keep this process out, and have changed.
    void print_if_changed(const std::vector<redis_lock::HeldLock>& holders) {
      if (holders.empty() || holders.size() < run.slots) return;
      std::string ids;
      for (const auto& each : holders) ids += (ids.empty() ? "" : ", ") + printable(each.owner);
      if (std::exchange(printed_ids, ids) == ids) return;
      log_line("waiting for \"" + printable(run.lock_name()) + "\", which is held by " + ids);
    }

    Target target;
    const RunOptions run;
    Cancellation stop;
    Cancellation has_polled, finished;  // raised by the thread
    std::mutex mutex;                   // guards all below, and is held while a line is printed
    bool is_unreachable = false;        // whether an outage is printed, and its end is not
    std::string printed_ids;
  };

  const std::shared_ptr<State> state_;
};

/// Returns the end of the message about a busy lock, with its holder if Redis names one quickly.
std::string busy_text(const Target& target, const RunOptions& run) try {
  const auto held = read_holders(impatient_client(target.endpoint), target, run);
  if (run.slots > 0) return " has no slot left: " + std::to_string(held.size()) + " are taken";
  return " is " + (held.empty() ? "held by someone else, or was until now" : holder_text(held[0]));
} catch (const Error&) {
  return run.slots > 0 ? " has no slot left" : " is held by someone else";
}

/// Reports that another process held the lock for the whole wait. Returns the exit result.
ExitResult report_conflict(const Target& target, const RunOptions& run) {
  // If the user has chosen status 0 for a conflict, print nothing, because cron would send a mail.
  if (run.verbose || (!run.no_wait && run.conflict_status != Status::success))
    log_line('"' + printable(run.lock_name()) + '"' + busy_text(target, run));
  return {run.conflict_status};
}

/// Reports why `once` skips its command: with --verbose, or if the marker outlasts --every, because
/// it was stored with a longer period. Returns the exit result.
ExitResult report_skip(InspectableOnce& once, const RunOptions& run) {
  const bool has_period = *run.once_period != redis_lock::no_expiry;
  std::optional<Marker> marker;
  try {
    if (run.verbose || has_period) marker = once.read_marker(milliseconds::zero());
  } catch (const Error&) {  // the command is skipped all the same
  }
  const bool outlasts_period =
      marker && marker->time_left.value_or(redis_lock::no_expiry) > *run.once_period;
  if (!run.verbose && !outlasts_period) return {};
  auto text = '"' + printable(run.name) + "\" is skipped, because it has already run";
  if (marker) {
    text += ": the marker of " + printable(marker->holder) +
            (marker->time_left ? " lasts another " + seconds_text(*marker->time_left)
                               : " never expires");
  }
  if (outlasts_period) text += ", which is longer than --every; `reset --once` removes it";
  log_line(text);
  return {};
}

/// Returns whether the signal ends a wait for the lock. Handles the signals that do not.
bool ends_wait(const signalfd_siginfo& signal) {
  const int number = static_cast<int>(signal.ssi_signo);
  if (is_ignored(number)) return false;
  switch (number) {
    case SIGTSTP: raise_with_default_action(SIGTSTP); return false;
    case SIGCHLD: Guardian::reap_children(); return false;
    case SIGWINCH:
    case SIGCONT:
    case SIGURG: return false;
    default: return true;
  }
}

/// Reads pending signals, and returns the first one that ends the wait, or nothing if none does.
std::optional<int> next_signal_that_ends_wait(const Signals& signals) {
  while (const auto signal = signals.next_pending()) {
    if (ends_wait(*signal)) return static_cast<int>(signal->ssi_signo);
  }
  return std::nullopt;
}

}  // namespace

void renew_now(const LockOrPermit& lockable) {
  // The lock has a Client of its own, so the Renewer has no other lease. The check of a lease that
  // may be renewed is an early renewal.
  auto* const renewer = lockable.state().backend().renewer();
  static_cast<redis_lock::detail::Renewer*>(renewer)->check_all_leases();
}

redis_lock::detail::Time earliest_time_of_loss(const LockOrPermit& lockable) {
  const auto lease = lockable.state().latest_lease();
  if (!lease->is_loss_confirmed_by_server()) return lease->owned_until();
  return lease->end.certain_until() - lease->end.certain_renewal();
}

std::optional<Error> unlock(const LockOrPermit& lockable, const RunOptions& run, bool has_run) {
  std::optional<Error> error;
  redis_lock::detail::report_errors([&](const Error& thrown) { error = thrown; },
                                    [&] { lockable.state().release(); });
  if (has_run || run.at_least.count() == 0) return error;
  try {
    (void)lockable.visit([](auto& lock) { return lock.reset(lock.id()); });
  } catch (const Error&) {  // it stays for that time
  }
  return error;
}

void abandon_wait(LockOrPermit lockable) {
  const auto left = std::make_shared<Cancellation>();
  start_thread([left, lockable = std::make_shared<LockOrPermit>(std::move(lockable))] {
    *lockable = {};
    left->request();
  });
  await_briefly(*left);
}

std::optional<ExitResult> acquire(const LockOrPermit& lockable, const Target& target,
                                  const RunOptions& run, const Signals& signals) {
  const bool tries_once = run.max_wait && run.max_wait->count() == 0;
  std::optional<Clock::time_point> deadline;
  if (run.max_wait && !tries_once) deadline = Clock::now() + *run.max_wait;
  std::optional<WaitLog> log;
  if (run.verbose && !tries_once) log.emplace(target, run);
  BackgroundWait wait{lockable, signals, tries_once, deadline};
  for (;;) {
    // The signals are read after the result, so that a pending signal wins over any result.
    const bool has_finished = wait.has_finished();
    if (const auto signal = next_signal_that_ends_wait(signals)) {
      // If the wait does not end in time, Redis may still grant its attempt. That lease then
      // expires.
      if (wait.stop()) (void)unlock(lockable, run, false);
      return ExitResult{0, *signal};
    }
    if (has_finished) break;
    signals.wait(std::nullopt);
  }
  const bool is_acquired = wait.acquired();
  if (log) log->end_with_reply();
  if (is_acquired) return std::nullopt;
  return wait.found_marker() ? report_skip(*lockable.once, run) : report_conflict(target, run);
}

}  // namespace redis_lock_command
