// The token of a thread expires with the thread, and is still usable in the last destructors.

#include <cstdlib>
#include <memory>
#include <thread>

#include <redis_lock/detail/base/system.hpp>

namespace {

std::weak_ptr<const void> token() { return redis_lock::detail::system::thread_lifetime_token(); }

struct LocksInItsDestructor {
  ~LocksInItsDestructor() {
    if (token().expired()) std::abort();
  }
  /// Keeps the memory of a destroyed token allocated, so that the check needs no sanitizer.
  std::weak_ptr<const void> earlier;
};

}  // namespace

int main() {
  std::weak_ptr<const void> of_ended_thread;
  std::thread{[&] {
    thread_local LocksInItsDestructor of_thread;
    of_ended_thread = of_thread.earlier = token();
  }}.join();
  static LocksInItsDestructor of_program;
  of_program.earlier = token();
  return of_ended_thread.expired() && !of_program.earlier.expired() ? 0 : 1;
}
