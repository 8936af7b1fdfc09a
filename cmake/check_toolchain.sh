#!/bin/sh
# Checks that the compiler and CMake are new enough, for scripts that go on to install packages:
#   cmake/check_toolchain.sh <compiler>
# Prints nothing if they are. Otherwise prints one message, and exits with status 1. Like $CXX, the
# compiler may come with options. $CXXFLAGS counts too, because it can choose the standard library.
set -eu

root=$(cd "$(dirname "$0")/.." && pwd)
compiler=${1:?usage: $0 <compiler>}
oldest_cmake=$(sed -n 's/^cmake_minimum_required(VERSION \([0-9.]*\))$/\1/p' "$root/CMakeLists.txt")

# shellcheck disable=SC2086 # word splitting is intended
if command -v "$compiler" >/dev/null; then set -- "$compiler"; else set -- $compiler; fi

# config.hpp decides which compilers are accepted. The headers of the C library may not be installed
# yet, so -MG skips missing files, and the errors that follow from that are ignored.
# shellcheck disable=SC2086 # word splitting is intended
is_compiler_accepted() {
  "$@" -std=c++23 -E -x c++ /dev/null >/dev/null 2>&1 &&
    ! "$@" ${CXXFLAGS-} -std=c++23 -M -MG -x c++ "$root/include/redis_lock/detail/base/config.hpp" 2>&1 |
      grep -q 'error.*redis_lock needs'
}

is_cmake_accepted() {
  version=$(cmake --version 2>/dev/null | sed -n 's/^cmake version //p')
  [ "$(printf '%s\n' "$oldest_cmake" "$version" | sort -V | head -n 1)" = "$oldest_cmake" ]
}

describe() {
  if command -v "$1" >/dev/null; then
    echo "  $*: $("$@" --version 2>&1 | head -n 1)"
  else
    echo "  $*: not found"
  fi
}

is_compiler_accepted "$@" && is_cmake_accepted && exit
{
  echo "redis_lock needs CMake $oldest_cmake or later, and g++ 16 or later (or clang 22 or later, with the"
  echo "libstdc++ of g++ 16 or with libc++ 20 or later). Install them, and put them first in PATH. This system has:"
  describe "$@"
  describe cmake
} >&2
exit 1
