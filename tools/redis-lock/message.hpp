#pragma once

#include <chrono>
#include <exception>
#include <string>
#include <string_view>
#include <vector>

namespace redis_lock_command {

/// Escapes untrusted text, such as a name, an id or a server's message, so that it cannot affect a
/// terminal. Control characters (C0, C1, DEL), invisible and text-direction characters, and invalid
/// UTF-8 become \xhh. A backslash is doubled. Other non-ASCII characters are kept if the locale is
/// UTF-8, and are escaped otherwise.
[[nodiscard]] std::string printable(std::string_view text);

/// Returns `text` as one argument of a command that a message suggests, in quotes if a shell needs
/// them. Returns `placeholder` if the text would need escapes, or would be taken for an option.
[[nodiscard]] std::string shell_argument(const std::string& text, const std::string& placeholder);

/// Records the user names and passwords of the URIs among the program's arguments, wherever they
/// stand, for without_credentials(). Call it before a thread is started.
void remember_credentials(const std::vector<std::string>& arguments);
/// Returns `text` with "***" in place of the credentials that remember_credentials() has recorded.
[[nodiscard]] std::string without_credentials(std::string_view text);

/// Returns the error's message without the prefix "redis_lock: ".
[[nodiscard]] std::string error_text(const std::exception& error);

/// Formats a duration in seconds, rounded up to a tenth, as in "1.5 s".
[[nodiscard]] std::string seconds_text(std::chrono::milliseconds time);

/// Returns how many terminal columns a result of printable() takes.
[[nodiscard]] std::size_t terminal_width(std::string_view printable_text);

/// Writes `message` to the standard error, without credentials. Never blocks, stops or kills the
/// process: text that a full pipe or a stopped or closed terminal does not accept is dropped.
void write_stderr(std::string_view message);
/// Writes the line "redis-lock: <text>" to the standard error, without blocking.
void log_line(std::string_view text);

/// Opens /dev/null for each standard descriptor that is closed. Otherwise a connection to Redis
/// could get that number, and printed text would be sent to the server.
void open_standard_descriptors();

/// Flushes the standard output. If not all of it could be written, prints a message and returns
/// false.
[[nodiscard]] bool flush_output();

}  // namespace redis_lock_command
