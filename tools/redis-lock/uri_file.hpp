#pragma once

#include <string>

#include <redis_lock/endpoint.hpp>

namespace redis_lock_command {

/// Reads the file of --uri-file, and returns the server that it names. The file may be a .env file.
/// Uses the first line that is a URI, or that assigns one to REDIS_URL. Refuses the file if a later
/// line gives REDIS_URL another value, because a shell would use that value. Also refuses two
/// different bare URIs, and a line from which a shell would get another URI. The file may be a pipe
/// that stays open: after the URI, only what has already arrived is read.
///
/// Throws std::invalid_argument, whose message names the file. It quotes no line, because the file
/// may contain the secrets of other programs.
[[nodiscard]] redis_lock::Endpoint read_uri_file(const std::string& path);

}  // namespace redis_lock_command
