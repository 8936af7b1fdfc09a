#!/usr/bin/env bash
# find_package() and pkg-config lead to the headers wherever they are installed: in a folder with a name of its own, at an
# absolute path, and in a tree that DESTDIR has staged, which may become a sysroot.
#   places_test.sh <folder of the project> <directory to work in> <option of cmake>...
set -euo pipefail
source "$(dirname "$0")/checks.sh"

project=$1 work=$2
shift 2
options=("$@" -DREDIS_LOCK_BUILD_TESTS=OFF -DREDIS_LOCK_BUILD_EXAMPLES=OFF -DREDIS_LOCK_BUILD_COMMAND=OFF
  -DCMAKE_INSTALL_PREFIX="$work")  # otherwise CMake takes a path here for one of the build

# configure <project> <option>...
configure() {
  cmake -S "$1" -B "$work/${1##*/}" "${options[@]}" "${@:2}" >"$work/log" 2>&1 || fail "$(<"$work/log")"
}

# install_to <prefix> <folder of the headers>
install_to() {
  configure "$project" -DCMAKE_INSTALL_INCLUDEDIR="$2"
  cmake --install "$work/${project##*/}" --prefix "$1" --component dev >"$work/log" || fail "$(<"$work/log")"
}

# expect_includedir <folder> <folder of redis_lock.pc>
expect_includedir() {
  local found
  found=$(PKG_CONFIG_PATH=$2 pkg-config --variable=includedir redis_lock)
  [[ $(realpath -m "$found") == "$1" ]] || fail "pkg-config leads to $found, and not to $1"
}

rm -rf "$work"
mkdir -p "$work"
prefix=$work/prefix
for headers in "$prefix/include/of_its_own" "$work/absolute/include"; do
  install_to "$prefix" "${headers#"$prefix/"}"
  [[ -e $headers/redis_lock/redis_lock.hpp ]] || fail "no headers in $headers"
  expect_includedir "$headers" "$prefix/share/pkgconfig"
  "$project/tests/package/manual_test.sh" "$prefix" libredis-lock-dev
  configure "$project/tests/package/find_package" -DCMAKE_PREFIX_PATH="$prefix" -DCMAKE_EXPORT_COMPILE_COMMANDS=ON
  grep -qF -- "-isystem $headers " "$work/find_package/compile_commands.json" || fail "CMake does not lead to $headers"
done

# A sysroot is put in front of the path, by some even if it is there already.
DESTDIR=$work/tree install_to /opt/user include
expect_includedir /opt/user/include "$work/tree/opt/user/share/pkgconfig"

build=$work/${project##*/}
DESTDIR=$work/tree cmake --install "$build" --prefix / --component dev >/dev/null
expect_includedir /include "$work/tree/share/pkgconfig"
DESTDIR=$work/tree cmake --install "$build" --prefix "/a space" --component dev >/dev/null
expect_words "$(PKG_CONFIG_PATH="$work/tree/a space/share/pkgconfig" pkg-config --cflags redis_lock)" '-I/a\ space/include '

# The library is named as soon as it is built, though CMake takes the installed file for up to date.
configure "$project" -DCMAKE_BUILD_TYPE=Debug -DCMAKE_DEBUG_POSTFIX=_debug
cmake --install "$build" --prefix "$prefix" --component dev >/dev/null
touch -r "$build/redis_lock_compiled.pc" "$prefix/share/pkgconfig/redis_lock_compiled.pc"
ar rc "$build/libredis_lock_compiled_debug.a"
cmake --install "$build" --prefix "$prefix" --component dev >/dev/null
expect_words "$(PKG_CONFIG_PATH=$prefix/share/pkgconfig pkg-config --libs redis_lock_compiled)" "-lredis_lock_compiled_debug "

# A subproject gives the right reason for leaving out the compiled library.
configure "$project/tests/package/fetch_content" -DREDIS_LOCK_INSTALL=ON
expect_words "$(cmake --install "$work/fetch_content" --prefix "$prefix" --component dev)" "only a top-level build installs"
