#pragma once

#include <condition_variable>
#include <functional>
#include <list>
#include <mutex>
#include <stop_token>
#include <thread>
#include <utility>

#include "history.hpp"

namespace redis_lock_test::campaign {

/// A thread that samples a lock while its holder is inside a call, as the holder's other threads
/// may do. The holder's own samples lie between its calls, and so cannot show what the library
/// promises while a reply is delayed.
class CallWatcher {
 public:
  /// Makes the watcher call `sample` at intervals, until this object is destroyed.
  class Watch {
   public:
    Watch(CallWatcher& watcher, std::function<void()> sample) : watcher_(watcher) {
      const std::lock_guard guard{watcher_.mutex_};
      entry_ = watcher_.samplers_.insert(watcher_.samplers_.end(), std::move(sample));
      watcher_.has_samplers_.notify_one();
    }
    Watch(const Watch&) = delete;
    Watch& operator=(const Watch&) = delete;
    ~Watch() {
      const std::lock_guard guard{watcher_.mutex_};
      watcher_.samplers_.erase(entry_);
    }

   private:
    CallWatcher& watcher_;
    std::list<std::function<void()>>::iterator entry_;
  };

 private:
  static constexpr milliseconds interval{15};

  void run(const std::stop_token& stop) {
    std::unique_lock guard{mutex_};
    while (has_samplers_.wait(guard, stop, [this] { return !samplers_.empty(); })) {
      for (const auto& sample : samplers_) sample();
      guard.unlock();
      std::this_thread::sleep_for(interval);
      guard.lock();
    }
  }

  std::mutex mutex_;
  std::condition_variable_any has_samplers_;
  std::list<std::function<void()>> samplers_;
  std::jthread thread_{[this](const std::stop_token& stop) { run(stop); }};
};

}  // namespace redis_lock_test::campaign
