// The program that check_tls_command.py builds. It takes a lock on the server whose URI is its
// argument, and exits with 0 if that server reports the program as the holder.

#include <iostream>
#include <mutex>

#include <redis_lock/lock.hpp>

int main(int argc, char** argv) try {
  if (argc != 2) return 64;
  redis_lock::Lock lock{argv[1], "report"};
  const std::lock_guard guard{lock};
  return lock.owner() == lock.id() ? 0 : 1;
} catch (const std::exception& error) {
  std::cerr << error.what() << '\n';
  return 1;
}
