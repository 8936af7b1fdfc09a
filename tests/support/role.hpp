#pragma once

#include <chrono>
#include <condition_variable>
#include <deque>
#include <future>
#include <mutex>
#include <optional>
#include <ostream>
#include <stop_token>
#include <string>
#include <system_error>
#include <thread>
#include <utility>
#include <vector>

#include <redis_lock/redis_lock.hpp>

#include "no_lock_analysis.hpp"
#include "reading.hpp"

namespace redis_lock_test {

/// The kinds of holders: a Lock, a QuorumLock, a writer or reader of a SharedLock, and the only
/// permit of a Semaphore. A test that applies to any holder runs once for each role.
enum class Role { lock, quorum, writer, reader, permit };

[[nodiscard]] inline std::string name_of(Role role) {
  constexpr const char* names[]{"lock", "quorum", "writer", "reader", "permit"};
  return names[static_cast<int>(role)];
}
inline void PrintTo(Role role, std::ostream* stream) { *stream << name_of(role); }

inline const std::vector<Role> all_roles{Role::lock, Role::quorum, Role::writer, Role::reader,
                                         Role::permit};
/// The roles that need one server.
inline const std::vector<Role> single_server_roles{Role::lock, Role::writer, Role::reader,
                                                   Role::permit};

/// A lock object in one role. Its own thread makes all calls, because a read lock belongs to a
/// thread. The members that begin with start_ do not wait for their call. The others throw what the
/// call throws.
class LockActor {
 public:
  using milliseconds = std::chrono::milliseconds;

  /// `clients`: one, or the nodes of a QuorumLock.
  LockActor(Role role, const std::vector<redis_lock::Client>& clients, const std::string& name,
            const redis_lock::Options& options)
      : role_(role) {
    switch (role) {
      case Role::lock: lock_.emplace(clients.at(0), name, options); break;
      case Role::quorum: quorum_.emplace(clients, name, options); break;
      case Role::writer:
      case Role::reader: shared_.emplace(clients.at(0), name, options); break;
      case Role::permit: semaphore_.emplace(clients.at(0), name, std::size_t{1}, options); break;
    }
    thread_ = std::thread{[this] { run(); }};
  }
  LockActor(Role role, const redis_lock::Client& client, const std::string& name,
            const redis_lock::Options& options)
      : LockActor(role, std::vector{client}, name, options) {}
  LockActor(const LockActor&) = delete;
  LockActor& operator=(const LockActor&) = delete;
  /// Waits for the calls that were begun, and releases what is held.
  ~LockActor() {
    later([this](auto&) { return stops_ = true; }).get();
    thread_.join();
  }

  void acquire() { start_acquire().get(); }
  [[nodiscard]] std::future<bool> start_acquire() {
    return later([](auto& lock) { return lock.lock(), true; });
  }
  [[nodiscard]] std::future<bool> start_acquire(std::stop_token token) {
    return later([token = std::move(token)](auto& lock) { return lock.lock(token); });
  }
  [[nodiscard]] bool try_once() {
    return later([](auto& lock) { return lock.try_lock(); }).get();
  }
  [[nodiscard]] bool try_for(milliseconds time) { return start_try_for(time).get(); }
  [[nodiscard]] std::future<bool> start_try_for(milliseconds time) {
    return later([time](auto& lock) { return lock.try_lock_for(time); });
  }
  /// Returns the error, if there is one.
  [[nodiscard]] std::error_code release() {
    std::error_code error;
    later([&error](auto& lock) { return lock.unlock(error), true; }).get();
    return error;
  }
  /// Returns whether there is no error.
  [[nodiscard]] std::future<bool> start_release() {
    return later([](auto& lock) {
      std::error_code error;
      lock.unlock(error);
      return !error;
    });
  }
  /// Releases the lock, and reports errors only to on_error.
  void unlock() {
    later([](auto& lock) { return lock.unlock(), true; }).get();
  }
  [[nodiscard]] bool owns() {
    return later([](auto& lock) { return lock.owns_lock(); }).get();
  }
  /// Sets a new lease. Readers cannot.
  void extend(milliseconds lease) {
    later([lease](auto& lock) { return lock.extend(lease), true; }).get();
  }
  /// Returns why the lock was lost. Returns none for a reader, whose events have the reason.
  [[nodiscard]] redis_lock::LossReason loss_reason() {
    auto reason = redis_lock::LossReason::none;
    later([&reason](auto& lock) { return reason = lock.loss_reason(), true; }).get();
    return reason;
  }

 private:
  /// Calls `function` with the lock object, on the actor's thread. A reader's object is a Reading.
  template <class Function>
  std::future<bool> later(Function function) {
    std::packaged_task<bool()> task{[this, function = std::move(function)]() mutable -> bool {
      switch (role_) {
        case Role::lock: return function(*lock_);
        case Role::quorum: return function(*quorum_);
        case Role::writer: return function(*shared_);
        case Role::permit: return function(*semaphore_);
        case Role::reader: break;
      }
      Reading reading{*shared_};
      return function(reading);
    }};
    auto result = task.get_future();
    const std::lock_guard guard{mutex_};
    tasks_.push_back(std::move(task));
    changed_.notify_all();
    return result;
  }
  void run() {
    // A task owns its exception, and lives until the next one arrives. ThreadSanitizer would
    // otherwise see a race between its destruction and the caller that reads the exception's text.
    std::packaged_task<bool()> task;
    while (!stops_) {
      std::unique_lock guard{mutex_};
      changed_.wait(guard, [this] { return !tasks_.empty(); });
      task = std::move(tasks_.front());
      tasks_.pop_front();
      guard.unlock();
      task();
    }
  }

  const Role role_;
  std::optional<redis_lock::Lock> lock_;
  std::optional<redis_lock::QuorumLock> quorum_;
  std::optional<redis_lock::SharedLock> shared_;
  std::optional<redis_lock::Semaphore> semaphore_;
  std::mutex mutex_;  // guards tasks_
  std::condition_variable changed_;
  std::deque<std::packaged_task<bool()>> tasks_;
  bool stops_ = false;  // only the thread reads and writes it
  std::thread thread_;
};

}  // namespace redis_lock_test
