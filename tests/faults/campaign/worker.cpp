#include "worker.hpp"

#include <atomic>
#include <deque>
#include <functional>
#include <future>
#include <iostream>
#include <mutex>
#include <optional>
#include <random>
#include <stop_token>
#include <thread>
#include <type_traits>
#include <utility>

#include <redis_lock/detail/base/cancellation.hpp>
#include <redis_lock/lock.hpp>
#include <redis_lock/once.hpp>
#include <redis_lock/quorum.hpp>
#include <redis_lock/semaphore.hpp>
#include <redis_lock/shared_lock.hpp>

#include "call_watcher.hpp"
#include "history.hpp"
#include "mistake.hpp"
#include "own_context.hpp"
#include "roles.hpp"
#include "shared_file.hpp"
#include "support/awaited.hpp"
#include "support/eventually.hpp"
#include "support/no_lock_analysis.hpp"
#include "support/reading.hpp"
#include "usage_meter.hpp"

namespace redis_lock_test::campaign {

namespace {

using redis_lock::Lock;
using redis_lock::SharedLock;
using std::chrono::steady_clock;

/// Returns the outcome of an operation for the history. An error that is not named here is reported
/// as a violation.
std::string name_of(const std::error_code& code) {
  if (!code) return "ok";
  if (code == redis_lock::errc::lease_lost) return "lease_lost";
  if (code == redis_lock::errc::connection_failed) return "connection_failed";
  if (code == redis_lock::errc::timed_out) return "timed_out";
  return code.category().name() + ('-' + std::to_string(code.value()));
}

/// Returns the outcome like name_of(), but distinguishes the error replies that faults can cause.
std::string outcome_of(const std::system_error& error) {
  const std::string text = error.what();
  if (error.code() == redis_lock::errc::server_error) {
    if (text.find("LOADING") != text.npos) return "loading";
    for (const auto* const words : {"MISCONF", "OOM ", "NOREPLICAS"}) {
      if (text.find(words) != text.npos) return "refused";
    }
    if (text.find("max number of clients") != text.npos) return "maxclients";
    for (const auto* const words : {"READONLY", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN",
                                    "UNBLOCKED", "no server of the cluster"}) {
      if (text.find(words) != text.npos) return "no-master";
    }
  }
  // The message goes to workers.log. Lost leases are too common to log.
  if (error.code() != redis_lock::errc::lease_lost) std::cerr << text + '\n';
  return name_of(error.code());
}

/// The outcome of this thread's latest unlock() or unlock_shared(), which on_error sets.
thread_local std::string unlock_outcome;

void sleep_unless_stopped(milliseconds time, const std::stop_token& stop) {
  redis_lock::detail::Cancellation cancellation;
  const std::stop_callback on_stop{stop, [&] { cancellation.request(); }};
  cancellation.sleep_until(redis_lock::detail::Clock::now() + time);
}

/// A stop source that is stopped after a time limit, or when it is destroyed.
class StopLater {
 public:
  explicit StopLater(milliseconds time_limit)
      : thread_{[this, time_limit](const std::stop_token& is_destroyed) {
          sleep_unless_stopped(time_limit, is_destroyed);
          source_.request_stop();
        }} {}

  [[nodiscard]] std::stop_token token() const { return source_.get_token(); }

 private:
  std::stop_source source_;
  std::jthread thread_;
};

/// A way to acquire a lock: the name of the operation in the history, and its time limit.
struct Way {
  std::string_view what;
  milliseconds time_limit;
};

/// The state that the threads of a worker share.
struct Common {
  const WorkerConfig& config;
  const Role role;
  const HistoryFile& history;
  Board& board;
  CallWatcher& watcher;
  std::atomic<std::uint64_t> operations{0};
  std::stop_source finish{};  ///< Is stopped when the run ends, to cut long waits and holds short.

  [[nodiscard]] redis_lock::Options options() const {
    auto options = role.options();
    if (mistake() == Mistake::no_renewal) options.auto_renewal = false;
    options.id_prefix = id_prefix_of(config.process);
    options.on_error = [](const redis_lock::Error& error) { unlock_outcome = outcome_of(error); };
    return options;
  }
};

/// One thread of a worker. It runs a Workload, and records each of its calls in the history.
class Contender {
 public:
  Contender(Common& common, int thread)
      : common_(common),
        thread_(thread),
        random_(common.config.seed + static_cast<std::uint64_t>(thread)) {}

