#include "lock_or_permit.hpp"

#include <algorithm>
#include <chrono>
#include <condition_variable>
#include <exception>
#include <future>
#include <mutex>
#include <stdexcept>
#include <stop_token>
#include <thread>
#include <utility>
#include <vector>

#include <redis_lock/detail/base/cancellation.hpp>
#include <redis_lock/detail/base/failure.hpp>
#include <redis_lock/detail/base/thread.hpp>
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
using redis_lock::detail::Once;
using std::chrono::milliseconds;

/// How long to wait for work that must not delay the exit, such as a cancelled wait.
constexpr milliseconds last_moment{250};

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

/// Gets the lock on a thread of its own, so that a signal can end the wait whatever Redis does.
///
/// With --wait, this is a timed call of the library. So the result at the deadline is certain: the
/// call returns false if Redis has replied that the lock is busy, and throws if it has not replied.
class Wait {
 public:
  /// Starts the wait. With a `deadline`, an outage of Redis is retried until then. Without one, the
  /// library's first error ends the wait.
  Wait(LockOrPermit turn, const Signals& signals, bool tries_once,
       const std::optional<Clock::time_point>& deadline)
      : state_(std::make_shared<State>()) {
    // If the thread takes too long to end, it is abandoned. So `signals` must live until the
    // process exits.
    start_thread([state = state_, turn = std::move(turn), &signals, tries_once, deadline] {
      state->get(turn, tries_once, deadline);
      const std::lock_guard guard{state->mutex};
      state->is_over = true;
      state->changed.notify_all();
      signals.wake_main();
    });
  }

  [[nodiscard]] bool is_over() const {
    const std::lock_guard guard{state_->mutex};
    return state_->is_over;
  }
  /// Cancels the wait, and waits briefly for it to end. Returns false if it has not ended yet.
  [[nodiscard]] bool stop() {
    state_->stop.request_stop();
    std::unique_lock guard{state_->mutex};
    return state_->changed.wait_for(guard, last_moment, [this] { return state_->is_over; });
  }
  /// Returns whether the finished wait has acquired the lock. Rethrows its exception if it failed.
  [[nodiscard]] bool acquired() const {
    if (state_->error) std::rethrow_exception(state_->error);
    return state_->acquired;
  }
  /// Returns whether the finished wait found that the command of `once` has already run in this
  /// period.
  [[nodiscard]] bool found_done() const { return state_->is_done; }

 private:
  struct State {
    std::mutex mutex;
    std::condition_variable_any changed;
    std::stop_source stop;
    bool is_over = false, acquired = false, is_done = false;
    std::exception_ptr error;

    /// The body of the thread. Repeats attempt() during an outage, and stores the result or the
    /// error.
    void get(const LockOrPermit& turn, bool tries_once,
             const std::optional<Clock::time_point>& deadline) {
      redis_lock::detail::Cancellation cancellation;
      const std::stop_callback on_stop{stop.get_token(), [&] { cancellation.request(); }};
      for (;;) {
        try {
          attempt(turn, tries_once ? milliseconds::zero() : time_left(deadline), cancellation);
          error = nullptr;
          return;
        } catch (const Error& failure) {
          error = std::current_exception();
          if (!deadline || !is_transient(failure)) return;
        } catch (...) {
          error = std::current_exception();
          return;
        }
        std::unique_lock guard{mutex};
        constexpr milliseconds pause{500};
        const auto until = std::min(*deadline, Clock::now() + pause);
        (void)changed.wait_until(guard, stop.get_token(), until, [] { return false; });
        if (stop.stop_requested() || Clock::now() >= *deadline) return;
      }
    }

