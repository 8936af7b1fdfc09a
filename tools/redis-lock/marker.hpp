#pragma once

#include <chrono>
#include <optional>
#include <string>

#include <redis_lock/detail/lock/lock_state.hpp>
#include <redis_lock/detail/lock/single_server.hpp>
#include <redis_lock/detail/protocol/commands.hpp>
#include <redis_lock/detail/protocol/id.hpp>
#include <redis_lock/once.hpp>

namespace redis_lock_command {

/// The record in Redis that the command of `once` has succeeded.
struct Marker {
  /// The id of the holder that has stored the marker.
  std::string holder;
  /// The time until the marker expires. Empty if it never does.
  std::optional<std::chrono::milliseconds> time_left;
};

/// The lock of `once`, with access to the details of its marker.
class InspectableOnce : public redis_lock::detail::Once {
 public:
  using Once::Once;
  using Once::state;

  /// Returns the marker, or nothing if there is none. Throws redis_lock::Error if Redis refuses, or
  /// is still unreachable after `retry_for`.
  [[nodiscard]] std::optional<Marker> read_marker(std::chrono::milliseconds retry_for) {
    namespace detail = redis_lock::detail;
    auto& transport = state().backend().transport();
    const auto key = key_of_value();
    auto limits = transport.default_limits(transport.slot_of(key));
    limits.retry_for = retry_for;
    const auto read = [&](detail::Connection& connection) -> std::optional<Marker> {
      detail::Commands commands;
      commands.add({"GET", key}).add({"PTTL", key}).allow_large_replies();
      const auto replies = connection.exchange(commands);
      const auto id = detail::string_of(replies.front(), "GET");
      const std::chrono::milliseconds left{detail::integer_of(replies.back(), "PTTL")};
      if (!id || left.count() == -2) return std::nullopt;
      return Marker{std::string{detail::display_id(*id)},
                    left.count() >= 0 ? std::optional{left} : std::nullopt};
    };
    return transport.run_operation("get", name(), limits, read);
  }
};

}  // namespace redis_lock_command
