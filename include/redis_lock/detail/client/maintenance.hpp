#pragma once

#include <exception>
#include <functional>
#include <mutex>
#include <utility>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/loop.hpp>

namespace redis_lock::detail {

/// A job of the I/O loop that maintains idle connections: it reads their pending replies, and
/// closes those that were unused for too long. Each Client has one, and so does each NodeSet of a
/// quorum. The job is only the timer: its owner supplies the function that does the work.
///
/// Threads. The function runs on the I/O loop, with no mutex held. Any thread may schedule it.
class Maintenance final : public Loop::Job {
 public:
  /// Creates the job, and schedules nothing yet. `maintain` must not block, and returns the time of
  /// its next run, or `never`. It may throw if it runs out of memory. The caller must register the
  /// new object with Loop::add(), and must call Loop::remove_and_wait() before it destroys anything
  /// that `maintain` uses.
  Maintenance(Loop& loop, std::function<Time()> maintain)
      : loop_(loop), maintain_(std::move(maintain)) {}

  /// Schedules the job to run at `time`, unless a run is already scheduled for that time or
  /// earlier. Does nothing if `time` is `never`. Does not start the loop, and does not allocate.
  void schedule_no_later_than(Time time) noexcept {
    const std::lock_guard guard{mutex_};
    if (time >= next_run_) return;
    next_run_ = time;
    loop_.schedule_at(*this, time);
  }
  /// Schedules the job to run after run_soon_delay (100 ms), unless an earlier run is already
  /// scheduled.
  void run_soon() noexcept { schedule_no_later_than(Time::clock::now() + run_soon_delay); }

  /// Calls the owner's `maintain` function, and schedules the next run for the time that it
  /// returns. If the function throws, schedules a retry within run_soon_delay.
  void advance() noexcept override try {
    {
      const std::lock_guard guard{mutex_};
      next_run_ = never;
    }
    schedule_no_later_than(maintain_());
  } catch (const std::exception&) {  // out of memory
    run_soon();
  }

 private:
  /// The delay of run_soon(). If an operation takes an idle connection within this time, it reads
  /// the pending replies itself, and the job has nothing to do.
  static constexpr milliseconds run_soon_delay{100};

  Loop& loop_;
  const std::function<Time()> maintain_;
  std::mutex mutex_;       // guards next_run_
  Time next_run_ = never;  // when the loop next runs advance()
};

}  // namespace redis_lock::detail
