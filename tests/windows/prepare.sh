#!/usr/bin/env bash
# Fetches the compiler of the CMake preset "windows". Then builds hiredis 1.2 and GoogleTest from
# Debian's source packages, and installs them under build/mingw/root. Skips a library that is already
# installed.
set -euo pipefail

cd "$(dirname "$0")/../.."
source tests/support/unpack_debian.sh
root=$PWD/build/mingw/root

# build_for_windows <name> <source> <option>...
build_for_windows() {
  local source=$2 build=build/mingw/$1
  shift 2
  [[ ! -e $build/installed ]] || return 0
  cmake -G Ninja -S "$source" -B "$build" --toolchain "$PWD/tests/windows/toolchain.cmake" \
    -D BUILD_SHARED_LIBS=OFF "$@"
  cmake --build "$build"
  cmake --install "$build" --prefix "$root"
  touch "$build/installed"
}

tests/windows/fetch_mingw.sh
unpack_debian_source build/mingw/hiredis-1.2 trixie hiredis
build_for_windows hiredis build/mingw/hiredis-1.2/source -D DISABLE_TESTS=ON \
  -D CMAKE_POLICY_VERSION_MINIMUM=3.5  # hiredis asks for policies that CMake 4 no longer has
build_for_windows googletest /usr/src/googletest
