#pragma once

#include <redis_lock/lock.hpp>
#include <redis_lock/shared_lock.hpp>
#include <string>
#include <system_error>

/// What the shared library second_copy.cpp exports under the name "second_copy". The functions are
/// compiled with that library's own copy of redis_lock. The first three call the member of the same
/// name.
struct SecondCopy {
  void (*lock)(redis_lock::SharedLock&);
  void (*lock_shared)(redis_lock::SharedLock&);
  bool (*locked)(redis_lock::SharedLock&);
  /// Makes a Lock, and runs a script while holding it. Returns the code of the Error that the
  /// library catches, or an empty code.
  std::error_code (*run_script)(const redis_lock::Client&, const std::string& name,
                                const char* script);
  /// Locks, extends and unlocks. Returns the code of the Error that the library catches, or an
  /// empty code.
  std::error_code (*take_turn)(redis_lock::Lock&);
  /// Returns the lost_token() of a held lock, which starts the threads of its Client.
  std::stop_token (*lost_token)(redis_lock::Lock&);
  /// Makes a Leader whose function calls exit() with `status`. Never returns.
  void (*lead_and_exit)(const redis_lock::Client&, const std::string& name, int status);
};
