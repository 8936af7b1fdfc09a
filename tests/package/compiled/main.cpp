// Uses the library, as other.cpp does.
#include <cstdio>
#include <redis_lock/redis_lock.hpp>

bool refuses(const char* uri);

int main() {
  redis_lock::Lock lock{"redis://localhost", "a-name"};
  if (lock.lost_token().stop_requested()) return 2;
  std::puts(lock.name().c_str());
  return refuses("gopher://localhost") && !refuses("redis://localhost") ? 0 : 1;
}
