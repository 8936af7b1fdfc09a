#pragma once

#include <chrono>
#include <optional>
#include <string>
#include <string_view>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/lock/lock_state.hpp>
#include <redis_lock/detail/lock/single_server.hpp>
#include <redis_lock/detail/protocol/commands.hpp>
#include <redis_lock/detail/protocol/id.hpp>
#include <redis_lock/detail/protocol/lock_commands.hpp>
#include <redis_lock/once.hpp>

namespace redis_lock_command {

/// The record in Redis that the command of `once` has succeeded.
struct Marker {
  /// The id of the holder that has stored the marker.
  std::string holder;
  /// The time until the marker expires. Empty if it never does.
  std::optional<std::chrono::milliseconds> time_left;
  /// The value of the key, from which `holder` is taken.
  std::string value;
  /// When the reply with `time_left` arrived.
  redis_lock::detail::Time read_at = redis_lock::detail::Time::clock::now();
};

/// Gives a marker that has the value ARGV[1] and no expiry a lifetime of ARGV[2] ms. Returns 0.
inline constexpr std::string_view add_expiry_script{R"(
if redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('PTTL', KEYS[1]) == -1 then
  redis.call('PEXPIRE', KEYS[1], ARGV[2])
end
return 0)"};
/// Deletes a marker that has the value ARGV[1]. Unless ARGV[2] is empty, the marker must also
/// expire within that many ms. Returns a ScriptResult.
inline constexpr std::string_view delete_marker_script{R"(
local value, left = redis.call('GET', KEYS[1]), redis.call('PTTL', KEYS[1])
if not value then return 3 end
if value ~= ARGV[1] or ARGV[2] ~= '' and (left < 0 or left > tonumber(ARGV[2])) then return 1 end
return redis.call('DEL', KEYS[1]) and 0)"};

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
                    left.count() >= 0 ? std::optional{left} : std::nullopt, *id};
    };
    return transport.run_operation("get", name(), limits, read);
  }

  /// Removes `marker` if it is still there, and is safe to retry. Returns `gone` if there is no
  /// marker, and `other_holder` if there is another one. Throws redis_lock::Error.
  ///
  /// A value that ends in exactly 32 hexadecimal digits is taken for a random id, which identifies
  /// its run. But runs with the same Options::id store the same value, so that only the expiry
  /// tells their markers apart. If such a marker has no expiry, it first gets one in 100 years, and
  /// so still prevents a run.
  [[nodiscard]] redis_lock::detail::ScriptResult remove_marker(const Marker& marker) {
    namespace detail = redis_lock::detail;
    using std::chrono::milliseconds;
    const auto& value = marker.value;
    const bool is_unique = value.size() - (value.find_last_not_of("0123456789abcdef") + 1) == 32;
    // The most that the marker can have left now, if the clocks drift by up to 1 % and 2 ms.
    const auto most_left = [&]() -> milliseconds {
      if (!marker.time_left) return detail::longest;
      const auto age =
          std::chrono::floor<milliseconds>(detail::Time::clock::now() - marker.read_at);
      return *marker.time_left - age + age / 100 + milliseconds{2};
    };
    auto& transport = state().backend().transport();
    const auto key = key_of_value();
    const auto limits = transport.default_limits(transport.slot_of(key));
    const auto run = [&](std::string_view script) {
      return transport.run_operation("erase", name(), limits, [&](detail::Connection& connection) {
        detail::Commands call;
        call.add({"EVAL", script, "1", key, value,
                  is_unique ? "" : std::to_string(most_left().count())});
        return detail::script_result_of(detail::send_command(connection, call), "EVAL");
      });
    };
    if (!is_unique && !marker.time_left) (void)run(add_expiry_script);
    return run(delete_marker_script);
  }
};

}  // namespace redis_lock_command