  /// Locks one of `locks`, works and unlocks, until the run ends. On a SharedLock, the thread is
  /// sometimes a reader and sometimes a writer.
  template <class AnyLock>
  void contend_for(std::deque<AnyLock>& locks) {
    if (common_.role.workload == Workload::long_holds) report_connected();
    repeat([&] {
      auto& lock = locks[draw(0, locks.size() - 1)];
      if constexpr (std::is_same_v<AnyLock, SharedLock>) {
        if (chance(70)) {
          Reading reading{lock};
          return take_turn(reading);
        }
      }
      take_turn(lock);
    });
  }

  /// Contends like contend_for(), for `locks` that have borrowed `context`.
  void contend_over(OwnContext& context, std::deque<Lock>& locks) {
    repeat([&] {
      if (!context.recover()) return sleep(50ms);
      take_turn(locks[draw(0, locks.size() - 1)]);
    });
  }

  /// Runs Workload::requests. `where` is the Client, or the Clients of a quorum.
  template <class AnyLock, class Where>
  void serve_requests(const Where& where) {
    repeat([&] {
      const auto name = present_name("order", draw(0, tenants - 1));
      AnyLock order{where, name, common_.options()};
      const auto way = chance(20) ? Way{"try_lock", 0ms} : Way{"try_lock_for", draw_time(0, 100)};
      hold_for(order, way, draw_time(0, 3));
    });
  }

  /// Runs Workload::batches. `where` is the Client, or the Clients of a quorum.
  template <class AnyLock, class Where>
  void run_batches(const Where& where) {
    repeat([&] {
      const auto tenant = draw(0, tenants - 1);
      AnyLock order{where, present_name("order", tenant), common_.options()};
      hold_for(order, {"try_lock_for", 1s}, draw_time(100, 1500), tenant);
      report_connected();
      AnyLock report{where, present_name("report"), common_.options()};
      hold_for(report, {"try_lock_for", 30s}, draw_time(2000, 6000));
    });
  }

  /// Runs Workload::command, and ends the worker. `where` is the Client, or the Clients of a
  /// quorum.
  template <class AnyLock, class Where>
  void run_command(const Where& where) {
    report_connected();
    const auto name = present_name("task");
    AnyLock task{where, name, common_.options()};
    hold_for(task, {"try_lock_for", 30s}, draw_time(1000, 4000));
    if (outcome_ != "ok") sleep(1s);
    common_.finish.request_stop();
  }

  /// Runs one job after another with call_once(). A failed call is repeated, as a scheduler would
  /// do, so that a missing marker leads to a second run.
  void run_jobs(const redis_lock::Client& client) {
    report_connected();
    auto options = common_.options();
    options.expire = job_lease;
    repeat([&] {
      const auto name = present_name("job");
      for (int attempt = 0; attempt < 10; ++attempt) {
        call_once(client, name, options);
        sleep(draw_time(200, 800));
        if (outcome_ == "ok" || outcome_ == "busy") break;
      }
    });
  }

 private:
  /// Calls `turn` and pauses, until the run ends.
  void repeat(const std::function<void()>& turn) {
    while (!common_.board.finish) {
      turn();
      report_connected();
      pause();
    }
  }

  /// Returns the present name of `family` for `tenant`, which is used for only 3 s. Without a
  /// tenant, returns the one name for which all workers contend at present.
  [[nodiscard]] std::string present_name(const std::string& family,
                                         std::optional<std::size_t> tenant = {}) const {
    const auto period = static_cast<std::size_t>(steady_clock::now().time_since_epoch() / 3s);
    const auto chosen = tenant.value_or(period % tenants);
    const auto tag = std::to_string(common_.board.hash_tags[chosen]);
    return family + "/{" + tag + '}' + std::to_string(period);
  }

  void report_connected() {
    if (!std::exchange(is_connected_, true)) ++common_.board.connected;
  }

