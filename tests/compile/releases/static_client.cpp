// Constructs a Client before main(), and so before the initializers of the library that is linked
// after this file. Prints what the constructor throws.

#include <cstdio>
#include <exception>

#include <redis_lock/client.hpp>

namespace {

bool construct_client() noexcept try {
  const redis_lock::Client client;
  return true;
} catch (const std::exception& error) {
  std::puts(error.what());
  return false;
}

const bool is_constructed = construct_client();

}  // namespace

int main() { return is_constructed ? 0 : 1; }