    /// Waits for at most `limit`. If that is zero, tries once, and reconnects for retry_for.
    void attempt(const LockOrPermit& turn, milliseconds limit,
                 redis_lock::detail::Cancellation& cancellation) {
      if (turn.once) {
        const auto whose = turn.once->await_turn(limit, &cancellation);
        acquired = whose == Once::Turn::ours;
        is_done = whose == Once::Turn::done;
      } else if (limit == milliseconds::zero()) {
        acquired = turn.with([](auto& lock) { return lock.try_lock(); });
      } else if (turn.permit) {
        acquired = turn.permit->wait_for(limit, cancellation);
      } else {
        acquired = turn.lock->wait_for(limit, cancellation);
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
  endpoint.connect_timeout = std::min(endpoint.connect_timeout, last_moment);
  endpoint.command_timeout = std::min(endpoint.command_timeout, last_moment);
  endpoint.retry_for = milliseconds::zero();
  return endpoint;
}

/// Returns the holder of the lock of `run`, if there is one, or the holders of its permits.
std::vector<redis_lock::HeldLock> read_holders(const redis_lock::Client& client,
                                               const Target& target, const RunOptions& run) {
  if (run.slots > 0) return redis_lock::holders(client, run.name, redis_lock::LockKind::permit);
  const auto held =
      redis_lock::held_lock(client, (run.once_in ? "once:" : "") + run.name, target.key_prefix);
  return held ? std::vector{*held} : std::vector<redis_lock::HeldLock>{};
}

/// Reports for --verbose whom redis-lock waits for.
class HolderLog {
 public:
  HolderLog(const Target& target, const RunOptions& run)
      : target_(target), run_(run), client_(impatient_client(target.endpoint)) {}

  /// Asks Redis for the holders, and prints them if they keep this process out and have changed.
  void print_if_changed() try {
    const auto holders = read_holders(client_, target_, run_);
    if (holders.empty() || holders.size() < run_.slots) return;
    std::string ids;
    for (const auto& each : holders) ids += (ids.empty() ? "" : ", ") + printable(each.owner);
    if (std::exchange(printed_ids_, ids) == ids) return;
    log_line("waiting for \"" + printable(run_.name) + "\", which is held by " + ids);
  } catch (const Error&) {  // the wait itself reports an outage
  }

 private:
  const Target& target_;
  const RunOptions& run_;
  const redis_lock::Client client_;
  std::string printed_ids_;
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
ExitResult conflict(const Target& target, const RunOptions& run) {
  // If the user has chosen status 0 for a conflict, print nothing, because cron would send a mail.
  if (run.verbose || (!run.only_tries && run.conflict_status != Status::done))
    log_line('"' + printable(run.name) + '"' + busy_text(target, run));
  return {run.conflict_status};
}

/// Reports why `once` skips its command: with --verbose, or if the marker outlasts --every, because
/// it was stored with a longer period. Returns the exit result.
ExitResult skip(InspectableOnce& once, const RunOptions& run) {
  const bool has_period = *run.once_in != redis_lock::no_expiry;
  std::optional<Marker> marker;
  try {
    if (run.verbose || has_period) marker = once.read_marker(milliseconds::zero());
  } catch (const Error&) {  // the command is skipped all the same
  }
  const bool outlasts_period =
      marker && marker->time_left.value_or(redis_lock::no_expiry) > *run.once_in;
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
    case SIGTSTP: raise_by_default(SIGTSTP); return false;
    case SIGCHLD: Guardian::reap(); return false;
    case SIGWINCH:
    case SIGCONT:
    case SIGURG: return false;
    default: return true;
  }
}

/// Reads pending signals, and returns the first one that ends the wait, or nothing if none does.
std::optional<int> end_by_signal(const Signals& signals) {
  while (const auto signal = signals.take()) {
    if (ends_wait(*signal)) return static_cast<int>(signal->ssi_signo);
  }
  return std::nullopt;
}

}  // namespace

std::error_code unlock(const LockOrPermit& turn, const RunOptions& run, bool has_run) {
  return turn.with([&](auto& lock) {
    std::error_code error;
    lock.unlock(error);
    if (has_run || run.at_least.count() == 0) return error;
    try {
      (void)lock.reset(lock.id());
    } catch (const Error&) {  // it stays for that time
    }
    return error;
  });
}

void abandon_wait(LockOrPermit turn) {
  const auto left = std::make_shared<std::promise<void>>();
  start_thread([left, turn = std::make_shared<LockOrPermit>(std::move(turn))] {
    *turn = {};
    left->set_value();
  });
  (void)left->get_future().wait_for(last_moment);
}

std::optional<ExitResult> acquire(const LockOrPermit& turn, const Target& target,
                                  const RunOptions& run, const Signals& signals) {
  const auto free = [&](int signal) {
    (void)unlock(turn, run, false);
    return ExitResult{0, signal};
  };
  const bool tries_once = run.wait && run.wait->count() == 0;
  std::optional<Clock::time_point> deadline;
  if (run.wait && !tries_once) deadline = Clock::now() + *run.wait;
  std::optional<HolderLog> holder_log;
  if (run.verbose && !tries_once) holder_log.emplace(target, run).print_if_changed();
  Wait wait{turn, signals, tries_once, deadline};
  while (!wait.is_over()) {
    if (const auto signal = end_by_signal(signals)) {
      // If the wait does not end in time, Redis may still grant its attempt. That lease then
      // expires.
      if (wait.stop() && wait.acquired()) return free(*signal);
      return ExitResult{0, *signal};
    }
    // Redis does not announce a new holder, so --verbose has to poll.
    const auto poll_at = Clock::now() + std::chrono::seconds{1};
    signals.wait(holder_log ? std::optional{poll_at} : std::nullopt);
    if (holder_log && Clock::now() >= poll_at) holder_log->print_if_changed();
  }
  if (!wait.acquired()) return wait.found_done() ? skip(*turn.once, run) : conflict(target, run);
  if (const auto signal = end_by_signal(signals)) return free(*signal);
  return std::nullopt;
}

}  // namespace redis_lock_command