  /// Sleeps between two turns, for as long as the role and the load demand.
  void pause() {
    const auto& role = common_.role;
    if (role.workload == Workload::polling || role.workload == Workload::long_holds ||
        role.workload == Workload::through_restarts)
      return sleep(draw_time(20, 100));
    if (role.workload == Workload::requests) {
      const auto is_peak = [&] { return steady_clock::now() < common_.board.peak_until.load(); };
      for (auto steps = draw(2, 15); steps > 0 && !is_peak(); --steps) sleep(100ms);
    }
    sleep(role.leisurely && chance(30) ? draw_time(2000, 3000) : draw_time(0, 8));
    if (role.leisurely || role.has_short_lived_names() || role.link == Link::slow_proxy) return;
    // All threads rest at the same time, so that they still contend while they work.
    constexpr milliseconds cycle = 5s;
    const auto position =
        std::chrono::floor<milliseconds>(steady_clock::now().time_since_epoch()) % cycle;
    if (position >= cycle * common_.board.load.load() / 100) sleep(cycle - position);
  }

  template <class Side>
  void take_turn(Side& lock) {
    if (const auto hold = acquire(lock, draw_way())) {
      if (common_.role.workload == Workload::long_holds) {
        long_section(lock, *hold);
      } else if (common_.role.workload == Workload::through_restarts) {
        section_through_restart(lock, *hold);
      } else {
        section(lock, *hold);
      }
      release(lock, *hold);
    }
  }

  /// Acquires the lock of a short-lived name, holds it for `time`, and releases it. If there is a
  /// `tenant_to_move`, a "rebalance" may move its slot during the hold.
  template <class Side>
  void hold_for(Side& lock, const Way& way, milliseconds time,
                std::optional<std::size_t> tenant_to_move = {}) {
    const auto hold = acquire(lock, way);
    if (!hold) return;
    if (tenant_to_move) common_.board.tenant_to_move = *tenant_to_move;
    sleep(time);
    claim(lock, *hold);
    release(lock, *hold);
  }

  void call_once(const redis_lock::Client& client, const std::string& name,
                 const redis_lock::Options& options) {
    Record call{Event::invoke, {}, common_.config.process, thread_};
    call.name = name;
    longest_lease_ = options.expire;
    doing(Doing::waiting);
    operation("call_once", call, 0ms, [&](Record& result) {
      call.hold = result.number;
      const auto job = [&] {
        doing(Doing::holding);
        operation("job", call, 0ms, [&](Record&) { return sleep(draw_time(500, 3000)), true; });
      };
      try {
        return redis_lock::call_once(client, name, 5min, job, options, common_.finish.get_token());
      } catch (const std::system_error& error) {
        if (error.code() != std::errc::operation_canceled) throw;
        return false;
      }
    });
    doing(Doing::something_else);
  }

  [[nodiscard]] std::size_t draw(std::size_t least, std::size_t most) {
    return std::uniform_int_distribution<std::size_t>{least, most}(random_);
  }
  [[nodiscard]] milliseconds draw_time(std::size_t least, std::size_t most) {
    return milliseconds{draw(least, most)};
  }
  [[nodiscard]] bool chance(std::size_t percent) { return draw(1, 100) <= percent; }

  /// Sleeps for `time`, or until the run ends.
  void sleep(milliseconds time) const { sleep_unless_stopped(time, common_.finish.get_token()); }

  void doing(Doing what) {
    common_.board.doing_since[common_.config.slot][thread_] = steady_clock::now();
    common_.board.doing[common_.config.slot][thread_] = what;
  }

  template <class Side>
  [[nodiscard]] Record record(Event event, const Side& lock, std::uint64_t hold) const {
    Record record{event, {}, common_.config.process, thread_};
    record.name = lock.name();
    record.hold = hold;
    record.form = common_.role.form();
    record.permits = std::is_same_v<Side, Reading> ? any_number : common_.role.permits;
    return record;
  }

