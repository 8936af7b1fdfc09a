#pragma once

// State that a forked child does not share with its parent.

#include <atomic>
#include <functional>
#include <memory>
#include <utility>

#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/base/system.hpp>

namespace redis_lock::detail {

/// A thread-local Value that is reset in a forked child, because the child must not inherit what
/// the parent's thread was doing. `Tag` is a tag type that distinguishes one variable from another.
template <class Tag, class Value>
class ForkSafeThreadLocal {
 public:
  /// Returns the calling thread's value, which is value-initialized on first use.
  [[nodiscard]] static Value& get() noexcept {
    static_cast<void>(fork_handler_registration_);
    thread_local Value value{};
    return value;
  }

 private:
  static inline const int fork_handler_registration_ =
      system::at_fork_in_child([] { get() = Value{}; });
};

/// Counts the forks between the original process and this one. The count changes in the child
/// before fork() returns there. Reading it is a memory load, whereas getpid() is a system call.
struct ForkCounter {
  static inline std::atomic<unsigned> forks{0};
  static inline const int fork_handler_registration = system::at_fork_in_child([] { ++forks; });
};
/// Returns the number of forks that lie between the original process and this one. The number grows
/// in the child, and stays the same in the parent. So a value that differs from a stored one shows
/// that the caller is in a forked child.
[[nodiscard]] inline unsigned process_generation() noexcept {
  return ForkCounter::forks.load(std::memory_order_relaxed);
}

/// The part of a ProcessLocal that does not depend on the state.
class ProcessLocalBase : Pinned {
 protected:
  using MakeState = std::function<std::shared_ptr<void>()>;

  /// Creates the state of this process with `make()`, and keeps `make` for forked children.
  explicit ProcessLocalBase(MakeState make)
      : make_state_(std::move(make)), current_(new ProcessState{generation(), make_state_()}) {}

  /// Destroys the state if this process has created it. Inherited state stays allocated.
  ~ProcessLocalBase() {
    const auto current = current_.load();
    if (current->generation == generation()) {
      delete current;
    } else {
      keep_reachable(current);
    }
  }

  /// Returns the state of this process, and creates it on the first access in a forked child.
  [[nodiscard]] void* get() {
    auto* const current = current_.load(std::memory_order_acquire);
    return current->generation == generation() ? current->state.get() : replace(current);
  }
  /// Returns whether the current state was created by this process. If not, the next access creates
  /// fresh state.
  [[nodiscard]] bool is_this_process() const noexcept {
    return current_.load(std::memory_order_acquire)->generation == generation();
  }
  /// Returns the current process_generation(), as counted by the copy of the library that made this
  /// object. A copy that was loaded after a fork() counts fewer forks.
  [[nodiscard]] unsigned generation() const noexcept {
    return fork_count_.load(std::memory_order_relaxed);
  }

 private:
  struct ProcessState {
    unsigned generation;  // the generation() in which the state was created
    std::shared_ptr<void> state;
  };

  /// Replaces the `inherited` state, unless another thread is faster, and returns the new state.
  [[nodiscard]] void* replace(ProcessState* inherited) {
    std::unique_ptr<ProcessState> fresh{new ProcessState{generation(), make_state_()}};
    if (!current_.compare_exchange_strong(inherited, fresh.get())) return inherited->state.get();
    keep_reachable(inherited);
    return fresh.release()->state.get();
  }

  const std::atomic<unsigned>& fork_count_ = ForkCounter::forks;
  const MakeState make_state_;
  std::atomic<ProcessState*> current_;
};

/// State that a forked child must not share with its parent: connections, threads, and mutexes that
/// a thread which does not exist in the child may hold. The first access in a child makes fresh
/// state. Inherited state is never touched again and stays allocated, because nothing in it can be
/// destroyed.
template <class State>
class ProcessLocal : ProcessLocalBase {
 public:
  /// Creates the state of this process by calling `make()`, which returns an owning pointer. A
  /// forked child calls `make()` again on its first access.
  template <class MakeState>
  explicit ProcessLocal(const MakeState& make) : ProcessLocalBase(make) {}

  /// Returns the state of this process. Thread-safe, but must not be called from a signal handler.
  [[nodiscard]] State& operator*() { return *static_cast<State*>(get()); }
  [[nodiscard]] State* operator->() { return &**this; }
  using ProcessLocalBase::is_this_process;
};

}  // namespace redis_lock::detail
