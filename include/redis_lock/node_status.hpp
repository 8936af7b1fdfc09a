// SPDX-License-Identifier: BSD-2-Clause
#pragma once

#include <redis_lock/detail/base/hide_macros.hpp>

#include <chrono>
#include <string>
#include <system_error>

namespace redis_lock {

/// State of one node of a QuorumLock: see QuorumLock::nodes().
struct NodeStatus {
  /// Address: "host:port", or the path of the Unix socket.
  std::string address{};
  /// Whether all kinds of request succeed. Also true for a node that has not been contacted yet.
  bool works = true;
  /// The time since which the node has been failing, or time_point{} if it works.
  std::chrono::steady_clock::time_point failing_since{};
  /// The errc of the failure: connection_failed, timed_out, authentication_failed, server_error or
  /// protocol_error. No error is set if the node works.
  std::error_code error{};
  /// What failed, and why, with the server's own message if there is one. Never contains a
  /// password. Empty if it works.
  std::string reason{};
};

}  // namespace redis_lock

#include <redis_lock/detail/base/restore_macros.hpp>
