#pragma once

#include <algorithm>
#include <condition_variable>
#include <cstddef>
#include <cstdint>
#include <exception>
#include <functional>
#include <list>
#include <memory>
#include <mutex>
#include <new>
#include <thread>
#include <utility>
#include <vector>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/exit_state.hpp>
#include <redis_lock/detail/base/failure.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/base/thread.hpp>
#include <redis_lock/error.hpp>

namespace redis_lock::detail {

/// The threads of a Client that run application callbacks.
///
/// A callback may block for any length of time, and must delay neither the I/O loop nor other
/// callbacks. So each running task has a thread to itself. Threads start on demand, and end after
/// being idle for longest_idle. If the system refuses a new thread, tasks queue for the existing
/// ones.
///
/// Each task has a tag, `about`, which is the address of the object that it concerns. The owner of
/// that object can wait for its tasks with await(). If max_threads_per_tag tasks with one tag are
/// running, further tasks with that tag are held back until one of them ends.
///
/// Thread-safe. Tasks run without the pool's mutex.
class ThreadPool : public std::enable_shared_from_this<ThreadPool>, private Pinned {
 public:
  using Task = std::function<void()>;  // must not throw

  static constexpr std::size_t max_threads_per_tag = 16;

  const CallingThread this_thread{};

  ~ThreadPool() {
    if (ended_.joinable()) ended_.detach();
  }

  /// Ensures that at least one worker exists from now on, so that tasks can queue for it if the
  /// system refuses further threads. Throws a Failure of errc::no_thread if there is no worker and
  /// none can be started.
  void keep_thread() {
    const std::lock_guard guard{mutex_};
    if (threads_.empty()) add_thread();
    keeps_thread_ = true;
  }

  /// Queues `task` for a worker under the tag `about`, and returns true. Returns false, and does
  /// not run the task, if out of memory, or if there is no worker and none can be started.
  [[nodiscard]] bool try_post(const void* about, Task&& task) noexcept {
    std::unique_lock guard{mutex_};
    try {
      tasks_.push_back({about, std::move(task)});
    } catch (const std::exception&) {  // out of memory
      return false;
    }
    if (idle_ > 0) {
      guard.unlock();  // or the worker would wake up only to wait for the mutex
      wake_.notify_one();
      return true;
    }
    if (ensure_worker() || !threads_.empty()) return true;
    task = std::move(tasks_.back().task);
    tasks_.pop_back();
    return false;
  }
  /// Queues `task` for a worker under the tag `about`. If that fails, runs the task on the calling
  /// thread. Call it with no mutex held.
  template <class Function>
  void post(const void* about, const Function& task) noexcept {
    try {
      if (try_post(about, Task{task})) return;
    } catch (const std::exception&) {  // out of memory
    }
    std::unique_lock guard{mutex_};
    run(guard, about, FunctionRef<void()>{task});
  }

  /// Runs `task` without waiting for any other task: on a thread of its own, or on the calling
  /// thread if none can be started. Call it with no mutex held.
  template <class Function>
  void post_urgent(const void* about, const Function& task) noexcept {
    std::unique_lock guard{mutex_};
    try {
      tasks_.push_front({about, Task{task}});
      if (ensure_worker()) return;
      tasks_.pop_front();
    } catch (const std::exception&) {  // out of memory
    }
    run(guard, about, FunctionRef<void()>{task});
  }

  /// Waits until no other thread is running a task with the tag `about`. Does not wait for tasks
  /// that are still queued.
  void await(const void* about) {
    std::unique_lock guard{mutex_};
    settled_.wait(guard, [&] { return !is_running(about); });
  }

  /// Called during exit() in place of stop(). Waits until the tasks with the tag `about` have run,
  /// but not beyond `deadline`. Also joins the worker that ended last, which thread checkers would
  /// otherwise report as leaked.
  void finish(const void* about, Time deadline) {
    const auto is_about = [about](const Entry& entry) { return entry.about == about; };
    std::unique_lock guard{mutex_};
    settled_.wait_until(guard, waitable(deadline), [&] {
      return !is_running(about) && std::none_of(tasks_.begin(), tasks_.end(), is_about);
    });
    auto ended = std::move(ended_);
    guard.unlock();
    join_or_detach(ended);
  }

  /// Runs all queued tasks, and ends all threads. If called from a callback, the
  /// calling thread ends after that callback.
  void stop() {
    std::unique_lock guard{mutex_};
    stopping_ = true;
    auto all = std::exchange(threads_, {});
    auto ended = std::move(ended_);
    guard.unlock();
    wake_.notify_all();
    for (auto& thread : all) join_or_detach(thread);
    join_or_detach(ended);
    guard.lock();  // the only thread may be this one
    while (!tasks_.empty()) run_next(guard);
  }

 private:
  struct Entry {
    const void* about;
    Task task;
  };
  /// A node in the list of running tasks. It lives on the stack of run(), so that running a task
  /// does not allocate.
  struct Running {
    const void* about;
    std::uint64_t thread;
    Running* next;
  };

  static constexpr milliseconds longest_idle{1000};  // a worker ends after this idle time

