#pragma once

#include <string>

#include <redis_lock/endpoint.hpp>

#include "uri_file.hpp"

namespace redis_lock_command {

/// The server and the key prefixes of the locks that a subcommand works on.
struct Target {
  redis_lock::Endpoint endpoint;
  std::string key_prefix = "lock:", signal_prefix = "lock-signal:";
  /// True if the user has chosen `endpoint.retry_for`, and false if it is the library's default.
  bool is_retry_for_given = false;
};

/// Returns the URI from the first source that is given: `uri_file`, `uri` or REDIS_URL. An
/// empty argument stands for an option that is not given. If `uri_file` is a regular file, the user
/// name and password are read from it again for each connection.
///
/// Throws std::invalid_argument if the URI is empty or malformed, or if no source is given. With a
/// default server, each host would lock on its own Redis, and all hosts would run the job.
[[nodiscard]] ParsedUri choose_uri(std::string uri, const std::string& uri_file);

}  // namespace redis_lock_command
