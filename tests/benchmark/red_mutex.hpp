#pragma once

// Access to RedMutex, if CMake has found redis-plus-plus.

#ifdef REDIS_LOCK_WITH_REDMUTEX
#include <memory>

#include <sw/redis++/patterns/redlock.h>
#include <sw/redis++/redis++.h>
#include <sw/redis++/version.h>

#include <redis_lock/endpoint.hpp>

namespace redis_lock_benchmark {

inline std::shared_ptr<sw::redis::Redis> connect_redis_plus_plus(
    const redis_lock::Endpoint& endpoint) {
  sw::redis::ConnectionOptions options;
  if (endpoint.unix_socket.empty()) {
    options.host = endpoint.host;
    options.port = endpoint.port;
  } else {
    options.type = sw::redis::ConnectionType::UNIX;
    options.path = endpoint.unix_socket;
  }
  return std::make_shared<sw::redis::Redis>(options);
}

}  // namespace redis_lock_benchmark
#endif
