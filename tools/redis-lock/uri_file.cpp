#include "uri_file.hpp"

#include <iconv.h>

#include <algorithm>
#include <cerrno>
#include <cstddef>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <initializer_list>
#include <optional>
#include <stdexcept>
#include <string_view>
#include <system_error>
#include <utility>

#include <redis_lock/detail/protocol/malformed_uri.hpp>
#include <redis_lock/detail/protocol/text.hpp>

namespace redis_lock_command {
namespace {

using redis_lock::detail::without_blanks_and_quotes;

/// Returns whether the text is UTF-16, as Windows saves it, with or without a byte-order mark.
bool is_utf16(const std::string& text) {
  const auto start = text.substr(0, 2);
  return start == "\xff\xfe" || start == "\xfe\xff" || start.find('\0') != start.npos;
}

/// Converts UTF-16 to UTF-8. Returns nothing if the text is not valid UTF-16.
std::optional<std::string> utf8_of_utf16(std::string text) {
  const bool is_big_endian = text[0] == '\xfe' || text[0] == '\0';
  const auto converter = ::iconv_open("UTF-8", is_big_endian ? "UTF-16BE" : "UTF-16LE");
  if (converter == reinterpret_cast<iconv_t>(-1)) return std::nullopt;
  std::string converted(2 * text.size(), '\0');
  char *from = text.data(), *to = converted.data();
  auto left = text.size(), room = converted.size();
  const bool is_whole =
      ::iconv(converter, &from, &left, &to, &room) != static_cast<std::size_t>(-1);
  ::iconv_close(converter);
  converted.resize(converted.size() - room);
  return is_whole ? std::optional{converted} : std::nullopt;
}

/// Returns `uri` without its user name and passwords.
std::string without_user_and_passwords(std::string uri) {
  if (const auto at = uri.find("sentinel_password="); at != uri.npos)
    uri.erase(at, uri.find('&', at) - at);
  const auto scheme = uri.find("://");
  if (scheme == uri.npos) return uri;
  const auto begin = scheme + 3;
  const auto at = uri.rfind('@', uri.find_first_of("/?", begin));
  return at != uri.npos && at > begin ? uri.erase(begin, at - begin) : uri;
}

/// Returns whether a shell may assign another URI than the literal text of `value`, which follows
/// the '=' of a line. Programs that load the file in different ways would then silently use
/// different locks.
///
/// Two kinds of shell syntax are accepted, because many .env files have them. One is an unquoted
/// '&', with which a shell does not set REDIS_URL at all. The other is any syntax in the user name
/// or a password: if a shell changes these, Redis refuses the login, so the mistake is noticed.
bool has_shell_syntax(std::string_view value) {
  value = value.substr(0, value.find_last_not_of(" \t") + 1);
  const bool is_quoted = value.size() > 1 && value.front() == value.back() &&
                         (value.front() == '"' || value.front() == '\'');
  const auto text = without_user_and_passwords(
      std::string{is_quoted ? value.substr(1, value.size() - 2) : value});
  if (is_quoted) return text.find_first_of(value.front() == '"' ? "\"\\$`" : "'") != text.npos;
  return text.find_first_of("'\"\\$`;|<>() \t") != text.npos || text.find(":~") != text.npos;
}

std::string_view unindented(std::string_view text) {
  return text.substr(std::min(text.size(), text.find_first_not_of(" \t")));
}

/// Returns the position of the first `quote` in the text, or npos. Between double quotes, a
/// backslash escapes the next character.
std::size_t closing_quote(std::string_view text, char quote) {
  for (std::size_t i = 0; i < text.size(); ++i) {
    if (text[i] == quote) return i;
    if (text[i] == '\\' && quote == '"') ++i;
  }
  return text.npos;
}

/// The characters after which a shell expects a new command.
constexpr std::string_view shell_operators = ";&|()";

/// Returns the operator or the word with which a non-empty, unindented line of a shell script
/// begins. Quoted text, `$(...)`, `${...}` and the target of a redirection belong to the word.
std::string_view first_shell_word(std::string_view line) {
  if (shell_operators.find(line.front()) != line.npos) return line.substr(0, 1);
  int open_brackets = 0;
  for (std::size_t i = 0; i < line.size(); ++i) {
    const char c = line[i];
    if (c == '\\') {
      ++i;
    } else if (c == '"' || c == '\'' || c == '`') {
      if (const auto end = closing_quote(line.substr(i + 1), c); end != line.npos) i += end + 1;
    } else if (c == '<' || c == '>') {
      i = std::min(line.find_first_not_of(" \t&", i + 1), line.size()) - 1;
    } else if (c == '(' || line.substr(i).starts_with("${")) {
      ++open_brackets;
    } else if (open_brackets > 0) {
      if (c == ')' || c == '}') --open_brackets;
    } else if (c == ' ' || c == '\t' || shell_operators.find(c) != line.npos) {
      return line.substr(0, i);
    }
  }
  return line;
}

/// Returns whether `word` has the form `REDIS_URL=...` or `REDIS_URL+=...`, possibly in quotes.
bool is_uri_assignment(std::string_view word) {
  const auto target = word.substr(0, word.find('=') + 1);
  const auto unquoted = target.substr(target.find_last_of(" '\"") + 1);
  return unquoted == "REDIS_URL=" || unquoted == "REDIS_URL+=";
}

/// Returns whether a shell may assign to REDIS_URL somewhere in `line`, as in `A=1; REDIS_URL=...`
/// or `readonly REDIS_URL=...`. The arguments of an ordinary command, such as `echo`, assign
/// nothing.
bool may_assign_uri(std::string_view line) {
  const auto is_among = [](std::string_view word, std::initializer_list<std::string_view> words) {
    return std::ranges::find(words, word) != words.end();
  };
  std::string command;  // empty until the name of the current command has been read
  for (line = unindented(line); !line.empty() && line.front() != '#'; line = unindented(line)) {
    const auto word = first_shell_word(line);
    line.remove_prefix(word.size());
    const bool can_assign =
        command.empty()
            ? word.starts_with("REDIS_URL")
            : is_among(command, {"export", "readonly", "declare", "typeset", "local", "eval"});
    if (can_assign && is_uri_assignment(word)) return true;
    if (command == "eval" && may_assign_uri(without_blanks_and_quotes(word))) return true;
    // Assignments, redirections and keywords precede the name of a command.
    const bool may_precede_command = word.find_first_of("=<>") != word.npos ||
                                     is_among(word, {"if", "then", "elif", "else", "while", "until",
                                                     "do", "!", "time", "command", "builtin"});
    if (shell_operators.find(word.front()) != word.npos || word.ends_with('{')) {
      command.clear();
    } else if (command.empty() && !may_precede_command) {
      command = word;
      std::erase_if(command, [](char c) { return c == '"' || c == '\'' || c == '\\'; });
    }
  }
  return false;
}

/// Finds the URI in the text of a .env file, which it is given piece by piece.
class UriFinder {
 public:
  /// Reads whole lines.
  void read_lines(std::string_view text) {
    for (const auto line : redis_lock::detail::parts_of(text, '\n')) {
      for (const auto part : redis_lock::detail::parts_of(line, '\r')) {
        const auto uri = read_line(part);
        if (uri && !uri_) uri_ = without_blanks_and_quotes(*uri);
        if (uri && without_blanks_and_quotes(*uri) != *uri_) has_conflict_ = true;
      }
    }
  }

