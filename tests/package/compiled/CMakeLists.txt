# redis_lock::compiled for targets of every kind, which share one build of the definitions.
cmake_minimum_required(VERSION 4.4)
project(compiled LANGUAGES CXX)
set(CMAKE_CXX_SCAN_FOR_MODULES OFF)  # the scan would turn UNITY_BUILD off

# This project's warnings must not apply to the library's code.
add_compile_options(-Werror -Wall -Wextra -Wconversion -Wshadow -Wold-style-cast -Wnon-virtual-dtor -Wswitch-enum
  $<$<CXX_COMPILER_ID:GNU>:-Weffc++>)
# This project's linters must not run on the library's code. If one does, the build fails.
foreach(tool IN ITEMS CLANG_TIDY CPPCHECK CPPLINT)
  set(CMAKE_CXX_${tool} "${CMAKE_COMMAND};-E;false")
endforeach()
add_subdirectory(../../.. redis_lock)
foreach(tool IN ITEMS CLANG_TIDY CPPCHECK CPPLINT)
  unset(CMAKE_CXX_${tool})
endforeach()

# user(<target> <standard> [<property> <value>]...): adds a program that links redis_lock::compiled.
function(user target standard)
  add_executable(${target} main.cpp other.cpp)
  set_target_properties(${target} PROPERTIES CXX_STANDARD ${standard} CXX_STANDARD_REQUIRED ON ${ARGN})
  target_link_libraries(${target} PRIVATE redis_lock::compiled)
  add_test(NAME ${target} COMMAND ${target})
endfunction()
enable_testing()
user(lto 23 INTERPROCEDURAL_OPTIMIZATION ON)
user(precompiled 23)
target_precompile_headers(precompiled PRIVATE <redis_lock/redis_lock.hpp>)
user(unity_without_rtti 26 UNITY_BUILD ON COMPILE_OPTIONS -fno-rtti)
user(sanitized 23 COMPILE_OPTIONS -fsanitize=address,undefined)
target_link_options(sanitized PRIVATE -fsanitize=address,undefined)

# Two libraries that link redis_lock::compiled, the shared one privately. Both can be exported.
add_library(shared SHARED other.cpp)
target_link_libraries(shared PRIVATE redis_lock::compiled)
add_executable(user_of_shared user_of_shared.cpp)
target_link_libraries(user_of_shared PRIVATE shared)
add_test(NAME user_of_shared COMMAND user_of_shared)
add_library(static STATIC other.cpp)
target_link_libraries(static PUBLIC redis_lock::compiled)
install(TARGETS shared static EXPORT targets)
install(EXPORT targets NAMESPACE user:: DESTINATION share/cmake/user)