  // The functions below require mutex_ to be held, except work(), which locks it.

  /// Starts a worker, and counts it as idle. Throws a Failure of errc::no_thread if the pool is
  /// stopping, or if the system refuses.
  void add_thread() {
    if (stopping_) throw Failure{errc::no_thread, "the client is being destroyed"};
    threads_.reserve(threads_.size() + 1);
    threads_.push_back(spawn_thread([self = shared_from_this()] { self->work(); }));
    ++idle_;
  }

  /// Wakes an idle worker for the next task, or starts a worker, and returns true. Returns false if
  /// none is idle and none can be started. Before that worker runs its task, it calls this function
  /// for the following task. So a burst of short tasks needs few threads, and a caller starts at
  /// most one.
  bool ensure_worker() noexcept try {
    if (idle_ == 0) add_thread();
    wake_.notify_one();
    return true;
  } catch (const std::exception&) {
    return false;
  }

  /// Returns whether a thread other than the caller is running a task with the tag `about`.
  [[nodiscard]] bool is_running(const void* about) const {
    const auto me = this_thread.number();
    for (const auto* each = running_; each; each = each->next) {
      if (each->about == about && each->thread != me) return true;
    }
    return false;
  }

  [[nodiscard]] std::size_t count_running(const void* about) const {
    std::size_t count = 0;
    for (const auto* each = running_; each; each = each->next) {
      if (each->about == about) ++count;
    }
    return count;
  }

  /// Runs `task` on the calling thread with `guard` unlocked, and lists it in running_ meanwhile.
  void run(std::unique_lock<std::mutex>& guard, const void* about,
           const FunctionRef<void()>& task) noexcept {
    Running here{about, this_thread.number(), running_};
    running_ = &here;
    guard.unlock();
    const bool outer = std::exchange(this_thread.is_in_callback(), true);
    task();
    this_thread.is_in_callback() = outer;
    guard.lock();
    auto** link = &running_;
    while (*link != &here) link = &(*link)->next;
    *link = here.next;
    settled_.notify_all();
  }
  /// Removes the first queued task, which must exist. Runs and destroys that task on the calling
  /// thread, with `guard` unlocked meanwhile. If the task's tag has too many threads, holds the
  /// task back instead.
  void run_next(std::unique_lock<std::mutex>& guard) noexcept {
    if (count_running(tasks_.front().about) >= max_threads_per_tag)
      return held_back_.splice(held_back_.end(), tasks_, tasks_.begin());
    auto entry = std::move(tasks_.front());
    tasks_.pop_front();
    const auto run_and_destroy = [&entry] {
      entry.task();
      entry.task = nullptr;  // may destroy the last owner of the pool
    };
    run(guard, entry.about, FunctionRef<void()>{run_and_destroy});
    const auto next = std::find_if(held_back_.begin(), held_back_.end(),
                                   [&](const Entry& each) { return each.about == entry.about; });
    if (next != held_back_.end()) tasks_.splice(tasks_.begin(), held_back_, next);
  }

  /// The main function of every worker. Runs queued tasks until the pool stops, or until the worker
  /// has been idle for longest_idle. keep_thread() exempts the last worker from that idle limit.
  void work() {
    const ExitState::LibraryThread library_thread;
    std::unique_lock guard{mutex_};
    while (wait_for_task(guard)) {
      --idle_;
      if (tasks_.size() > 1) ensure_worker();
      run_next(guard);
      ++idle_;
    }
    --idle_;
    retire(guard);
  }
  /// Waits until a task is queued, and returns true. Returns false if the calling thread should
  /// end, because it was idle too long or the pool is stopping.
  [[nodiscard]] bool wait_for_task(std::unique_lock<std::mutex>& guard) {
    const auto until = Time::clock::now() + longest_idle;
    while (tasks_.empty()) {
      const auto end = keeps_thread_ && threads_.size() == 1 ? never : until;
      if (stopping_ || Time::clock::now() >= end) return false;
      wait_until(wake_, guard, end);
    }
    return true;
  }

  /// Removes the calling worker from the pool. The next worker that ends, or stop(), joins it.
  void retire(std::unique_lock<std::mutex>& guard) {
    const auto me = std::find_if(threads_.begin(), threads_.end(), [](const std::thread& thread) {
      return thread.get_id() == std::this_thread::get_id();
    });
    if (me == threads_.end()) return;  // stop() joins it
    auto before = std::exchange(ended_, std::move(*me));
    threads_.erase(me);
    guard.unlock();
    join_or_detach(before);
  }

  std::mutex mutex_;  // guards all below
  std::condition_variable wake_, settled_;
  std::vector<std::thread> threads_;  // the workers, which run tasks
  std::thread ended_;                 // the worker that ended last, still to be joined
  std::list<Entry> tasks_;
  std::list<Entry> held_back_;  // tasks that wait for the end of a task with the same tag
  std::size_t idle_ = 0;        // threads that wait for work or have just been started
  Running* running_ = nullptr;
  bool keeps_thread_ = false, stopping_ = false;
};

}  // namespace redis_lock::detail