  /// Runs `work` between an `invoke` and a `result` record, which are both based on `invoke`, and
  /// returns the number of the operation. `work` returns true for the outcome "ok", and false for
  /// "busy". It may set another outcome. If it stores expires_at() in the result, it must
  /// set the result's time first.
  std::uint64_t operation(std::string_view what, Record invoke, milliseconds argument,
                          const std::function<bool(Record& result)>& work) {
    invoke.number = ++common_.operations;
    invoke.what = what;
    invoke.duration = argument;
    invoke.at = steady_clock::now();
    common_.history.write(invoke);
    auto result = invoke;
    result.event = Event::result;
    result.at = {};
    result.duration = longest_lease_;
    try {
      const bool succeeded = work(result);
      if (result.outcome.empty()) result.outcome = succeeded ? "ok" : "busy";
    } catch (const std::system_error& error) {
      result.outcome = outcome_of(error);
    }
    if (result.at == Time{}) result.at = steady_clock::now();
    common_.history.write(result);
    outcome_ = result.outcome;
    return invoke.number;
  }

  /// Runs an operation of the holder, while another thread samples what the lock promises.
  template <class Side>
  void watched_operation(std::string_view what, const Side& lock, std::uint64_t hold,
                         milliseconds argument, const std::function<bool(Record& result)>& work) {
    const CallWatcher::Watch watch{common_.watcher, [&] { claim(lock, hold); }};
    operation(what, record(Event::invoke, lock, hold), argument, work);
  }

  /// Returns the number of the acquisition, or nothing if the lock was not acquired.
  template <class Side>
  [[nodiscard]] std::optional<std::uint64_t> acquire(Side& lock, const Way& way) {
    doing(Doing::waiting);
    longest_lease_ = common_.role.lease;
    begun_ = steady_clock::now();
    const auto hold =
        operation(way.what, record(Event::invoke, lock, 0), way.time_limit, [&](Record& result) {
          constexpr bool may_await = !std::is_same_v<Side, Reading>;
          bool acquired = false;
          awaits_ = may_await && common_.role.access == Access::client && chance(30);
          if (!awaits_) {
            acquired = acquire_by_thread(lock, way);
          } else if constexpr (may_await) {
            acquired = acquire_asynchronously(lock, way);
          }
          if (!acquired) {
            if (outlasts_the_run(way) && common_.finish.stop_requested())
              result.outcome = "cancelled";
            return false;
          }
          result.at = steady_clock::now();
          result.expires_at = end_of_lease(lock);
          result.token = token_of(lock);
          if constexpr (!std::is_same_v<Side, Reading>) result.id = lock.id();
          return true;
        });
    doing(outcome_ == "ok" ? Doing::holding : Doing::something_else);
    if (outcome_ == "ok") return hold;
    if (outcome_ != "busy") sleep(common_.role.has_short_lived_names() ? 200ms : 20ms);
    return std::nullopt;
  }

  [[nodiscard]] Way draw_way() {
    if (common_.role.workload == Workload::polling) return {"try_lock", 0ms};
    const auto kind = draw(1, 100);
    if (kind <= 45) return {"lock", 0ms};
    if (kind <= 60) return {"lock_until_stop", milliseconds{draw(0, 300)}};
    if (kind <= 70) return {"try_lock", 0ms};
    return {"try_lock_for",
            milliseconds{common_.role.leisurely ? draw(3000, 8000) : draw(0, 2500)}};
  }
  template <class Side>
  [[nodiscard]] bool acquire_by_thread(Side& lock, const Way& way) const {
    if (way.what == "lock") return lock.lock(), true;
    if (way.what == "lock_until_stop") return lock.lock(StopLater{way.time_limit}.token());
    if (way.what == "try_lock") return lock.try_lock();
    if constexpr (!std::is_same_v<Side, Reading>) {
      if (outlasts_the_run(way))
        return lock.try_lock_for(way.time_limit, common_.finish.get_token());
    }
    return lock.try_lock_for(way.time_limit);
  }
  template <class Side>
  [[nodiscard]] bool acquire_asynchronously(Side& lock, const Way& way) const {
    constexpr auto for_ever = std::chrono::hours::max();
    if (way.what == "lock") return acquire_by_callback(lock, for_ever);
    if (way.what == "lock_until_stop") return acquire_by_callback(lock, for_ever, way.time_limit);
    return acquire_by_callback_unless(lock, way.time_limit, [&](const auto& acquired) {
      while (acquired.wait_for(200ms) == std::future_status::timeout) {
        if (outlasts_the_run(way) && common_.finish.stop_requested()) return true;
      }
      return false;
    });
  }
  /// Returns whether the wait is so long that it must be cancelled when the run ends.
  [[nodiscard]] static bool outlasts_the_run(const Way& way) { return way.time_limit > 10s; }

