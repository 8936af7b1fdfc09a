#pragma once

#include <atomic>
#include <thread>

#include "dice.hpp"
#include "fleet.hpp"
#include "ledgers.hpp"
#include "server.hpp"

namespace redis_lock_test::campaign {

/// How long the servers may take to recover from the last fault. Sentinel pauses for 30 s (TILT)
/// each time that a busy machine delays it.
inline constexpr auto longest_recovery = 180s;

/// The fault injector. It chooses faults at random, several of which may overlap, records them in
/// the history, and repairs them. It must run on the thread that started the servers and the
/// workers, because a process that it restarts is killed when that thread ends.
class Nemesis {
 public:
  struct Victims {
    Server& server;
    Fleet& fleet;
    Ledgers& ledgers;
    Board& board;
    WallClock& workers_clock;
  };

  Nemesis(const Victims& victims, const HistoryFile& history, std::uint64_t seed)
      : victims_(victims),
        history_(history),
        dice_(seed),
        kinds_(victims.server.kinds()),
        watch_([this] { watch_the_machine(); }) {
    for (const auto* const kind : {"holder-stop", "waiter-stop", "holder-kill", "waiter-kill"}) {
      kinds_.all.emplace_back(kind);
      kinds_.aimed.emplace_back(kind);
    }
    kinds_.all.emplace_back("client-clock");
    kinds_.all.emplace_back("descriptor-limit");
  }
  ~Nemesis() {
    stopping_ = true;
    watch_.join();
  }

  /// Injects faults until `end`, or until `should_stop()` returns true. Then repairs all faults,
  /// and waits until the servers have recovered, unless `interrupted` is set. Throws
  /// std::runtime_error if the servers do not recover.
  void inject_until(Time end, const std::function<bool()>& should_stop,
                    const std::atomic<bool>& interrupted) {
    auto next = steady_clock::now() + 500ms;  // lets the workers begin to contend
    for (;;) {
      const auto now = steady_clock::now();
      if (now < end && should_stop()) end = now;
      const bool over = now >= end || interrupted;
      repair_due(over ? now + 1h : now);
      if (interrupted || (over && harms_.empty() && victims_.server.is_well())) return;
      if (now >= end + longest_recovery)
        throw std::runtime_error("the servers have not recovered from the faults");
      victims_.fleet.maintain();
      if (!over && now >= next) {
        strike();
        next = steady_clock::now() + draw_gap();
      }
      if (!over) do_routine();
      watch();
      std::this_thread::sleep_for(20ms);
    }
  }

  /// Keeps the workers running without faults, until `end` or until `should_stop()` returns true.
  void watch_until(Time end, const std::function<bool()>& should_stop) {
    while (steady_clock::now() < end && !should_stop()) {
      victims_.fleet.maintain();
      watch();
      std::this_thread::sleep_for(20ms);
    }
  }

  /// Keeps the workers running without faults for `time`. A busy machine can cause a failover
  /// meanwhile, so this function then waits for the servers as inject_until() does.
  void stay_calm_for(milliseconds time, const std::atomic<bool>& interrupted) {
    const auto end = steady_clock::now() + time;
    const auto is_interrupted = [&] { return interrupted.load(); };
    watch_until(end, is_interrupted);
    inject_until(end, is_interrupted, interrupted);
  }

  /// Injects the fault Kinds::closing, if the layout has one, and repairs it. First gives the
  /// workers the time `recovery` to recover from the earlier faults.
  void inject_closing_fault(milliseconds recovery, const std::atomic<bool>& interrupted) {
    if (kinds_.closing.empty()) return;
    stay_calm_for(recovery, interrupted);
    if (!interrupted && !do_harm(kinds_.closing))
      throw std::runtime_error("the fault " + kinds_.closing + " could not be injected");
    stay_calm_for(0ms, interrupted);
  }

  /// Records the faults that the servers have been observed to have. Call it regularly, even after
  /// the last injected fault.
  void watch() {
    const auto before = steady_clock::now();
    for (const auto& noticed : victims_.server.watch()) noticed.write_to(history_, ++faults_);
    // Only running servers are polled. If those reply late, the machine is too busy to run them.
    if (const Span poll{before, steady_clock::now()}; poll.length() > longest_delay)
      Noticed{"machine-stall", "*", poll}.write_to(history_, ++faults_);
  }

  /// Returns the Harm::victim that stands for a worker.
  [[nodiscard]] static std::string worker_named(int slot) { return "slot-" + std::to_string(slot); }

 private:
  /// A longer delay of the campaign's own threads counts as a stall of the machine.
  static constexpr milliseconds longest_delay{250};

  /// A fault that has not been repaired yet.
  struct Begun {
    Harm harm;
    Record record;
  };

