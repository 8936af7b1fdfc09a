// A lock that is held when main() ends, and whose owner is older than the Client, and so older than
// the initialization of OpenSSL: static_client <URI>. main() ends with its input. If the lock
// cannot be acquired, the program prints the error.

#include <cstdio>
#include <cstdlib>
#include <memory>

#include <redis_lock/redis_lock.hpp>

#include "support/no_lock_analysis.hpp"

int main(int argc, char** argv) try {
  if (argc != 2) return 1;
  static std::unique_ptr<redis_lock::Lock> lock;
  static const redis_lock::Client client{argv[1]};
  redis_lock::Options options;
  options.on_error = [](const redis_lock::Error&) { std::_Exit(2); };
  lock = std::make_unique<redis_lock::Lock>(client, "static", options);
  lock->lock();
  std::getchar();
  return 0;
} catch (const redis_lock::Error& error) {
  std::puts(error.what());
  return 3;
}
