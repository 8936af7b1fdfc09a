#!/usr/bin/env bash
# The warning options of a project that uses redis_lock do not stop the compiled library, but those
# of redis_lock's own build do. A short header with warnings takes the place of the library's code.
#   warnings_test.sh <folder of the project> <directory to work in> <option of cmake>...
set -euo pipefail
# shellcheck source=tests/package/checks.sh
source "$(dirname "$0")/checks.sh"

project=$1 work=$2
shift 2
options=("$@")

rm -rf "$work"
mkdir -p "$work/redis_lock"
cat >"$work/redis_lock/src.hpp" <<'END'
int no_elements[0];
void has_a_warning() { int unused; }
END

said=$(cmake -S "$project" -B "$work/own" "${options[@]}" -DREDIS_LOCK_BUILD_TESTS=OFF \
  -DREDIS_LOCK_BUILD_EXAMPLES=OFF -DREDIS_LOCK_BUILD_COMMAND=OFF \
  -DCMAKE_CXX_FLAGS_DEBUG="-Werror=unused-variable -Wfatal-errors -include '$work/redis_lock/src.hpp'" \
  -DCMAKE_BUILD_TYPE=Debug 2>&1) || fail "$said"
if said=$(cmake --build "$work/own" --target redis_lock_compiled 2>&1); then
  fail "the project's own build hides warnings"
fi
expect_words "$said" "unused variable"

cat >"$work/CMakeLists.txt" <<'END'
cmake_minimum_required(VERSION 4.4)
project(app LANGUAGES CXX)
# -Wstack-usage and -Wc++98-compat also object to the checks for threads and for libatomic.
if(CMAKE_CXX_COMPILER_ID STREQUAL "GNU")
  string(APPEND CMAKE_CXX_FLAGS " -Werror=stack-usage=20")
else()
  string(APPEND CMAKE_CXX_FLAGS " -Werror=c++98-compat")
endif()
string(APPEND CMAKE_CXX_FLAGS " -pedantic-errors")
add_compile_options(-Werror -Wall -Werror=unused-variable)
set(CMAKE_COMPILE_WARNING_AS_ERROR ON)
include_directories(BEFORE .)
if(FOLDER)
  add_subdirectory("${FOLDER}" redis_lock)
else()
  find_package(redis_lock REQUIRED PATHS own NO_DEFAULT_PATH)
endif()
if(NOT REDIS_LOCK_HAVE_ATOMICS AND NOT REDIS_LOCK_HAVE_LIBATOMIC)
  message(SEND_ERROR "a warning has failed the check for libatomic")
endif()
add_custom_target(libraries ALL)
add_dependencies(libraries redis_lock_compiled)
if(TARGET redis_lock_compiled_tls)
  add_dependencies(libraries redis_lock_compiled_tls)
endif()
END
for folder in "$project" ""; do
  build=$work/build${folder:+_with_folder}
  said=$(cmake -S "$work" -B "$build" "${options[@]}" -DFOLDER="$folder" 2>&1 &&
    cmake --build "$build" 2>&1) || fail "$said"
done
