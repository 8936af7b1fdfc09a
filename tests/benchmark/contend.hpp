#pragma once

#include <stdexcept>

#include <sched.h>

#include "measure.hpp"
#include "support/child.hpp"
#include "support/shared_memory.hpp"

namespace redis_lock_benchmark {

enum class Workers { threads, processes };

/// The parameters of a run in which several workers repeatedly acquire, hold and release a lock.
struct Contention {
  Workers kind = Workers::threads;
  int workers = 2;
  int acquisitions = 100;               // per worker, after the warm-up
  std::chrono::microseconds section{};  // how long a worker sleeps while it holds the lock
  int warm_up = 10;                     // acquisitions per worker whose times are not counted
};

/// The times of such a run, in microseconds.
struct ContentionTimes {
  Samples waits;      // from the call of lock() until it returns
  Samples hand_offs;  // from the call of unlock() until lock() returns in another worker
  Samples sections;   // from the return of lock() until the call of unlock()
};

namespace detail {

/// One acquisition as its worker saw it.
struct Turn {
  Clock::time_point called, locked, unlocked;
  int previous;                         // the previous holder, or -1 if there was none
  Clock::time_point previous_unlocked;  // when the previous holder called unlock()
};

struct Baton {
  std::atomic<int> ready{0};
  // The holder writes these before it unlocks, and the next holder reads them after it has locked.
  std::atomic<int> holder{-1};
  std::atomic<Clock::time_point> unlocked{Clock::time_point{}};
};

}  // namespace detail

/// Runs the workers, and returns their times. Worker i calls `make(i)`, which returns a pointer to
/// that worker's lock.
template <class Make>
ContentionTimes contend(const Contention& contention, Make make) {
  const auto turns = static_cast<std::size_t>(contention.acquisitions + contention.warm_up);
  const auto workers = static_cast<std::size_t>(contention.workers);
  const redis_lock_test::Shared<detail::Turn> log{turns * workers};
  const redis_lock_test::Shared<detail::Baton> baton;

  const auto work = [&](std::size_t self) {
    auto lock = make(static_cast<int>(self));
    ++baton->ready;
    while (baton->ready < contention.workers) ::sched_yield();
    for (std::size_t i = 0; i < turns; ++i) {
      auto& turn = log[self * turns + i];
      turn.called = Clock::now();
      lock->lock();
      turn.locked = Clock::now();
      turn.previous = baton->holder;
      turn.previous_unlocked = baton->unlocked;
      if (contention.section.count() > 0) std::this_thread::sleep_for(contention.section);
      turn.unlocked = Clock::now();
      baton->holder = static_cast<int>(self);
      baton->unlocked = turn.unlocked;
      lock->unlock();
    }
    return 0;
  };

  if (contention.kind == Workers::threads) {
    std::vector<std::thread> threads;
    for (std::size_t i = 0; i < workers; ++i) threads.emplace_back(work, i);
    for (auto& thread : threads) thread.join();
  } else {
    std::vector<redis_lock_test::Child> children;
    for (std::size_t i = 0; i < workers; ++i) children.emplace_back([&work, i] { return work(i); });
    for (auto& child : children) {
      if (child.exit_code(120s) != 0) throw std::runtime_error("a worker failed");
    }
  }

  ContentionTimes times;
  for (std::size_t worker = 0; worker < workers; ++worker) {
    for (auto i = static_cast<std::size_t>(contention.warm_up); i < turns; ++i) {
      const auto& turn = log[worker * turns + i];
      times.waits.push_back(microseconds(turn.locked - turn.called));
      times.sections.push_back(microseconds(turn.unlocked - turn.locked));
      if (turn.previous >= 0 && turn.previous != static_cast<int>(worker)) {
        times.hand_offs.push_back(microseconds(turn.locked - turn.previous_unlocked));
      }
    }
  }
  // On a busy machine, one worker may have ended before the other began.
  if (workers > 1 && times.hand_offs.empty()) return contend(contention, make);
  return times;
}

/// Runs workers that each construct a `Locking` from `arguments`, and returns their times.
template <class Locking, class... Arguments>
ContentionTimes contend_for(const Contention& contention, const Arguments&... arguments) {
  return contend(contention, [&](int) { return std::make_unique<Locking>(arguments...); });
}

}  // namespace redis_lock_benchmark
