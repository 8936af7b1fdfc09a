#pragma once

#include <string>
#include <string_view>

#include <redis_lock/endpoint.hpp>

namespace redis_lock_command {

/// What a URI says.
struct ParsedUri {
  /// Throws like Endpoint::parse().
  explicit ParsedUri(std::string_view uri);

  redis_lock::Endpoint endpoint;
  /// True if the URI has the parameter retry_for, even with the default value.
  bool sets_retry_for = false;
};

/// Reads the file of --uri-file, and returns the server that it names. The file is UTF-8 text, in
/// which a line is a URI, or assigns one to REDIS_URL as in a .env file. Refuses two different URIs,
/// an assignment from which a shell would get another URI, and `REDIS_URL=` in any other line that
/// is not a comment. The file may be a pipe that stays open: after the URI, only the lines that have
/// already arrived are read.
///
/// Throws std::invalid_argument, whose message names the file. It quotes no line, because the file
/// may contain the secrets of other programs.
[[nodiscard]] ParsedUri read_uri_file(const std::string& path);

}  // namespace redis_lock_command