  /// The critical section: sleeps, writes guarded updates, and sometimes extends the lease.
  template <class Side>
  void section(Side& lock, std::uint64_t hold) {
    if (chance(20)) update(lock, hold);
    const auto kind = draw(1, 200);
    const bool is_long = kind <= 2;  // long enough to outlast a lease that is not renewed
    if (is_long) {
      // If the lock is lost meanwhile, the later updates must be refused.
      const auto end = steady_clock::now() + milliseconds{draw(200, 1500)};
      while (steady_clock::now() < end && !common_.finish.stop_requested()) {
        sleep(milliseconds{draw(10, 80)});
        if (chance(50)) update(lock, hold);
        if (std::is_same_v<Side, Reading>) claim(lock, hold);
      }
    } else if (common_.role.leisurely) {
      sleep(milliseconds{draw(200, 500)});
    } else {
      sleep(milliseconds{kind <= 8 ? draw(5, 60) : draw(0, 3)});
    }
    const bool owned = claim(lock, hold);
    if constexpr (!std::is_same_v<Side, Reading>) {
      if (chance(3)) extend(lock, hold, std::nullopt);
      // A local hand-off passes the lease to the next thread, whose records assume the usual lease.
      // So workers with local hand-offs never change the lease.
      if (common_.role.local_handoffs == 0 && chance(common_.role.lease_changes))
        extend(lock, hold, draw_lease());
    }
    // A guard matters most when the lock is lost, or may be lost.
    if (!owned || is_long || chance(40)) update(lock, hold);
    if (chance(10)) claim(lock, hold);
  }

  /// The critical section of Workload::long_holds. Its first part depends on renewals, and its
  /// second part on an extend() to twice the usual lease.
  template <class Side>
  void long_section(Side& lock, std::uint64_t hold) {
    const auto lease = common_.role.lease;
    const auto work_for = [&](milliseconds time) {
      const auto end = steady_clock::now() + time;
      while (claim(lock, hold) && steady_clock::now() < end && !common_.finish.stop_requested())
        sleep(200ms);
    };
    work_for(lease + draw_time(100, 1000));
    if constexpr (!std::is_same_v<Side, Reading>) {
      if (chance(80)) {
        extend(lock, hold, 2 * lease);
        if (chance(30)) work_for(lease * 3 / 2);
      }
    }
    // A job may finish its step after a loss. After a restart, its stand-in must cover that time.
    if (!lock.owns_lock()) sleep(draw_time(0, 2500));
    update(lock, hold);
  }

  /// The critical section of Workload::through_restarts. The holder works until Board::work_until,
  /// even if it has lost the lock, so only its stand-in keeps the other worker out.
  template <class Side>
  void section_through_restart(Side& lock, std::uint64_t hold) {
    auto& board = common_.board;
    const auto must_work = [&] {
      return steady_clock::now() < board.work_until.load() && !common_.finish.stop_requested();
    };
    sleep(draw_time(100, 200));
    if (must_work()) {
      ++board.working;
      for (; must_work(); sleep(100ms)) claim(lock, hold);
      --board.working;
    }
    update(lock, hold);
  }

  /// Returns a lease that is shorter than a delayed reply, or any lease up to twice the usual one.
  [[nodiscard]] milliseconds draw_lease() {
    return chance(40) ? draw_time(5, 50)
                      : draw_time(50, static_cast<std::size_t>(2 * common_.role.lease.count()));
  }

