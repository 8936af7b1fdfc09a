#pragma once

// Reads the fields of a reply to INFO.

#include <chrono>
#include <functional>
#include <limits>
#include <string>
#include <string_view>

#include <redis_lock/detail/protocol/commands.hpp>
#include <redis_lock/detail/protocol/slot_map.hpp>
#include <redis_lock/reply.hpp>

namespace redis_lock::detail {

/// Returns the value of the field `name` in a reply to INFO, or an empty text if it has none.
[[nodiscard]] inline std::string_view info_field(const Reply& info, const std::string& name) {
  const auto label = '\n' + name + ':';
  const auto at = info.text.find(label);
  if (at == std::string::npos) return {};
  const auto rest = std::string_view{info.text}.substr(at + label.size());
  return rest.substr(0, rest.find_first_of("\r\n"));
}

/// Returns the RunId in a reply to `INFO server`, or no_run_id if the reply has none.
[[nodiscard]] inline RunId run_id_of(const Reply& info) {
  const auto text = info_field(info, "run_id");
  return text.empty() ? no_run_id : std::hash<std::string_view>{}(text) | 1U;
}

/// Returns the uptime in a reply to `INFO server`, or decades if the reply has none. Redis
/// subtracts whole seconds, so the result can be up to a second too long.
[[nodiscard]] inline std::chrono::seconds uptime_of(const Reply& info) {
  constexpr int never_restarted = std::numeric_limits<int>::max();
  return std::chrono::seconds{
      leading_number(info_field(info, "uptime_in_seconds"), never_restarted)};
}

}  // namespace redis_lock::detail
