// The constructor of ConditionVariable sets the clock for every kind of wait, and reports a failure
// to do so. The exit status is 0 if it does.

#include <cerrno>
#include <chrono>
#include <cstdio>
#include <exception>
#include <mutex>
#include <new>

#include <pthread.h>

#include <redis_lock/detail/base/system_condition.hpp>

#include "old_glibc_wait.hpp"

namespace {

using namespace std::chrono_literals;
using redis_lock::detail::ConditionVariable;

enum class Step : unsigned char { none, attributes, condition };
/// The step of the initialization that runs out of memory, as it can on FreeBSD.
thread_local Step failing_step = Step::none;

bool sleeps_in_code_for_an_old_glibc() {
  std::mutex mutex;
  std::unique_lock guard{mutex};
  ConditionVariable wake;
  const auto end = std::chrono::steady_clock::now() + 100ms;
  for (int waits = 0; waits < 3; ++waits) wait_as_with_old_glibc(wake, guard, 100ms);
  return std::chrono::steady_clock::now() >= end;
}

bool throws_after_a_failure_of(Step step) try {
  failing_step = step;
  const ConditionVariable wake;
  return false;
} catch (const std::bad_alloc&) {
  return true;
}

}  // namespace

// NOLINTBEGIN(clang-diagnostic-reserved-identifier): the linker chooses these names
extern "C" {
int __real_pthread_condattr_init(pthread_condattr_t*);
int __real_pthread_cond_init(pthread_cond_t*, const pthread_condattr_t*);

int __wrap_pthread_condattr_init(pthread_condattr_t* attributes) {
  return failing_step == Step::attributes ? ENOMEM : __real_pthread_condattr_init(attributes);
}
int __wrap_pthread_cond_init(pthread_cond_t* condition, const pthread_condattr_t* attributes) {
  return failing_step == Step::condition ? ENOMEM : __real_pthread_cond_init(condition, attributes);
}
}
// NOLINTEND(clang-diagnostic-reserved-identifier)

int main() try {
  if (!sleeps_in_code_for_an_old_glibc()) return 1;
  if (!throws_after_a_failure_of(Step::attributes)) return 2;
  if (!throws_after_a_failure_of(Step::condition)) return 3;
} catch (const std::exception& error) {
  std::puts(error.what());
  return 4;
}
