#pragma once

#include <string>

#include <redis_lock/inspect.hpp>

#include "target.hpp"

namespace redis_lock_command {

/// The output options of `list` and `show`.
struct OutputOptions {
  bool json = false;
  /// If true, counts the waiters. That costs the server throughput if any client waits: see
  /// count_waiters().
  bool waiters = false;
};

/// Implements `redis-lock list`. Like the other subcommands in this file, it returns the exit
/// status, and throws redis_lock::Error if Redis fails.
[[nodiscard]] int list_locks(const Target& target, const OutputOptions& output);
/// Implements `redis-lock show`. For `kind`, reading and writing both select a SharedLock, and
/// permit selects a Semaphore.
[[nodiscard]] int show_lock(const Target& target, const std::string& name,
                            const OutputOptions& output, redis_lock::LockKind kind);
/// Implements `redis-lock reset NAME`. Asks for confirmation on the terminal, unless `yes` is true.
[[nodiscard]] int reset_lock(const Target& target, const std::string& name, bool yes,
                             redis_lock::LockKind kind);
/// Implements `redis-lock show --once`.
[[nodiscard]] int show_marker(const Target& target, const std::string& name,
                              const OutputOptions& output);
/// Implements `redis-lock reset --once`. Asks for confirmation on the terminal, unless `yes` is
/// true.
[[nodiscard]] int reset_marker(const Target& target, const std::string& name, bool yes);
/// Implements `redis-lock reset --all`. Asks for confirmation on the terminal, unless `yes` is
/// true.
[[nodiscard]] int reset_all(const Target& target, bool yes);

}  // namespace redis_lock_command
