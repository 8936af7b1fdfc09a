#pragma once

#include <chrono>
#include <optional>
#include <string>
#include <vector>

#include <redis_lock/inspect.hpp>
#include <redis_lock/options.hpp>

#include "admin.hpp"
#include "run.hpp"
#include "target.hpp"

namespace redis_lock_command {

/// The values of --uri and --uri-file. Each is empty if the option is not given.
struct UriSource {
  std::string uri, file;
};

/// The values of the command line. Each subcommand uses only some of them.
struct Arguments {
  std::string subcommand;
  UriSource source;
  Target target;
  RunOptions run;
  /// The value of --every.
  std::chrono::milliseconds period = redis_lock::no_expiry;
  OutputOptions output;
  /// The NAME of `show` and `reset`.
  std::string name;
  redis_lock::LockKind kind = redis_lock::LockKind::lock;
  /// The flags --yes, --all and --once.
  bool yes = false, all = false, is_marker = false;

  [[nodiscard]] bool runs_command() const { return subcommand == "run" || subcommand == "once"; }
};

/// Fills `arguments` from the `words` before "--" and the `rest` after it. Returns an exit status
/// if there is nothing to run, because the help, the version or a usage error has been printed.
[[nodiscard]] std::optional<int> parse_arguments(const std::vector<std::string>& words,
                                                 const std::vector<std::string>& rest,
                                                 Arguments& arguments);

}  // namespace redis_lock_command
