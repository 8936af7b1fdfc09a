// For g++ -O2 -Wnull-dereference: the warning is off inside a public header, and on again after it.
// The first function imitates the library, whose false alarms depend on the version of g++.

// NOLINTBEGIN(clang-analyzer-core.NullDereference)
#include <redis_lock/detail/base/hide_macros.hpp>

int of_the_library(const int* value, bool is_set) { return *(is_set ? value : nullptr) + 1; }

#include <redis_lock/detail/base/restore_macros.hpp>

int of_the_program(const int* value, bool is_set) { return *(is_set ? value : nullptr) + 2; }
// NOLINTEND(clang-analyzer-core.NullDereference)
