#pragma once

// The container in which a ConnectionPool keeps connections.

#include <atomic>
#include <cstddef>
#include <limits>
#include <memory>
#include <mutex>
#include <utility>
#include <vector>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/net/connection.hpp>

namespace redis_lock::detail {

/// How long a connection may be unused before it is closed.
inline constexpr milliseconds default_idle_timeout{60'000};

/// A list of idle connections, by age. Drops those beyond `max_idle`, and those that have been idle
/// for `idle_timeout`. Never drops a reserved connection, or one with pending replies. Safe to
/// share between threads.
class IdleConnections {
 public:
  /// A pooled connection, and the time since which it has been idle.
  struct Idle {
    std::unique_ptr<Connection> connection;  // null if no connection was found
    Time since{};
  };

  explicit IdleConnections(std::size_t max_idle = std::numeric_limits<std::size_t>::max(),
                           milliseconds idle_timeout = default_idle_timeout)
      : max_idle_(max_idle), idle_timeout_(idle_timeout) {}

  [[nodiscard]] milliseconds idle_timeout() const noexcept { return idle_timeout_; }

  /// Takes the most recently used connection for which `fits(const Connection&)` is true. If there
  /// is none, the result holds no connection.
  template <class Fits>
  [[nodiscard]] Idle take(const Fits& fits) {
    const std::lock_guard guard{mutex_};
    for (auto idle = idle_.end(); idle != idle_.begin();) {
      if (!fits(*(--idle)->connection)) continue;
      auto taken = std::move(*idle);
      idle_.erase(idle);
      return taken;
    }
    return {};
  }

  /// Removes and returns all connections for which `is_due(const Idle&)` is true.
  template <class IsDue>
  [[nodiscard]] std::vector<Idle> take_all(const IsDue& is_due) {
    std::vector<Idle> due;
    const std::lock_guard guard{mutex_};
    for (auto idle = idle_.begin(); idle != idle_.end();) {
      const bool takes = is_due(*idle);
      if (takes) due.push_back(std::move(*idle));
      idle = takes ? idle_.erase(idle) : idle + 1;
    }
    return due;
  }

  /// Calls `visit(Connection&)` for each connection, with the mutex held.
  template <class Visit>
  void for_each(const Visit& visit) {
    const std::lock_guard guard{mutex_};
    for (auto& idle : idle_) visit(*idle.connection);
  }

  /// Adds a connection that was last used at `idle.since`. Then closes the connections that have
  /// been idle for too long, and the oldest ones if the pool has too many.
  void add(Idle idle) {
    std::vector<Idle> superfluous;  // closed after the mutex is released
    const std::lock_guard guard{mutex_};
    // If the insertion runs out of memory, `idle` is destroyed after the mutex is released. That
    // matters because its releases may invoke callbacks.
    auto position = idle_.end();
    while (position != idle_.begin() && (position - 1)->since > idle.since) --position;
    idle_.insert(position, std::move(idle));
    take_superfluous(idle_.back().since, superfluous);
  }

  /// Closes the connections that have been idle for too long, and the oldest ones if the pool has
  /// too many. Returns the time at which to call it again, or `never` if the pool is empty.
  [[nodiscard]] Time close_superfluous() {
    std::vector<Idle> superfluous;
    const std::lock_guard guard{mutex_};
    take_superfluous(Time::clock::now(), superfluous);
    is_cleanup_scheduled_ = !idle_.empty();
    return idle_.empty() ? never : idle_.front().since + idle_timeout_;
  }
  /// Returns true if no call of close_superfluous() is scheduled. The caller must then schedule one
  /// for idle_timeout() from now.
  [[nodiscard]] bool claim_cleanup_scheduling() noexcept {
    return !is_cleanup_scheduled_.load(std::memory_order_relaxed) &&
           !is_cleanup_scheduled_.exchange(true);
  }

 private:
  /// Moves from the pool to `superfluous` the connections that have been idle for idle_timeout_,
  /// and the oldest ones beyond max_idle_. Closes none. Connections with pending replies stay.
  /// Reserved connections stay too, and do not count towards max_idle_. The caller must hold
  /// mutex_.
  void take_superfluous(Time now, std::vector<Idle>& superfluous) {
    auto most = max_idle_;
    if (idle_.size() > most) {
      for (const auto& idle : idle_) most += idle.connection->is_reserved() ? 1U : 0U;
    }
    for (auto idle = idle_.begin(); idle != idle_.end();) {
      if (idle_.size() <= most && now - idle->since < idle_timeout_) return;
      const bool closes =
          !idle->connection->has_pending_replies() && !idle->connection->is_reserved();
      if (closes) superfluous.push_back(std::move(*idle));
      idle = closes ? idle_.erase(idle) : idle + 1;
    }
  }

  const std::size_t max_idle_;
  const milliseconds idle_timeout_;
  std::mutex mutex_;                               // guards idle_
  std::vector<Idle> idle_;                         // sorted by `since`, the oldest first
  std::atomic<bool> is_cleanup_scheduled_{false};  // true while close_superfluous() is scheduled
};

}  // namespace redis_lock::detail
