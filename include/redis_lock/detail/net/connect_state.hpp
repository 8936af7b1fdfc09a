#pragma once

// What the connections of one Client share while they are being opened, and the time that they get.

#include <algorithm>
#include <atomic>
#include <memory>
#include <mutex>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/failure.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/net/handshake.hpp>
#include <redis_lock/detail/net/socket_connector.hpp>
#include <redis_lock/endpoint.hpp>

namespace redis_lock::detail {

/// Returns how long loading certificates and credentials may take. Endpoint::credentials gets up to
/// `retry_for`, because it may fetch a token from a slow service.
[[nodiscard]] inline milliseconds auth_load_timeout(const Endpoint& endpoint) {
  return endpoint.credentials ? std::max(endpoint.connect_timeout, endpoint.retry_for)
                              : endpoint.connect_timeout;
}

/// Returns the longest time that opening a connection may take. It allows for connecting, the TLS
/// handshake if there is one, the connection setup and two requests. With Sentinel or a cluster,
/// that time counts twice: for a discovery server, and for the master.
[[nodiscard]] inline milliseconds max_connect_time(const Endpoint& endpoint) {
  return (endpoint.sentinel || !endpoint.cluster.empty() ? 2 : 1) *
         ((endpoint.tls ? 2 : 1) * auth_load_timeout(endpoint) + 3 * endpoint.command_timeout);
}

/// Loads certificates and credentials on a background thread, once for all connections that are
/// being opened at the same time. Safe to share between threads.
class AuthLoader : Pinned {
 public:
  /// Returns the task that loads what `endpoint` needs, or null if it needs nothing. Starts a task
  /// unless one is running. Blocks only if no thread can be started.
  [[nodiscard]] std::shared_ptr<AuthLoadTask> begin(const Endpoint& endpoint) {
    if (!AuthMaterial::is_needed(endpoint)) return nullptr;
    std::unique_lock guard{mutex_};
    if (latest_ && !latest_->has_ended()) return latest_;
    auto fresh = latest_ = new_shared<AuthLoadTask>();
    const auto work = [endpoint, fresh = fresh.get()] {
      fresh->material = AuthMaterial::of(endpoint);
    };
    try {
      BackgroundTask::start(fresh, work, endpoint.tls.has_value());
    } catch (const Failure&) {  // no thread could be started
      guard.unlock();
      fresh->run(work);
    }
    return fresh;
  }

 private:
  std::mutex mutex_;                      // guards latest_
  std::shared_ptr<AuthLoadTask> latest_;  // null until first needed
};

/// The state that the PendingConnections of one Connector share. Safe to share between threads.
struct ConnectState {
  Resolver resolver;
  AuthLoader server_auth, sentinel_auth;
  /// True once a connection has been opened for anything other than discovery.
  std::atomic<bool> has_connected{false};
  /// True from the time at which the endpoint's only server times out, until a new connection gets
  /// a reply to a PING.
  std::atomic<bool> must_answer_ping{false};
};

}  // namespace redis_lock::detail
