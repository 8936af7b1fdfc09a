#pragma once

namespace redis_lock_command {

/// The exit statuses of redis-lock, apart from those of the command that it runs. Those from 64 to
/// 77 come from sysexits.h, as in flock(1). 126, 127 and 128 + n are those of a shell.
struct Status {
  static constexpr int success = 0;
  /// A negative result: `run` found the lock busy, `show` found it free, or `reset` freed nothing.
  static constexpr int negative_result = 1;
  static constexpr int usage = 64;
  /// Redis is unreachable, or has refused a command.
  static constexpr int redis_unavailable = 69;
  static constexpr int system_failed = 71;
  /// Not all of the output could be written.
  static constexpr int output_failed = 74;
  /// The lock was lost while the command ran.
  static constexpr int lock_lost = 75;
  /// The lock was lost, and the command could not be terminated.
  static constexpr int command_not_terminated = 77;
  static constexpr int not_executable = 126;
  static constexpr int not_found = 127;
  /// The base to which the number of a fatal signal is added.
  static constexpr int signal_base = 128;
};

}  // namespace redis_lock_command
