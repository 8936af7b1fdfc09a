#pragma once

#include <cstddef>
#include <string>
#include <system_error>
#include <vector>

namespace redis_lock {
class Client;
class Lock;
}  // namespace redis_lock

// What part.cpp defines, once compiled as C++23 and once as C++26.

namespace cxx23 {
long standard();
std::vector<std::size_t> sizes();
std::string name(const redis_lock::Lock& lock);
const std::error_category& category();
}  // namespace cxx23

namespace cxx26 {
long standard();
std::vector<std::size_t> sizes();
std::string name(const redis_lock::Lock& lock);
const std::error_category& category();
}  // namespace cxx26

// What without_lock.cpp defines.

namespace without_lock {
redis_lock::Client client();
std::vector<std::size_t> sizes();
const std::error_category& category();
}  // namespace without_lock
