#pragma once

#include <string>

#include <redis_lock/endpoint.hpp>

namespace redis_lock_command {

/// The server and the key prefixes of the locks that a subcommand works on.
struct Target {
  redis_lock::Endpoint endpoint;
  std::string key_prefix = "lock:", signal_prefix = "lock-signal:";
};

/// Returns the endpoint from the first source that is given: `uri_file`, `uri`, REDIS_URL, or the
/// default server on this machine. An empty argument counts as not given. If `uri_file` is a
/// regular file, the user name and password are read from it again for each connection.
///
/// Throws std::invalid_argument if the URI is malformed, if REDIS_URL is used and is empty, or if
/// this process runs under another redis-lock and no source names a server.
[[nodiscard]] redis_lock::Endpoint choose_endpoint(std::string uri, const std::string& uri_file);

}  // namespace redis_lock_command
