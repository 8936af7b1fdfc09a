#!/usr/bin/env bash
# A project that builds hiredis with ExternalProject_Add() works with the lines in docs/install.md.
# With wrong lines it is told what to define, and never gets the system's hiredis.
#   external_hiredis_test.sh <folder of the project> <directory to work in>
#                            <prefix of the installed library> <option of cmake>...
set -euo pipefail
# shellcheck source=tests/package/checks.sh
source "$(dirname "$0")/checks.sh"

project=$1 work=$2 installed=$3
shift 3
options=("$@" -D "CMAKE_PREFIX_PATH=$installed")
app=$work/app build=$work/build

rm -rf "$work"
mkdir -p "$app/third_party/hiredis"

# A mock of the source of hiredis. The program can tell its header and library from the system's.
cat >"$app/third_party/hiredis/CMakeLists.txt" <<'END'
cmake_minimum_required(VERSION 4.4)
project(hiredis LANGUAGES C)
add_library(hiredis hiredis.c)
install(TARGETS hiredis)
install(FILES hiredis.h DESTINATION include/hiredis)
END
cat >"$app/third_party/hiredis/hiredis.h" <<'END'
#define HIREDIS_MAJOR 1
#define HIREDIS_MINOR 4
#define HIREDIS_PATCH 99
extern "C" int external_hiredis();
END
echo 'int external_hiredis(void) { return 0; }' >"$app/third_party/hiredis/hiredis.c"
printf '#include <hiredis/hiredis.h>\nint main() { return external_hiredis(); }\n' >"$app/main.cpp"

documented=$(sed -n '/^include(ExternalProject)$/,/^```$/p' "$project/docs/install.md" | grep -v '```')
renamed=${documented/ExternalProject_Add(hiredis/ExternalProject_Add(my_hiredis PREFIX hiredis-prefix}
renamed=${renamed/%hiredis)/my_hiredis)}
as_folder="add_subdirectory(\"$project\" redis_lock)"
program='add_executable(app main.cpp)
target_link_libraries(app PRIVATE redis_lock::redis_lock)'

# configure <line>...: configures a project with these lines, and prints CMake's output. The cache of
# the previous project stays, but not its hiredis.
configure() {
  rm -rf "$build"/hiredis{,-prefix}
  printf '%s\n' 'cmake_minimum_required(VERSION 4.4)' 'project(app LANGUAGES CXX)' "$@" \
    >"$app/CMakeLists.txt"
  cmake -S "$app" -B "$build" "${options[@]}" 2>&1
}

# expect_program <line>...: a project with these lines builds a program with the external hiredis.
expect_program() {
  local said
  said=$(configure "$@" "$program" && cmake --build "$build" 2>&1) || fail "$said"
  "$build/app"
}

# expect_refusal <text> <line>...: CMake stops at a project with these lines, and says the text.
expect_refusal() {
  local said
  said=$(configure "${@:2}") && fail "was accepted: ${*:2}"
  expect_words "$said" "$1"
  expect_words "$said" "define the imported target hiredis::hiredis"
}

without_target=${documented%%add_library*}
expect_refusal "The target hiredis is not a library" "$without_target" "$as_folder"
expect_refusal "The target hiredis is not a library" "$without_target" \
  'find_package(redis_lock REQUIRED)'
expect_refusal "has no hiredis/hiredis.h" "${documented%add_dependencies*}" "$as_folder"

# A project for which redis_lock is optional continues without it.
said=$(configure "$without_target" 'find_package(redis_lock QUIET)' \
  "message(STATUS \"found: \${redis_lock_FOUND}, \${redis_lock_NOT_FOUND_MESSAGE}\")") || fail "$said"
expect_words "$said" "found: 0, The target hiredis is not a library"

# An external project of another name causes only a warning. The cache then names the system's
# hiredis, which the projects below must not use.
said=$(configure "${renamed%%add_library*}" 'find_package(redis_lock REQUIRED)') || fail "$said"
expect_words "$said" "ignores the external project my_hiredis"

said=$(configure "${documented/ INTERFACE_INCLUDE_DIRECTORIES \$\{prefix\}\/include/}" "$as_folder") ||
  fail "$said"
expect_words "$said" "may take the headers of another hiredis"

# hiredis-cluster is not a hiredis.
other=${renamed%%add_library*}
said=$(configure "${other/my_hiredis/hiredis_cluster}" 'find_package(redis_lock REQUIRED)') || fail "$said"
[[ $said != *"ignores the external project"* ]] || fail "$said"

# Several parts of a project may search for redis_lock.
expect_program "$documented" 'find_package(redis_lock REQUIRED)' 'find_package(redis_lock REQUIRED)'

# The external project may have another name, and the imported target may be called hiredis.
expect_program "${renamed//hiredis::hiredis/hiredis}" "$as_folder"

# The target may be an interface library whose include directory is SYSTEM.
expect_program "${renamed%%add_library*}" 'add_library(hiredis INTERFACE)' \
  "target_include_directories(hiredis SYSTEM INTERFACE \"$build/hiredis/include\")" \
  "target_link_libraries(hiredis INTERFACE \"$build/hiredis/lib/libhiredis.a\")" \
  'add_dependencies(hiredis my_hiredis)' "$as_folder"

# redis_lock can be installed, and configured again when the headers exist.
expect_program "$documented" 'set(REDIS_LOCK_INSTALL ON)' "$as_folder"
cmake --install "$build" --prefix "$work/prefix" >/dev/null
expect_words "$(cmake "$build")" 'found suitable version "1.4.99"'

# The include directory is the wrong one.
said=$(configure "${documented/DIRECTORIES \$\{prefix\}\/include/DIRECTORIES \$\{prefix\}}" \
  "$as_folder" "$program" && cmake --build "$build" 2>&1) && fail "was built: $said"
expect_words "$said" "No include directory of the CMake target hiredis::hiredis has hiredis/hiredis.h"
