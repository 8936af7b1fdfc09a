#!/usr/bin/env bash
# Builds hiredis 1.2 and GoogleTest for the CMake preset "windows" from Debian's source packages,
# and installs them under build/mingw/root. Skips a library that is already installed.
set -euo pipefail

cd "$(dirname "$0")/../.."
source tests/support/unpack_debian.sh
root=$PWD/build/mingw/root

# build_for_windows <name> <source> <option>...
build_for_windows() {
  local source=$2 build=build/mingw/$1
  shift 2
  [[ ! -e $build/installed ]] || return 0
  cmake -G Ninja -S "$source" -B "$build" -D CMAKE_SYSTEM_NAME=Windows \
    -D CMAKE_C_COMPILER=x86_64-w64-mingw32-gcc-posix -D CMAKE_CXX_COMPILER=x86_64-w64-mingw32-g++-posix \
    -D BUILD_SHARED_LIBS=OFF "$@"
  cmake --build "$build"
  cmake --install "$build" --prefix "$root"
  touch "$build/installed"
}

unpack_debian_source build/mingw/hiredis-1.2 trixie hiredis
build_for_windows hiredis build/mingw/hiredis-1.2/source -D DISABLE_TESTS=ON
build_for_windows googletest /usr/src/googletest
