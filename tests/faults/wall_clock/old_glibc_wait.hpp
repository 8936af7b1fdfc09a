#pragma once

#include <chrono>
#include <mutex>

#include <redis_lock/detail/base/system_condition.hpp>

/// Calls wait_at_most() in a shared library that was compiled without pthread_cond_clockwait().
[[gnu::visibility("default")]] void wait_as_with_old_glibc(
    redis_lock::detail::ConditionVariable& wake, std::unique_lock<std::mutex>& guard,
    std::chrono::nanoseconds duration);
