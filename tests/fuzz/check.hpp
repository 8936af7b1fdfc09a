#pragma once

#include <cstdio>
#include <cstdlib>

/// Ends the program unless `good` is true, so that the fuzzer keeps the input. `promise` names the
/// violated property.
inline void check(bool good, const char* promise) {
  if (good) return;
  std::fprintf(stderr, "broken promise: %s\n", promise);
  std::abort();
}
