// A lock that one translation unit makes is the same lock in another: files of C++23 and C++26,
// with and without a lock, can be linked together.

#include <algorithm>
#include <cstdio>
#include <redis_lock/redis_lock.hpp>

#include "part.hpp"

namespace {

bool check(bool holds, const char* what) {
  std::printf("%s: %s\n", what, holds ? "yes" : "no");
  return holds;
}

}  // namespace

int main() {
  const redis_lock::Lock lock(without_lock::client(), "name");
  bool passed = check(cxx23::standard() == 202302L, "one part is C++23");
  passed &= check(cxx26::standard() > 202302L, "the other is C++26");
  passed &= check(cxx23::sizes() == cxx26::sizes(), "types have the same size in both");
  const auto some = without_lock::sizes();
  passed &= check(std::equal(some.begin(), some.end(), cxx23::sizes().begin()),
                  "and in the part without a lock");
  passed &= check(cxx23::name(lock) == "name" && cxx26::name(lock) == "name", "both read a lock");
  passed &= check(&cxx23::category() == &cxx26::category(), "both have the same error category");
  passed &= check(&cxx23::category() == &without_lock::category(), "and so has the other part");
  return passed ? 0 : 1;
}
