// SPDX-License-Identifier: BSD-2-Clause
#pragma once

#include <redis_lock/detail/base/hide_macros.hpp>

#include <string>

#include <redis_lock/detail/base/system.hpp>

namespace redis_lock {

/// Returns "<host>:<pid>:" of this process, for Options::id_prefix. The ids then show which process
/// holds the lock. The host is the name of the machine, cut to 255 bytes. No I/O, never fails. A
/// forked child needs new options, if its ids are to contain its own pid.
[[nodiscard]] inline std::string host_and_pid() {
  return detail::system::host_name() + ':' + std::to_string(detail::system::process_id()) + ':';
}

}  // namespace redis_lock

#include <redis_lock/detail/base/restore_macros.hpp>
