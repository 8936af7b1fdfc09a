#!/usr/bin/env bash
# TLS is on if the build can link OpenSSL, CMake says so, and nothing else depends on OpenSSL. Empty
# archives imitate the compiled libraries.
#   openssl_test.sh <folder of the project> <directory to work in> <option of cmake>...
set -euo pipefail
# shellcheck source=tests/package/checks.sh
source "$(dirname "$0")/checks.sh"

project=$1 work=$2
shift 2
options=("$@" -DREDIS_LOCK_BUILD_TESTS=OFF -DREDIS_LOCK_BUILD_EXAMPLES=OFF -DCMAKE_BUILD_TYPE=Debug
  -DCMAKE_DEBUG_POSTFIX=_debug)
build=$work/build prefix=$work/prefix
export PKG_CONFIG_PATH=$prefix/share/pkgconfig
tls_pc=$PKG_CONFIG_PATH/redis_lock_compiled_tls.pc

# expect_cmake_says <text> <option>...: configures the project.
expect_cmake_says() {
  local said
  said=$(cmake -S "$project" -B "$build" "${options[@]}" "${@:2}" 2>&1) || fail "$said"
  expect_words "$said" "$1"
}

# Prints the lines of the build folder's link commands.
link_lines() { grep -rh --include=build.ninja --include=link.txt -e LINK_LIBRARIES -e ' -o ' "$build"; }

install_library() {
  rm -rf "$prefix"
  cmake --install "$build" --prefix "$prefix" --component dev
}

# expect_tls_off <reason> <option>...
expect_tls_off() {
  expect_cmake_says "TLS is off. It needs $1" "${@:2}"
  ! link_lines | grep -E 'libssl|libcrypto' || fail "OpenSSL is linked with ${*:2}"
  install_library >/dev/null
  [[ ! -e $tls_pc ]] || fail "pkg-config offers TLS with ${*:2}"
}

rm -rf "$work"
mkdir -p "$work"

# A static program cannot link the shared OpenSSL that CMake finds. The failure is not cached.
expect_tls_off "an OpenSSL that this build can link" -DCMAKE_EXE_LINKER_FLAGS=-static
expect_cmake_says "TLS is on, with OpenSSL" -DCMAKE_EXE_LINKER_FLAGS=

# A success is not reused for other flags.
expect_tls_off "an OpenSSL that this build can link" -DCMAKE_EXE_LINKER_FLAGS_DEBUG=-static
expect_cmake_says "TLS is on, with OpenSSL" -DCMAKE_EXE_LINKER_FLAGS_DEBUG=

# Only the library without TLS is built.
ar rc "$build/libredis_lock_compiled_debug.a"
expect_words "$(install_library)" "Left out: the compiled library with TLS"
[[ ! -e $tls_pc ]] || fail "pkg-config offers a library that was not built"

ar rc "$build/libredis_lock_compiled_tls_debug.a"
install_library >/dev/null
grep -qxF "$tls_pc" "$build/install_manifest_dev.txt" || fail "$tls_pc is not in the manifest"
flags="$(pkg-config --cflags --libs redis_lock_compiled_tls) "
for flag in -DREDIS_LOCK_TLS -lredis_lock_compiled_tls_debug -lhiredis -lssl -lcrypto; do
  expect_words "$flags" "$flag "
done
flags=$(pkg-config --cflags --libs --static redis_lock redis_lock_compiled)
[[ ! $flags =~ -lssl|-lcrypto|-DREDIS_LOCK_TLS ]] || fail "the names without TLS have it: $flags"

# The installed package decides by the host of its user.
said=$(cmake -S "$project/tests/package/find_package" -B "$work/user" "$@" \
  -DCMAKE_PREFIX_PATH="$prefix" -DOPENSSL_INCLUDE_DIR= 2>&1) || fail "$said"
expect_words "$said" "TLS is off. It needs OpenSSL 1.1.1 or later: libssl-dev"

# A hiredis_ssl is linked only if it belongs to the hiredis in use.
mkdir -p "$work/hiredis/include/hiredis"
touch "$work"/hiredis/{libhiredis.a,libhiredis_ssl.a,include/hiredis/hiredis_ssl.h}
for major in 1 0; do
  printf '#define HIREDIS_%s\n' "MAJOR $major" "MINOR 14" "PATCH 1" \
    >"$work/hiredis/include/hiredis/hiredis.h"
  said=$(cmake -S "$project/tests/package/find_package" -B "$work/user" -UOPENSSL_INCLUDE_DIR \
    -DEXPECT_TLS=ON -DCMAKE_FIND_ROOT_PATH_MODE_PACKAGE=ONLY -DCMAKE_FIND_ROOT_PATH="$prefix" \
    -Uhiredis_DIR -Uhiredis_ssl_* -Dhiredis_LIBRARY="$work/hiredis/libhiredis.a" \
    -Dhiredis_INCLUDE_DIR="$work/hiredis/include" 2>&1) || fail "$said"
  count=$(build=$work/user link_lines | grep -c libhiredis_ssl) || true
  ((count == major)) || fail "with hiredis $major.14, $count programs link hiredis_ssl"
done

expect_tls_off "OpenSSL 1.1.1 or later, which CMAKE_DISABLE_FIND_PACKAGE_OpenSSL excludes" \
  -DCMAKE_DISABLE_FIND_PACKAGE_OpenSSL=ON
expect_tls_off "OpenSSL 1.1.1 or later: libssl-dev" -UCMAKE_DISABLE_FIND_PACKAGE_OpenSSL \
  -DOPENSSL_SSL_LIBRARY=