  /// Injects one random fault. If its victim cannot bear a fault now, tries another.
  void strike() {
    if (auto& first = kinds_.essential; !first.empty() && do_harm(first)) return first.clear();
    if (!kinds_.early.empty() && has_a_wait_just_begun() && dice_.draw(1, 3) == 1 &&
        do_harm(dice_.one_of(kinds_.early)))
      return;
    for (int attempt = 0; attempt < 20; ++attempt) {
      if (do_harm(dice_.one_of(dice_.draw(1, 5) <= 2 ? kinds_.aimed : kinds_.all))) return;
    }
  }

  /// Injects the next routine fault if it is due, and if the servers can bear it.
  void do_routine() {
    const auto& kinds = kinds_.routine;
    if (kinds.empty() || steady_clock::now() < next_routine_at_ || !is_free(the_servers)) return;
    const bool has_begun = do_harm(kinds[routines_ % kinds.size()]);
    if (has_begun) ++routines_;
    next_routine_at_ = steady_clock::now() + (has_begun ? dice_.draw_time(15s, 25s) : 500ms);
  }

  /// Returns whether a new Client has queued for a lock, and has not sent its first probe yet.
  [[nodiscard]] bool has_a_wait_just_begun() const {
    for (std::size_t slot = 0; slot < roles().size(); ++slot) {
      if (roles()[slot].workload != Workload::command) continue;
      const auto age = steady_clock::now() - victims_.board.doing_since[slot][0].load();
      if (victims_.board.doing[slot][0] == Doing::waiting && age > 200ms && age < 1s) return true;
    }
    return false;
  }

  /// Injects a fault of this kind, and returns true. Returns false if that is not possible now.
  bool do_harm(const std::string& kind) {
    if (kind == "holder-stop" || kind == "holder-kill") return harm_worker(kind, Doing::holding);
    if (kind == "waiter-stop" || kind == "waiter-kill") return harm_worker(kind, Doing::waiting);
    if (kind == "descriptor-limit") return harm_worker(kind, Doing::holding);
    if (kind == "client-clock") return move_workers_clock(), true;
    return harm_server(kind);
  }

  bool harm_worker(const std::string& kind, Doing doing) {
    const auto slot = slot_that_is(doing);
    if (slot < 0) return false;
    auto& fleet = victims_.fleet;
    const auto& role = roles()[static_cast<std::size_t>(slot)];
    Harm harm{worker_named(slot), role.all_names(), {}};
    harm.process = fleet.process(slot);
    if (kind == "holder-kill" || kind == "waiter-kill") {
      harm.due += dice_.draw_time(50ms, 400ms);
      harm.strike = [&fleet, slot] { fleet.kill(slot); };
      harm.repair = [&fleet, slot] { fleet.start(slot); };
    } else if (kind == "descriptor-limit") {
      // Open descriptors above the limit stay usable, but once closed they cannot be replaced.
      const auto most = fleet.descriptors(slot) * dice_.draw(60, 100) / 100;
      harm.due += dice_.draw_time(1000ms, 6000ms);
      harm.strike = [&fleet, slot, most] { fleet.limit_descriptors(slot, most); };
      harm.repair = [&fleet, slot] { fleet.limit_descriptors(slot, RLIM_INFINITY); };
    } else {
      const auto lease =
          role.has_short_lived_names() ? job_lease : role.lease_at(victims_.board.round_trip);
      const bool past_its_lease = role.lease <= 1s || dice_.draw(1, 5) == 1;
      harm.due += doing == Doing::holding && past_its_lease
                      ? dice_.draw_time(lease, lease + std::max(lease / 4, milliseconds{400}))
                      : dice_.draw_time(100ms, 3000ms);
      harm.strike = [&fleet, slot] { fleet.stop(slot); };
      harm.repair = [&fleet, slot] { fleet.resume(slot); };
    }
    begin(harm, kind);
    return true;
  }

  bool harm_server(const std::string& kind) {
    const auto slot = slot_that_is(Doing::holding);
    const auto& role = roles()[static_cast<std::size_t>(std::max(slot, 0))];
    const auto name = dice_.one_of(role.has_short_lived_names() ? lock_names() : role.names);
    auto harm = victims_.server.harm({kind, name, victims_.ledgers, dice_, victims_.board});
    if (!harm || !is_free(harm->victim)) return false;
    if (dice_.draw(1, 10) == 1) harm->peak = std::max<milliseconds>(harm->peak, 1s);
    auto& peak_until = victims_.board.peak_until;
    peak_until = std::max(peak_until.load(), steady_clock::now() + harm->peak);
    begin(*harm, kind);
    return true;
  }