  /// Returns the first URI of the text so far, or nothing if there is none.
  [[nodiscard]] const std::optional<std::string>& uri() const { return uri_; }
  /// Returns whether a later line has set REDIS_URL to another value than uri(), or whether two
  /// bare URIs differ.
  [[nodiscard]] bool has_conflict() const { return has_conflict_; }
  /// Returns whether a line sets REDIS_URL in a way that only a shell understands.
  [[nodiscard]] bool needs_shell() const { return needs_shell_; }

  /// Returns whether the text so far ends inside the quoted value of another variable.
  [[nodiscard]] bool is_inside_quotes() const { return open_quote_ != '\0'; }

 private:
  [[nodiscard]] std::optional<std::string_view> read_line(std::string_view line) {
    // A quoted value, such as a certificate, may have several lines. None of them is a setting.
    if (is_inside_quotes()) {
      const auto end = closing_quote(line, open_quote_);
      if (end == line.npos) return std::nullopt;
      open_quote_ = '\0';
      // The rest of the line continues the assignment to that other variable.
      needs_shell_ |= may_assign_uri("export OTHER=" + std::string{line.substr(end + 1)});
      return std::nullopt;
    }
    line = without_blanks_and_quotes(line);
    // In an EnvironmentFile of systemd, a ';' also begins a comment.
    if (line.empty() || line.front() == '#' || line.front() == ';') return std::nullopt;
    auto commands = line;
    if (line.starts_with("export ") || line.starts_with("export\t"))
      line = unindented(line.substr(7));
    if (line.find("://") < line.find_first_of("= \t")) {
      if (!uri_) is_bare_ = true;
      return is_bare_ ? std::optional{line} : std::nullopt;
    }

    const auto equals = line.find('=');
    if (equals == line.npos) return std::nullopt;
    const auto value = unindented(line.substr(equals + 1));
    const bool is_quoted = value.starts_with('"') || value.starts_with('\'');
    const auto end_of_quotes = is_quoted ? closing_quote(value.substr(1), value.front()) : 0;
    if (without_blanks_and_quotes(line.substr(0, equals)) == "REDIS_URL") {
      const auto uri = without_comment(value, end_of_quotes);
      needs_shell_ |= has_shell_syntax(uri);
      return uri;
    }
    // In `grep "REDIS_URL=" file`, the quotation mark after the '=' does not begin a value.
    if (end_of_quotes == value.npos &&
        std::ranges::count(line.substr(0, equals), value.front()) % 2 == 0) {
      open_quote_ = value.front();
      commands.remove_suffix(value.size());
    }
    needs_shell_ |= may_assign_uri(commands);
    return std::nullopt;
  }