  /// Calls extend(), with `lease` as its argument if there is one.
  template <class Side>
  void extend(Side& lock, std::uint64_t hold, std::optional<milliseconds> lease) {
    longest_lease_ = std::max(longest_lease_, lease.value_or(0ms));
    watched_operation("extend", lock, hold, lease.value_or(0ms), [&](Record& result) {
      lease ? lock.extend(*lease) : lock.extend();
      result.at = steady_clock::now();
      result.expires_at = end_of_lease(lock);
      return true;
    });
  }

  /// Returns the time until which the holder may rely on the lock.
  ///
  /// A read lock has no expires_at(). Its lease counts from no earlier than the call, less the time
  /// by which the library reports a loss early.
  template <class Side>
  [[nodiscard]] Time end_of_lease([[maybe_unused]] const Side& lock) const {
    if constexpr (std::is_same_v<Side, Reading>) {
      const auto lease = common_.role.lease;
      return begun_ + lease -
             (common_.role.renewed ? std::min<milliseconds>(lease / 10, 100ms) : 0ms);
    } else {
      const auto end = lock.expires_at();
      return lock.owns_lock() ? end : begun_;  // a lost lock promises nothing
    }
  }

  /// Returns owns_lock(). If that is true, also records it with the end of the lease. The
  /// CallWatcher calls this function too, while the contending thread is inside the library.
  template <class Side>
  bool claim(const Side& lock, std::uint64_t hold) const {
    auto claim = record(Event::claim, lock, hold);
    claim.at = steady_clock::now();
    const bool owned = lock.owns_lock();
    claim.expires_at = end_of_lease(lock);
    claim.duration = longest_lease_;
    if (owned) common_.history.write(claim);
    return owned;
  }

  template <class Side>
  void update(Side& lock, std::uint64_t hold) {
    if constexpr (std::is_base_of_v<Lock, Side>) {
      watched_operation("guarded_eval", lock, hold, 0ms, [&](Record& result) {
        result.token = token_of(lock);
        const auto entry = std::to_string(result.process) + ' ' + std::to_string(result.number) +
                           ' ' + std::to_string(result.token);
        lock.guarded_eval("return redis.call('RPUSH', KEYS[1], ARGV[1])", {ledger_of(lock.name())},
                          {entry});
        return true;
      });
    }
  }

  template <class Side>
  [[nodiscard]] std::uint64_t token_of(const Side& lock) const {
    if constexpr (std::is_base_of_v<Lock, Side>) {
      if (common_.role.fencing) return lock.fencing_token();
    }
    return 0;
  }

  template <class Side>
  void release(Side& lock, std::uint64_t hold) {
    const bool is_deferred = common_.role.deferred_unlock || std::exchange(awaits_, false);
    const auto invoke = record(Event::invoke, lock, hold);
    operation(is_deferred ? "deferred_unlock" : "unlock", invoke, 0ms, [&](Record& result) {
      unlock_outcome = "ok";
      if (common_.role.deferred_unlock) {  // on_error may report an earlier release instead
        std::error_code error;
        lock.unlock(error);
        // An error code lacks the server's text. The checker accepts "no-master" near any fault.
        unlock_outcome =
            error == redis_lock::errc::server_error ? std::string("no-master") : name_of(error);
      } else {
        lock.unlock();
      }
      result.outcome = unlock_outcome;
      return true;
    });
    doing(Doing::something_else);
  }

