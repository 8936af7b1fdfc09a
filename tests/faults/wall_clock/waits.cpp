// Makes the waits that take a time of the wall clock follow the simulated clock of
// campaign/wall_clock.cpp, as they would follow a step of the real one.

#include <cerrno>
#include <chrono>
#include <ctime>

#include <dlfcn.h>
#include <pthread.h>
#include <sys/syscall.h>
#include <unistd.h>

namespace {

using namespace std::chrono_literals;

/// Calls `wait(real_time)` in short slices, until it succeeds or the simulated clock reaches `end`.
template <class Wait>
int wait_by_simulated_clock(const timespec& end, const Wait& wait) {
  const auto limit = std::chrono::seconds{end.tv_sec} + std::chrono::nanoseconds{end.tv_nsec};
  // A condition variable may have been initialized with the monotonic clock, which counts from the
  // start of the machine.
  if (limit < std::chrono::years{30}) return wait(end);
  for (;;) {
    timespec slice_end{};
    ::syscall(SYS_clock_gettime, CLOCK_REALTIME, &slice_end);
    const auto fraction = std::chrono::nanoseconds{slice_end.tv_nsec} + 10ms;
    slice_end.tv_sec += fraction / 1s;
    slice_end.tv_nsec = (fraction % 1s).count();
    const int result = wait(slice_end);
    if (result != ETIMEDOUT || std::chrono::system_clock::now().time_since_epoch() >= limit)
      return result;
  }
}

/// Returns the C library's own version of a function that this file replaces.
template <class Function>
Function* original(Function& /*replacement*/, const char* name) {
  return reinterpret_cast<Function*>(::dlsym(RTLD_NEXT, name));
}

}  // namespace

extern "C" int pthread_cond_timedwait(pthread_cond_t* condition, pthread_mutex_t* mutex,
                                      const timespec* end) {
  static const auto wait = original(pthread_cond_timedwait, "pthread_cond_timedwait");
  return wait_by_simulated_clock(
      *end, [&](const timespec& time) { return wait(condition, mutex, &time); });
}

extern "C" int pthread_mutex_timedlock(pthread_mutex_t* mutex, const timespec* end) noexcept {
  static const auto lock = original(pthread_mutex_timedlock, "pthread_mutex_timedlock");
  return wait_by_simulated_clock(*end, [&](const timespec& time) { return lock(mutex, &time); });
}
