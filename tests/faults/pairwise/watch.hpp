#pragma once

#include <fcntl.h>
#include <unistd.h>
#include <sstream>
#include <thread>

#include "any_lock.hpp"
#include "support/descriptors.hpp"
#include "support/eventually.hpp"

/// Checks of the resources that the library uses, and of the callbacks that it makes.
namespace redis_lock_test::trials {

using namespace std::string_literals;

inline const pid_t own_process = ::getpid();
/// True on the threads of the trial itself. All other threads belong to the library.
inline thread_local bool is_ours = false;
inline std::atomic<bool> client_is_gone{false};

/// Returns a numeric field of /proc/PID/stat. `number` counts from the field "state", which is 0.
inline long process_field(const std::string& process, int number) {
  std::ifstream file{"/proc/" + process + "/stat"};
  std::string line, field;
  std::getline(file, line);
  std::istringstream fields{line.substr(line.rfind(')') + 1)};
  for (int i = 0; i <= number; ++i) fields >> field;
  return std::atol(field.c_str());
}

/// Samples the program's descriptors and threads, and how late a sleeping thread wakes up.
class Usage {
 public:
  Usage() {
    std::thread{[this, may_stop = place.trouble == "stopped"] {
      for (is_ours = true;;) {
        const auto begin = steady_clock::now();
        std::this_thread::sleep_for(10ms);
        if (!may_stop) board->was_late(since(begin) - 12ms);
        const int lowest_free = ::open("/dev/null", O_RDONLY | O_CLOEXEC);
        if (lowest_free >= 0) ::close(lowest_free);
        most_files_ = std::max(most_files_.load(), lowest_free);
        most_threads_ = std::max(most_threads_.load(), threads());
      }
    }}.detach();
    threads_ = threads();  // not earlier: the first thread makes ThreadSanitizer start its own
  }

  /// Reports leaks and excessive peaks. Call it after the last Client has been destroyed. Each wait
  /// may have used two descriptors for each server, one for its stop token, and two threads. The
  /// library may have used a fixed number more.
  void check() const {
    static_cast<void>(
        eventually([this] { return threads() <= threads_ && open_descriptors() <= files_ + 1; },
                   board->slack()));
    if (const int left = threads() - threads_; left > 0)
      fault("threads", std::to_string(left) + " left");
    if (const int left = open_descriptors() - files_ - 1; left > 0)
      fault("descriptors", std::to_string(left) + " left");
    const int per_wait = 2 * place.nodes + (place.wait == "stop" ? 1 : 0);
    if (most_files_ > files_ + 40 + per_wait * place.many)
      fault("peak of descriptors", std::to_string(most_files_));
    if (most_threads_ > 80 + 2 * place.many)
      fault("peak of threads", std::to_string(most_threads_));
  }

 private:
  [[nodiscard]] static int threads() { return static_cast<int>(process_field("self", 17)); }

  const int files_ = open_descriptors();
  int threads_ = 0;
  std::atomic<int> most_files_{0}, most_threads_{0};
};

/// The record of one lock object and its callbacks. It lives until the process ends, so that a
/// callback after the lock's destruction is noticed.
struct Object {
  AnyLock* lock = nullptr;
  std::atomic<bool> is_gone{false}, is_given_up{false};
  std::atomic<int> inside{0};
  std::atomic<const char*> caller{""};
  /// The user code for on_event(released); may be null.
  std::function<void()> user;
  std::function<void(const char* step)> on_call;  ///< runs in every callback; may be null
};

/// The object that this thread is destroying, or null if there is none.
inline thread_local const Object* destroyed_here = nullptr;

/// A scope guard for each callback that the library makes. Reports a callback that runs in a forked
/// child, after its lock or Client was destroyed, or at the same time as another of the same
/// object.
class Call {
 public:
  /// `what` names the callback. The callbacks of a wait and on_error may overlap with others: see
  /// "Callback threads" in docs/process.md. Completion handlers and on_error may also run after the
  /// lock's destructor: see async.hpp. If a callback destroys its lock, the pending events run
  /// inside that callback, which is not an overlap.
  Call(Object& object, const char* what)
      : object_(object),
        is_counted_(!is_ours && &object != destroyed_here && what != "done"s &&
                    what != "on_wait_ended"s && what != "on_error"s) {
    if (::getpid() != own_process) fault("call in child", what);
    if (client_is_gone) {
      fault("call without client", what);
    } else if (object.is_gone && what != "done"s && what != "on_error"s) {
      fault("call after lock", what);
    }
    if (object.on_call) object.on_call(what);
    if (!is_counted_) return;
    if (object.inside++ > 0) fault("calls overlap", what + (" and "s + object.caller.load()));
    object.caller = what;
  }
  Call(const Call&) = delete;
  Call& operator=(const Call&) = delete;
  ~Call() {
    if (is_counted_) --object_.inside;
  }

 private:
  Object& object_;
  const bool is_counted_;
};

/// Returns the Options of this trial, with callbacks that report unexpected events as faults. The
/// callbacks share the ownership of `keeps`.
inline redis_lock::Options options_of(Object& object, const std::shared_ptr<void>& keeps = {}) {
  using redis_lock::Event;
  using Kind = Event::Kind;
  redis_lock::Options options;
  const auto& option = place.option;
  if (option == "id") options.id = "host-1";  // all lock objects share it, like a host name
  if (option == "min_hold") options.min_hold = 500ms;
  if (option == "handoffs") options.local_handoffs = 5;
  if (option == "short_lease") options.expire = place.short_lease();
  options.fencing = option == "fencing";
  options.deferred_unlock = option == "deferred";
  options.auto_renewal = option != "no_renewal";
  if (!place.is_told) return options;
  options.on_event = [&object, keeps](const Event& event) {
    static constexpr const char* names[] = {"acquired", "renewed",   "released",
                                            "lost",     "abandoned", "renewal_failed"};
    const auto* const name = names[static_cast<int>(event.kind)];
    const Call call{object, name};
    if (event.kind == Kind::lost || event.kind == Kind::abandoned) ++board->excused;
    const bool may_fail =
        place.may_lose || (event.kind == Kind::renewal_failed && place.trouble != "none");
    if (event.kind > Kind::released && place.is_harmless && !may_fail)
      fault(name, std::string{event.message});
    if (event.duration < 0s) fault("negative time", name);
    if (event.kind == Kind::released && object.user) object.user();
  };
  options.on_error = [&object, keeps](const redis_lock::Error& error) {
    const Call call{object, "on_error"};
    if (place.is_harmless && !place.may_lose && error.code() != redis_lock::errc::lease_lost)
      fault("on_error", error.what());
  };
  options.on_wait_ended = [&object, keeps](const redis_lock::EndedWait& wait) {
    const Call call{object, "on_wait_ended"};
    if (wait.duration < 0s) fault("negative time", "on_wait_ended");
  };
  return options;
}

}  // namespace redis_lock_test::trials

#ifndef REDIS_LOCK_SANITIZED
#include <dlfcn.h>

/// Replaces the system's function, so that the library cannot start a thread during
/// trouble=threads.
extern "C" int pthread_create(pthread_t* thread, const pthread_attr_t* attributes,
                              void* (*start)(void*), void* argument) {
  using namespace redis_lock_test::trials;
  static const auto create =
      reinterpret_cast<decltype(&pthread_create)>(::dlsym(RTLD_NEXT, "pthread_create"));
  if (board != nullptr && board->no_threads && !is_ours) return EAGAIN;
  return create(thread, attributes, start, argument);
}
#endif
