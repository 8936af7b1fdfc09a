#!/usr/bin/env bash
# The targets raise a project's standard to C++23, also for the compiled library, and keep a later
# one. The scan for modules is off for the library, and stays as it was for the project. A short
# header takes the place of the library's code.
#   standards_test.sh <folder of the project> <directory to work in> <option of cmake>...
set -euo pipefail
# shellcheck source=tests/package/checks.sh
source "$(dirname "$0")/checks.sh"

project=$1 work=$2
shift 2

rm -rf "$work"
mkdir -p "$work/redis_lock"
cat >"$work/redis_lock/src.hpp" <<'END'
#include <redis_lock/detail/base/config.hpp>
static_assert((__cplusplus > 202302L) == (STANDARD == 26));
END
printf '#include <redis_lock/src.hpp>\nint main() {}\n' >"$work/main.cpp"

cat >"$work/CMakeLists.txt" <<'END'
cmake_minimum_required(VERSION 4.4)
project(app LANGUAGES CXX)
include_directories(BEFORE .)
add_compile_definitions(STANDARD=${CMAKE_CXX_STANDARD})
if(FOLDER)
  add_subdirectory("${FOLDER}" redis_lock)
else()
  find_package(redis_lock REQUIRED PATHS "${PACKAGE}" NO_DEFAULT_PATH)
endif()

get_target_property(is_library_scanned redis_lock_compiled CXX_SCAN_FOR_MODULES)
if(NOT is_library_scanned STREQUAL "OFF" OR DEFINED CMAKE_CXX_SCAN_FOR_MODULES)
  message(SEND_ERROR "scanned: the library ${is_library_scanned}, the project ${CMAKE_CXX_SCAN_FOR_MODULES}")
endif()
if(NOT REDIS_LOCK_HAVE_ATOMICS AND NOT REDIS_LOCK_HAVE_LIBATOMIC)
  message(SEND_ERROR "the scan for modules has failed the check for libatomic")
endif()

foreach(form IN ITEMS redis_lock compiled)
  add_executable(user_of_${form} main.cpp)
  set_target_properties(user_of_${form} PROPERTIES CXX_SCAN_FOR_MODULES OFF)
  target_link_libraries(user_of_${form} PRIVATE redis_lock::${form})
endforeach()
END

# The build folder of the first way serves as the package of the second. clang gets a scanner that
# fails, as on a host without clang-scan-deps.
for way in "FOLDER=$project" "PACKAGE=$work/FOLDER/redis_lock"; do
  build=$work/${way%%=*}
  for standard in 26 20 17; do
    said=$(cmake -S "$work" -B "$build" "$@" -D "$way" -D CMAKE_CXX_STANDARD=$standard \
      -D CMAKE_CXX_COMPILER_CLANG_SCAN_DEPS=false 2>&1 && cmake --build "$build" 2>&1) ||
      fail "$way, C++$standard: $said"
  done
done
