#pragma once

#include <stdexcept>
#include <string>
#include <utility>

namespace redis_lock::detail {

/// The exception of Endpoint::parse(). reason() quotes nothing of the URI, except the names of
/// parameters, and a character that must be percent-encoded.
class MalformedUri : public std::invalid_argument {
 public:
  /// Builds the message from `quoted`, which is the URI without its secrets, and from `reason`.
  MalformedUri(const std::string& quoted, std::string reason)
      : std::invalid_argument("redis_lock: malformed URI \"" + quoted + "\": " + reason),
        reason_(std::move(reason)) {}

  /// Returns what is wrong with the URI, without the URI itself.
  [[nodiscard]] const std::string& reason() const noexcept { return reason_; }

 private:
  std::string reason_;
};

}  // namespace redis_lock::detail
