#!/usr/bin/env bash
# A build continues without TLS if it cannot use the OpenSSL that CMake finds, and keeps TLS if it
# can. The projects are only configured, in one build folder for each generator, so a stale result
# fails the test.
#   unusable_openssl_test.sh <folder of the project> <directory to work in> <option of cmake>...
set -euo pipefail
# shellcheck source=tests/package/checks.sh
source "$(dirname "$0")/checks.sh"

project=$1 work=$2
shift 2
options=("$@" -DCMAKE_BUILD_TYPE=Release)
as_folder="add_subdirectory(\"$project\" redis_lock)"
with_command="set(REDIS_LOCK_BUILD_COMMAND AUTO)
$as_folder"
as_package="find_package(redis_lock REQUIRED PATHS \"$work/build/redis_lock\" NO_DEFAULT_PATH"
static='set(CMAKE_EXE_LINKER_FLAGS -static)'
on="TLS is on"
cannot_link="TLS is off. It needs an OpenSSL that this build can link"

# expect_cmake_says <text> <line>...: configures a project with these lines.
expect_cmake_says() {
  local said
  printf '%s\n' 'cmake_minimum_required(VERSION 4.4)' 'project(app LANGUAGES CXX)' "${@:2}" \
    >"$work/CMakeLists.txt"
  said=$(cmake -S "$work" -B "$work/build" "${options[@]}" 2>&1) || fail "$said"
  expect_words "$said" "$1"
}

rm -rf "$work"
mkdir -p "$work/libressl/openssl"

expect_cmake_says "$on" 'set(CMAKE_CXX_FLAGS "-Werror -Wmissing-declarations -Wunused-macros")' \
  "$with_command"

# A static command cannot link the shared OpenSSL, wherever the flag is set.
expect_cmake_says "$cannot_link" "$static" "$with_command"
expect_cmake_says "$cannot_link" 'set(CMAKE_EXE_LINKER_FLAGS_RELEASE -static)' \
  'set(CMAKE_TRY_COMPILE_TARGET_TYPE STATIC_LIBRARY)' "$with_command"
expect_cmake_says "$cannot_link" 'add_link_options($<$<CONFIG:Release>:-static>)' "$with_command"
expect_cmake_says "$cannot_link" \
  'add_link_options($<$<STREQUAL:$<TARGET_PROPERTY:TYPE>,EXECUTABLE>:-static>)' "$with_command"

# A static configuration matters only if the generator can build it.
static_release=('set(CMAKE_EXE_LINKER_FLAGS_RELEASE -static)' "$with_command")
both='set(CMAKE_CONFIGURATION_TYPES Debug Release)'
expect_cmake_says "$on" "$both" 'set(CMAKE_BUILD_TYPE Debug)' "${static_release[@]}"
if command -v ninja >/dev/null; then
  options+=(-G 'Ninja Multi-Config' -B "$work/multi_config")  # the last -G and -B count
  expect_cmake_says "$cannot_link" "$both" 'set(CMAKE_BUILD_TYPE Debug)' "${static_release[@]}"
  expect_cmake_says "$on" 'set(CMAKE_CONFIGURATION_TYPES Debug)' "${static_release[@]}"
  options=("$@" -DCMAKE_BUILD_TYPE=Release)
fi

# A project that chooses TLS itself may use it only in a library.
expect_cmake_says "$on" "$static" "$as_package COMPONENTS tls)"
expect_cmake_says "$on" "$static" "$as_package OPTIONAL_COMPONENTS tls)"

# A check in which no program links says nothing about OpenSSL.
expect_cmake_says "$on" 'add_link_options(-lbuilt_later)' "$with_command"

# A check cannot link the project's own targets.
expect_cmake_says "$on" 'find_package(OpenSSL)' 'add_library(zlib INTERFACE)' \
  'add_library(own::zlib ALIAS zlib)' 'target_link_libraries(OpenSSL::Crypto INTERFACE own::zlib)' \
  "$with_command"

# These headers imitate those of LibreSSL, which lack OPENSSL_thread_stop().
echo '#define OPENSSL_VERSION_NUMBER 0x20000000L' >"$work/libressl/openssl/opensslv.h"
echo 'int SSL_read_ex(void*, void*, int, void*);' >"$work/libressl/openssl/ssl.h"
touch "$work/libressl/openssl/crypto.h"
expect_cmake_says "LibreSSL and BoringSSL do not work" \
  "set(OPENSSL_INCLUDE_DIR \"$work/libressl\")" "$as_folder"