  Common& common_;
  int thread_;
  std::mt19937_64 random_;
  Time begun_{};                  ///< When the latest acquisition was called.
  milliseconds longest_lease_{};  ///< The longest lease that the present hold has requested.
  std::string outcome_;           ///< The outcome of the latest operation.
  bool is_connected_ = false;     ///< Whether this thread has been counted in Board::connected.
  bool awaits_ = false;           ///< Whether the latest acquisition was asynchronous.
};

/// Runs `work` on each contending thread, and measures the process until all threads have ended.
void run_threads(Common& common, UsageMeter& meter,
                 const std::function<void(Contender&, int thread)>& work) {
  std::vector<std::jthread> threads;
  for (int thread = 0; thread < common.role.threads; ++thread) {
    threads.emplace_back([&, thread] {
      Contender contender{common, thread};
      work(contender, thread);
    });
  }
  while (!common.board.finish && !common.finish.stop_requested()) {
    sleep_unless_stopped(500ms, common.finish.get_token());
    meter.record();
  }
  common.finish.request_stop();
}

/// Runs the worker's role on locks with fixed names. `where` is the Client, or the Clients of a
/// quorum.
template <class AnyLock, class Where>
void contend(Common& common, UsageMeter& meter, const Where& where) {
  const auto& role = common.role;
  std::deque<std::deque<AnyLock>> locks(role.share_locks ? 1
                                                         : static_cast<std::size_t>(role.threads));
  for (auto& of_thread : locks) {
    for (const auto& name : role.names) {
      if constexpr (std::is_same_v<AnyLock, redis_lock::Semaphore>) {
        of_thread.emplace_back(where, name, role.permits, common.options());
      } else {
        of_thread.emplace_back(where, name, common.options());
      }
    }
  }
  run_threads(common, meter, [&](Contender& contender, int thread) {
    contender.contend_for(locks[role.share_locks ? 0 : static_cast<std::size_t>(thread)]);
  });
}

/// Runs the worker's role on a Lock or a QuorumLock, which support all workloads.
template <class AnyLock, class Where>
void run_workload(Common& common, UsageMeter& meter, const Where& where) {
  const auto& role = common.role;
  if (!role.has_short_lived_names()) return contend<AnyLock>(common, meter, where);
  run_threads(common, meter, [&](Contender& contender, [[maybe_unused]] int thread) {
    if (role.workload == Workload::requests) return contender.serve_requests<AnyLock>(where);
    if (role.workload == Workload::command) return contender.run_command<AnyLock>(where);
    if constexpr (std::is_same_v<AnyLock, Lock>) {
      if (thread == role.threads - 1) return contender.run_jobs(where);
    }
    contender.run_batches<AnyLock>(where);
  });
}

/// Runs the worker's role on Locks that borrow one hiredis context.
void run_borrowed(Common& common, UsageMeter& meter, const std::string& uri) {
  const auto endpoint = redis_lock::Endpoint::parse(uri);
  OwnContext context{endpoint, common.role.access == Access::borrowed_with_timeout};
  auto options = common.options();
  // A borrowed connection has no namespace, so the prefixes must include it.
  for (auto* const prefix : {&options.key_prefix, &options.signal_prefix, &options.fence_prefix})
    *prefix = redis_lock::Client{endpoint}.key(*prefix);
  std::deque<Lock> locks;
  for (const auto& name : common.role.names) locks.emplace_back(context.get(), name, options);
  run_threads(common, meter,
              [&](Contender& contender, int) { contender.contend_over(context, locks); });
}

void run_role(Common& common, UsageMeter& meter, const std::vector<std::string>& uris) {
  if (common.role.access != Access::client) return run_borrowed(common, meter, uris.front());
  const std::vector<redis_lock::Client> nodes(uris.begin(), uris.end());
  if (nodes.size() > 1) return run_workload<redis_lock::QuorumLock>(common, meter, nodes);
  const auto& client = nodes.front();
  switch (common.role.kind) {
    case Kind::lock: return run_workload<Lock>(common, meter, client);
    case Kind::shared_lock: return contend<SharedLock>(common, meter, client);
    case Kind::semaphore: return contend<redis_lock::Semaphore>(common, meter, client);
  }
}

}  // namespace

void work(const WorkerConfig& config) {
  const auto& role = roles().at(static_cast<std::size_t>(config.slot));
  const HistoryFile history{config.folder + '/' + std::to_string(config.process) + ".history"};
  const SharedFile<Board> board{config.folder + "/board"};
  std::istringstream words{config.uris};
  const std::vector<std::string> uris{std::istream_iterator<std::string>{words}, {}};
  CallWatcher watcher;
  Common common{config, uris.size() > 1 ? role.of_quorum(board->round_trip) : role, history, *board,
                watcher};
  UsageMeter meter{history, config.process, role.threads};
  run_role(common, meter, uris);
  static_cast<void>(eventually([&] { return meter.is_as_at_start(); }, 10s));
  meter.record_end();
}

}  // namespace redis_lock_test::campaign