  /// Moves the wall clock of all workers with Role::moved_clock. No promise of the library depends
  /// on that clock, so the fault concerns no lock.
  void move_workers_clock() {
    const auto by =
        dice_.draw(0, 1) == 0 ? dice_.draw_time(10ms, 5000ms) : dice_.draw_time(1h, 24h);
    const auto sign = dice_.draw(0, 1) == 0 ? 1 : -1;
    begin({"nobody", "",
           [this, by, sign] { *victims_.workers_clock += nanoseconds{by}.count() * sign; }},
          "client-clock");
  }

  /// Records the fault, and then injects it. In this order, its span covers all of its effects.
  void begin(const Harm& harm, const std::string& kind) {
    Record record{Event::fault_begin, steady_clock::now(), harm.process};
    record.number = ++faults_;
    record.what = kind;
    record.name = harm.names;
    history_.write(record);
    harm.strike();
    harms_.push_back({harm, record});
  }

  void end(Begun& begun) {
    if (begun.harm.repair) begun.harm.repair();
    begun.record.event = Event::fault_end;
    begun.record.at = steady_clock::now();
    history_.write(begun.record);
  }
  void repair_due(Time now) {
    for (std::size_t i = 0; i < harms_.size();) {
      if (const auto& harm = harms_[i].harm; harm.due > now || (harm.may_end && !harm.may_end())) {
        ++i;
        continue;
      }
      auto begun = std::move(harms_[i]);
      harms_.erase(harms_.begin() + static_cast<std::ptrdiff_t>(i));
      // The sequel comes first, so that the two faults leave no gap in the history.
      if (const auto& sequel = begun.harm.sequel; !sequel.empty() && !harm_server(sequel))
        throw std::runtime_error("the fault " + sequel + " could not be injected");
      end(begun);
    }
  }

  [[nodiscard]] bool is_free(const std::string& victim) const {
    return std::none_of(harms_.begin(), harms_.end(),
                        [&](const Begun& begun) { return begun.harm.victim == victim; });
  }

  /// Returns the slot of a random worker that has a thread in the state `doing`, and has no fault.
  /// Returns -1 if there is no such worker within 200 ms.
  [[nodiscard]] int slot_that_is(Doing doing) {
    // The service nearly always holds a lock. It is a candidate for only one fault in four, or it
    // would never be undisturbed. A command may exit at any moment, and so is never hit. Neither
    // is a worker that must be ready for a restart.
    const auto may_hit = [includes_service = dice_.draw(1, 4) == 1](int slot) {
      const auto& role = roles()[static_cast<std::size_t>(slot)];
      return role.workload != Workload::command && role.workload != Workload::through_restarts &&
             (includes_service || !role.has_short_lived_names());
    };
    std::vector<int> found;
    const auto look = [&] {
      for (int slot = 0; slot < victims_.fleet.size(); ++slot) {
        const auto& threads = victims_.board.doing[slot];
        const auto holds = std::count(std::begin(threads), std::end(threads), Doing::holding);
        const auto does = std::count(std::begin(threads), std::end(threads), doing);
        const bool fits = does > 0 && (doing == Doing::holding || holds == 0);
        if (fits && may_hit(slot) && victims_.fleet.runs(slot) && is_free(worker_named(slot)))
          found.push_back(slot);
      }
      return !found.empty();
    };
    if (!eventually(look, 200ms)) return -1;
    return dice_.one_of(found);
  }

  /// Returns the time until the next fault. Faults come in bursts, between which the checker can
  /// apply its stricter rules.
  [[nodiscard]] milliseconds draw_gap() {
    const auto kind = dice_.draw(1, 100);
    if (kind <= 66) return dice_.draw_time(50ms, 600ms);
    if (kind <= 86) return dice_.draw_time(600ms, 2000ms);
    return dice_.draw_time(8000ms, 11'000ms);
  }

  /// Records a "machine-stall" whenever this thread is delayed, so that the library is not blamed
  /// for the delays of a busy machine. The delays of several wake-ups are added up, because a
  /// reconnect also takes several.
  void watch_the_machine() {
    constexpr int wake_ups = 10;
    constexpr auto interval = 20ms;
    auto before = steady_clock::now();
    while (!stopping_) {
      for (int i = 0; i < wake_ups; ++i) std::this_thread::sleep_for(interval);
      const auto now = steady_clock::now();
      if (now - before > wake_ups * interval + longest_delay)
        Noticed{"machine-stall", "*", {before, now}}.write_to(history_, ++faults_);
      before = now;
    }
  }

  Victims victims_;
  const HistoryFile& history_;
  SeededRandom dice_;
  Kinds kinds_;  // `essential` is cleared once that fault has been injected
  std::atomic<std::uint64_t> faults_{0};
  std::size_t routines_ = 0;  // how many routine faults have been injected
  Time next_routine_at_ = steady_clock::now() + 5s;
  std::vector<Begun> harms_;
  std::atomic<bool> stopping_{false};
  std::thread watch_;
};

}  // namespace redis_lock_test::campaign
