#pragma once

// The largest input and the largest replies that the library accepts. docs/options.md lists them
// under "Limits". The functions at the end refuse an invalid argument.

#include <cstddef>
#include <stdexcept>
#include <string>
#include <string_view>

namespace redis_lock::detail {
namespace size_limit {

/// Bytes of a lock name, a Cache key, an id or a prefix.
inline constexpr std::size_t name = std::size_t{1} << 20;

/// Bytes of a URI.
inline constexpr std::size_t uri = std::size_t{1} << 20;

/// Bytes of a value, a script or a script argument. By default, Redis accepts no longer string.
inline constexpr std::size_t value = std::size_t{512} << 20;

/// Bytes of memory for a reply that carries no data of the application. The largest real one is
/// the slot map of a cluster in which no two adjacent slots have the same owner.
inline constexpr std::size_t reply = std::size_t{32} << 20;

/// Bytes of memory for a reply that carries data of the application: a value, the result of a
/// guarded script, or a list of keys or holders.
inline constexpr std::size_t data_reply = std::size_t{1} << 30;

/// Levels of nested arrays in a reply. A Reply is copied and destroyed recursively, so each level
/// takes space on the stack.
inline constexpr int reply_depth = 256;

}  // namespace size_limit

/// Throws std::invalid_argument with the message "redis_lock: " + `complaint`, unless `good` is
/// true.
inline void require(bool good, const char* complaint) {
  if (!good) throw std::invalid_argument(std::string("redis_lock: ") + complaint);
}

/// Throws std::invalid_argument if `text` has more than `limit` bytes. The message calls the text
/// `what`, and does not quote it.
inline void require_size(const char* what, std::string_view text, std::size_t limit) {
  if (text.size() <= limit) return;
  throw std::invalid_argument(std::string("redis_lock: ") + what + " is longer than the limit of " +
                              std::to_string(limit >> 20) + " MiB");
}

}  // namespace redis_lock::detail
