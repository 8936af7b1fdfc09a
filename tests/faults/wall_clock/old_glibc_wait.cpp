#include "old_glibc_wait.hpp"

void wait_as_with_old_glibc(redis_lock::detail::ConditionVariable& wake,
                            std::unique_lock<std::mutex>& guard,
                            std::chrono::nanoseconds duration) {
  wake.wait_at_most(guard, duration);
}