  /// Cuts off a comment, which is a '#' after a blank. The search begins at `from`.
  [[nodiscard]] static std::string_view without_comment(std::string_view value, std::size_t from) {
    return value.substr(0, std::min(value.find(" #", from), value.find("\t#", from)));
  }

  std::optional<std::string> uri_;
  bool is_bare_ = false;  // whether uri_ is a line of its own, and not the value of REDIS_URL
  bool has_conflict_ = false, needs_shell_ = false;
  char open_quote_ = '\0';  // the quotation mark that ends the current value; '\0' outside quotes
};

[[noreturn]] void refuse_uri_file(const std::string& path, const std::string& reason) {
  throw std::invalid_argument("--uri-file " + path + ": " + reason);
}

/// Returns the text of the URI in the file.
std::string read_uri_text(const std::string& path) {
  std::ifstream file{path, std::ios::binary};
  if (!file) refuse_uri_file(path, std::strerror(errno));
  constexpr std::size_t search_limit = 65536, largest_file = std::size_t{1} << 20U;
  UriFinder finder;
  std::string text;
  std::size_t line_start = 0;
  std::error_code ignored;
  const bool may_stay_open = !std::filesystem::is_regular_file(path, ignored);
  const auto should_read_on = [&] {
    return !finder.uri() || !may_stay_open ||
           (text.size() < search_limit && file.rdbuf()->in_avail() > 0);
  };
  for (char byte = 0; should_read_on() && file.get(byte);) {
    if (text.size() == search_limit && !finder.uri())
      refuse_uri_file(path, "there is no URI in its first 64 KiB");
    if (text.size() == largest_file) refuse_uri_file(path, "it is larger than 1 MiB");
    text += byte;
    if (byte != '\n' || is_utf16(text)) continue;
    finder.read_lines(std::string_view{text}.substr(line_start));
    line_start = text.size();
  }
  if (file.bad()) refuse_uri_file(path, std::strerror(errno));

  const auto rest = is_utf16(text) ? utf8_of_utf16(std::move(text)) : text.substr(line_start);
  if (!rest) refuse_uri_file(path, "it looks like UTF-16, but cannot be read: save it as UTF-8");
  finder.read_lines(*rest);
  if (finder.has_conflict()) {
    refuse_uri_file(path,
                    "the URI is given more than once, with different values, and programs disagree "
                    "on which one counts: keep one line");
  }
  if (finder.needs_shell()) {
    refuse_uri_file(path,
                    "a shell would read REDIS_URL differently, because here variables are not "
                    "expanded, and escapes and commands are not interpreted: write "
                    "REDIS_URL='URI' on a line of its own");
  }
  if (finder.uri()) return *finder.uri();
  if (finder.is_inside_quotes())
    refuse_uri_file(path, "the quotation mark that ends the value of a variable is missing");
  refuse_uri_file(path, "no line is a URI, such as redis://localhost:6379, or sets REDIS_URL");
}

}  // namespace

redis_lock::Endpoint read_uri_file(const std::string& path) {
  const auto uri = read_uri_text(path);
  if (uri.empty()) refuse_uri_file(path, "REDIS_URL is empty");
  try {
    auto endpoint = redis_lock::Endpoint::parse(uri);
    // A shell that reads the same file would expand `$STAGE`, and so lock in another namespace.
    if (endpoint.key_namespace.find('$') != std::string::npos)
      refuse_uri_file(path, "the namespace contains '$', but variables are not expanded");
    return endpoint;
  } catch (const redis_lock::detail::MalformedUri& malformed) {
    refuse_uri_file(path, "malformed URI: " + malformed.reason());
  }
}

}  // namespace redis_lock_command
