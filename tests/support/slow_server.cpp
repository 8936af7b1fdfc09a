// Slows a server down when it is preloaded (LD_PRELOAD): each turn of the server's event loop
// begins with a pause. The server then behaves like one that has other work: replies come late, and
// the commands of several clients are handled in the same turn. Unlike real work, the pause takes
// no processor time from the tests.

#include <chrono>
#include <thread>

#include <sys/epoll.h>

extern "C" int epoll_wait(int instance, epoll_event* events, int capacity, int timeout) {
  // Waits first, so that the pause also delays the command that wakes an idle server.
  const int ready = ::epoll_pwait(instance, events, capacity, timeout, nullptr);
  if (ready <= 0) return ready;
  std::this_thread::sleep_for(std::chrono::milliseconds{1});
  return ::epoll_pwait(instance, events, capacity, 0, nullptr);
}
