// shared_client <second copy>: a plug-in with hidden symbols must catch the Error of a Lock that it
// has made from the program's Client. With libc++, it cannot catch that of another copy.

#include <dlfcn.h>

#include "../../integration/second_copy.hpp"

int main(int, char** arguments) {
  void* const library = ::dlopen(arguments[1], RTLD_NOW | RTLD_LOCAL);
  if (!library) return 2;
  const auto& other = *static_cast<const SecondCopy*>(::dlsym(library, "second_copy"));
  const redis_lock::Client unreachable{"unix:///nonexistent/redis.sock?retry_for=0"};
  const auto error = other.run_script(unreachable, "name", "return 1");
  return error == redis_lock::errc::connection_failed ? 0 : 1;
}
