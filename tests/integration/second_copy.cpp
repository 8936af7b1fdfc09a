// A shared library with hidden symbols, and so with its own copy of redis_lock's static variables.

#include "second_copy.hpp"

#include <chrono>
#include <cstdlib>
#include <mutex>
#include <thread>

#include <redis_lock/redis_lock.hpp>

namespace {

using redis_lock::SharedLock;

REDIS_LOCK_NOT_ANALYSED void lock(SharedLock& mutex) { mutex.lock(); }
REDIS_LOCK_NOT_ANALYSED void lock_shared(SharedLock& mutex) { mutex.lock_shared(); }
bool locked(SharedLock& mutex) { return mutex.locked(); }

std::error_code run_script(const redis_lock::Client& client, const std::string& name,
                           const char* script) try {
  redis_lock::Lock mutex{client, name};
  const std::lock_guard guard{mutex};
  mutex.guarded_eval(script);
  return {};
} catch (const redis_lock::Error& error) {
  return error.code();
}

std::error_code take_turn(redis_lock::Lock& mutex) try {
  const std::lock_guard guard{mutex};
  mutex.extend();
  return {};
} catch (const redis_lock::Error& error) {
  return error.code();
}

std::stop_token lost_token(redis_lock::Lock& mutex) { return mutex.lost_token(); }

void lead_and_exit(const redis_lock::Client& client, const std::string& name, int status) {
  const redis_lock::Leader leader{client, name,
                                  [status](std::stop_token, std::uint64_t) { std::exit(status); }};
  for (;;) std::this_thread::sleep_for(std::chrono::hours{1});
}

}  // namespace

extern "C" __attribute__((visibility("default"))) const SecondCopy second_copy{
    lock, lock_shared, locked, run_script, take_turn, lost_token, lead_and_exit,
};
