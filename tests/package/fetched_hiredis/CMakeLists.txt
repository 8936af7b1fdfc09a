# If the project builds its own hiredis, redis_lock uses those headers, not the system's.
#   OPTIONS: further arguments for FetchContent_Declare
cmake_minimum_required(VERSION 4.4)
project(fetched_hiredis LANGUAGES CXX)

# A mock of the source of hiredis 1.4.1, with only the parts that CMake reads.
set(source "${CMAKE_CURRENT_BINARY_DIR}/any name")
file(WRITE "${source}/hiredis.h" "
#define HIREDIS_MAJOR 1
#define HIREDIS_MINOR 4
#define HIREDIS_PATCH 99
")
file(WRITE "${source}/CMakeLists.txt" "
file(CONFIGURE OUTPUT hiredis.cpp CONTENT \"\")
add_library(hiredis hiredis.cpp)
add_library(hiredis::hiredis ALIAS hiredis)
target_include_directories(hiredis PUBLIC $<INSTALL_INTERFACE:include> $<BUILD_INTERFACE:\${CMAKE_CURRENT_SOURCE_DIR}>)
")

include(FetchContent)
FetchContent_Declare(hiredis SOURCE_DIR "${source}" ${OPTIONS})
FetchContent_Declare(redis_lock SOURCE_DIR ${CMAKE_CURRENT_SOURCE_DIR}/../../..)
if(NOT OPTIONS)
  FetchContent_MakeAvailable(hiredis)
endif()
FetchContent_MakeAvailable(redis_lock)

file(CONFIGURE OUTPUT user.cpp CONTENT "
#include <hiredis/hiredis.h>
static_assert(HIREDIS_PATCH == 99);
int main() {}
")
add_executable(user "${CMAKE_CURRENT_BINARY_DIR}/user.cpp")
target_link_libraries(user PRIVATE redis_lock::redis_lock)
