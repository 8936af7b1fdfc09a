#!/usr/bin/env bash
# Cross-compiles the project with zig, in build/systems/<system>:
#   tests/systems/build.sh [musl] [macos] [freebsd]    all three by default
# For musl, it builds the tests that run.sh runs. For macOS and FreeBSD, it links the examples and
# installs the library. hiredis 1.2 and GoogleTest are built from Debian's sources. A first run also
# makes zig compile libc++ for each system; later runs build only what has changed.
set -euo pipefail

cd "$(dirname "$0")/../.."
source tests/support/unpack_debian.sh

if [[ $(zig version 2>/dev/null) != 0.15.* ]]; then
  echo "The stage systems needs zig 0.15 on the PATH. To get it from conda-forge:" >&2
  echo "  micromamba create --prefix ~/zig --channel conda-forge zig=0.15" >&2
  echo "  export PATH=\$PATH:~/zig/bin" >&2
  exit 1
fi

# write_tool <tool of zig> <option>...: wraps the tool in a script, because CMake needs one program
# for each tool.
write_tool() {
  printf '#!/bin/sh\nexec zig %s "$@"\n' "$*" >"$folder/bin/$1"
  chmod +x "$folder/bin/$1"
}

# use_toolchain <target of zig> <CMake's name of the system>: sets `toolchain` to CMake's options.
use_toolchain() {
  local options=(-target "$1" -O0 -g0 -fno-sanitize=undefined)
  export PKG_CONFIG_LIBDIR=$folder/root/lib/pkgconfig  # hides the libraries of this machine
  mkdir -p "$folder/bin"
  write_tool cc "${options[@]}"
  write_tool c++ "${options[@]}"
  write_tool ar
  write_tool ranlib
  toolchain=(-G Ninja --no-warn-unused-cli
    -D "CMAKE_SYSTEM_NAME=$2" -D "CMAKE_SYSTEM_PROCESSOR=${1%%-*}"
    -D "CMAKE_C_COMPILER=$folder/bin/cc" -D "CMAKE_CXX_COMPILER=$folder/bin/c++"
    -D "CMAKE_AR=$folder/bin/ar" -D "CMAKE_RANLIB=$folder/bin/ranlib"
    -D CMAKE_INSTALL_NAME_TOOL=false  # required for macOS, but used only for shared libraries
    -D CMAKE_LINK_DEPENDS_USE_LINKER=OFF -D CMAKE_CXX_SCAN_FOR_MODULES=OFF  # zig supports neither
    -D "CMAKE_FIND_ROOT_PATH=$folder/root"
    -DCMAKE_FIND_ROOT_PATH_MODE_{INCLUDE,LIBRARY,PACKAGE}=ONLY)
}

# install_dependency <name> <source> <option>...: builds and installs a static library, once.
install_dependency() {
  local build=$folder/$1 source=$2
  shift 2
  [[ ! -e $build/installed ]] || return 0
  cmake -S "$source" -B "$build" "${toolchain[@]}" -D BUILD_SHARED_LIBS=OFF \
    -D CMAKE_POSITION_INDEPENDENT_CODE=ON "$@"
  cmake --build "$build"
  cmake --install "$build" --prefix "$folder/root"
  touch "$build/installed"
}

build_tests() {
  install_dependency googletest /usr/src/googletest
  # Threads get musl's default stack, as on Alpine. zig would otherwise ask for a larger one.
  cmake -B "$folder/project" "${toolchain[@]}" -D CMAKE_EXE_LINKER_FLAGS=-Wl,-z,stack-size=131072 \
    -D REDIS_LOCK_TEST_LINK=redis_lock::compiled -D REDIS_LOCK_EVERY_COMPILER=ON \
    -D REDIS_LOCK_BUILD_EXAMPLES=OFF -D REDIS_LOCK_TEST_INVARIANTS=ON
  cmake --build "$folder/project" --target redis_lock_{unit,integration}_test
}

build_examples() {
  cmake -B "$folder/project" "${toolchain[@]}" -D REDIS_LOCK_BUILD_TESTS=OFF \
    -D CMAKE_CXX_FLAGS="-Wall -Wextra -Wpedantic -Wconversion -Wsign-conversion -Wshadow -Werror" |
    tee "$folder/configure.log"
  grep "redis-lock is not built: it needs Linux" "$folder/configure.log"
  cmake --build "$folder/project" --target redis_lock_examples
  cmake --install "$folder/project" --prefix "$folder/installed"
}

(($# > 0)) || set -- musl macos freebsd
unpack_debian_source build/systems/hiredis trixie hiredis
for system in "$@"; do
  folder=$PWD/build/systems/$system
  case $system in
    musl) use_toolchain "$(uname -m)-linux-musl" Linux ;;
    macos) use_toolchain aarch64-macos Darwin ;;
    freebsd) use_toolchain x86_64-freebsd FreeBSD ;;
    *)
      echo "There is no system $system. Give any of: musl macos freebsd" >&2
      exit 64
      ;;
  esac
  install_dependency hiredis build/systems/hiredis/source -D DISABLE_TESTS=ON \
    -D CMAKE_POLICY_VERSION_MINIMUM=3.5  # hiredis asks for policies that CMake 4 no longer has
  if [[ $system == musl ]]; then build_tests; else build_examples; fi
done
