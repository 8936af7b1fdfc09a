// shared_client <second copy>: a plug-in with hidden symbols must catch the Error of a Lock that it
// has made from the program's Client. The same goes for the program's Lock over a borrowed
// connection. With libc++, the plug-in cannot catch the Error of another copy.

#include <dlfcn.h>

#include "../../integration/second_copy.hpp"

int main(int, char** arguments) {
  void* const library = ::dlopen(arguments[1], RTLD_NOW | RTLD_LOCAL);
  if (!library) return 2;
  const auto& other = *static_cast<const SecondCopy*>(::dlsym(library, "second_copy"));
  const redis_lock::Client unreachable{"unix:///nonexistent/redis.sock?retry_for=0"};
  const auto error = other.run_script(unreachable, "name", "return 1");
  if (error != redis_lock::errc::connection_failed) return 1;
  const std::unique_ptr<redisContext, decltype(&redisFree)> failed{
      redisConnectUnix("/nonexistent/redis.sock"), redisFree};
  redis_lock::Lock borrowing{failed.get(), "name", std::chrono::seconds{30}};
  return other.take_turn(borrowing) == redis_lock::errc::connection_failed ? 0 : 1;
}
