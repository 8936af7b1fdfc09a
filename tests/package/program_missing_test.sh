#!/usr/bin/env bash
# If nothing is built, `cmake --install` installs the headers, and cpack packs them; both say what they leave out.
# A request for the program alone fails.
#   program_missing_test.sh <folder of the project> <directory to work in> <option of cmake>...
set -euo pipefail
source "$(dirname "$0")/checks.sh"

project=$1 work=$2
shift 2
build=$work/build

# expect_refusal <text> <command>...: the command fails, and says this.
expect_refusal() {
  local text=$1 said
  shift
  said=$("$@" 2>&1) && fail "did not fail: $*"
  expect_words "$said" "$text"
}

# configure <option>...: as the README has it; without a warning.
configure() {
  cmake -S "$project" -B "$build" "${options[@]}" "$@" >"$work/log" 2>&1 || fail "$(<"$work/log")"
  ! grep -A 5 Warning "$work/log" || fail "a warning: cmake $*"
}

# expect_headers_alone: cmake --install and cpack take the headers, and say that they leave the program out.
expect_headers_alone() {
  local packages said
  rm -rf "$work/prefix" "$work/packages"
  said=$(cmake --install "$build" --prefix "$work/prefix"; cpack -G DEB --config "$build/CPackConfig.cmake" -B "$work/packages")
  [[ -s $work/prefix/include/redis_lock/redis_lock.hpp ]] || fail "no headers are installed"
  [[ ! -e $work/prefix/bin && ! -e $work/prefix/share/man && ! -e $work/prefix/share/doc/redis-lock ]] ||
    fail "the program, or its manual, is installed"
  packages=("$work"/packages/*.deb)
  [[ ${packages[*]} == "$work"/packages/libredis-lock-dev_*.deb ]] || fail "not the headers alone: ${packages[*]}"
  ! PKG_CONFIG_PATH=$work/prefix/share/pkgconfig pkg-config --libs redis_lock_compiled | grep -e -lredis_lock ||
    fail "pkg-config names a library that is not there"
  [[ $said == *"Left out: the compiled library"*"Left out: the program redis-lock"* ]] || fail "does not say what is left out: $said"
}

options=("$@" -DREDIS_LOCK_BUILD_TESTS=OFF -DREDIS_LOCK_BUILD_EXAMPLES=OFF)
rm -rf "$work"
mkdir -p "$work"

configure
expect_headers_alone
expect_refusal "The program redis-lock is not built yet" cmake --install "$build" --prefix "$work/command" --component command

for library in CLI11 nlohmann_json; do
  configure -DCMAKE_DISABLE_FIND_PACKAGE_$library=ON
  expect_headers_alone
  expect_refusal "it needs $library (Debian" cmake --install "$build" --prefix "$work/command" --component command
  configure -UCMAKE_DISABLE_FIND_PACKAGE_$library
done

configure -DREDIS_LOCK_BUILD_COMMAND=OFF
expect_headers_alone
