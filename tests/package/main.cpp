// A minimal user of the package, which is linked with hiredis. It includes only one small header of
// the library, because a whole lock takes ten times as long to compile.

#include <hiredis/hiredis.h>

#include <cstdio>
#include <redis_lock/endpoint.hpp>
#include <redis_lock/version.hpp>
#include <stdexcept>

int main() {
  redisFree(nullptr);
  std::printf("redis_lock %d.%d.%d\n", REDIS_LOCK_VERSION_MAJOR, REDIS_LOCK_VERSION_MINOR,
              REDIS_LOCK_VERSION_PATCH);
  try {
    static_cast<void>(redis_lock::Endpoint::parse("gopher://localhost"));
  } catch (const std::invalid_argument& error) {
    std::printf("a bad URI throws std::invalid_argument: %s\n", error.what());
    return 0;
  }
  std::puts("a bad URI was accepted");
  return 1;
}
