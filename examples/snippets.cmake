# Compiles every ```cpp block of the README and of docs/, so that the snippets stay correct. Blocks
# marked ```c++ show other libraries, and are not compiled.
#
# A snippet with a main() is a program. Any other snippet becomes the body of a function, which has
# a Client named `client` and may call the functions declared below. These snippets share one file,
# because most of the compile time goes into the headers. Compiler errors point to the line in the
# document. Snippets that use Asio are left out if Asio is missing.
#
# Snippets with a guarded write name keys of their own, so they are also run, in a namespace like the
# examples. They form a second file. They must use `client`, and none of the functions below.

file(GLOB documents CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/README.md
  ${PROJECT_SOURCE_DIR}/docs/*.md ${PROJECT_SOURCE_DIR}/docs/internals/*.md)
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${documents})

set(fence "```")
set(includes "")
foreach(group IN ITEMS without_keys with_keys)
  set(functions_${group} "")
  set(uses_${group} "")
endforeach()
set(programs "")
set(count 0)
foreach(document IN LISTS documents)
  file(READ ${document} rest)
  set(line 1)
  while(TRUE)
    string(FIND "${rest}" "${fence}cpp\n" begin)
    if(begin EQUAL -1)
      break()
    endif()
    math(EXPR begin "${begin} + 7")
    string(SUBSTRING "${rest}" 0 ${begin} before)
    string(SUBSTRING "${rest}" ${begin} -1 rest)
    string(FIND "${rest}" "${fence}" end)
    string(SUBSTRING "${rest}" 0 ${end} snippet)
    string(SUBSTRING "${rest}" ${end} -1 rest)
    string(REGEX MATCHALL "\n" newlines "${before}")
    list(LENGTH newlines passed)
    math(EXPR line "${line} + ${passed}")
    math(EXPR count "${count} + 1")

    if(snippet MATCHES "asio\\.hpp>" AND NOT ASIO_INCLUDE_DIR)
      string(REGEX REPLACE "[^\n]+" "" snippet "${snippet}")
    endif()

    set(place "#line ${line} \"${document}\"\n")
    if(snippet MATCHES "int main")
      set(program ${CMAKE_CURRENT_BINARY_DIR}/snippet_${count}.cpp)
      file(CONFIGURE OUTPUT ${program} CONTENT "${place}${snippet}" @ONLY)  # leaves an unchanged file alone
      list(APPEND programs ${program})
    else()
      # Move the snippet's includes to the top of the file, because a function cannot contain them.
      string(REGEX MATCHALL "#include [^\n]*\n" own_includes "${snippet}")
      string(REPLACE ";" "" own_includes "${own_includes}")
      string(APPEND includes "${own_includes}")
      string(REGEX REPLACE "#include [^\n]*\n" "\n" snippet "${snippet}")
      set(group without_keys)
      if(snippet MATCHES "guarded_(eval|once|set)\\(")
        set(group with_keys)
      endif()
      string(APPEND functions_${group}
        "static void snippet_${count}([[maybe_unused]] const redis_lock::Client& client) {{\n"
        "${place}${snippet}}}\n")
      string(APPEND uses_${group} "  snippet_${count}(client);\n")
    endif()
    string(REGEX MATCHALL "\n" newlines "${snippet}")
    list(LENGTH newlines passed)
    math(EXPR line "${line} + ${passed}")
  endwhile()
endforeach()
message(STATUS "C++ snippets in README.md and docs/: ${count}")
if(uses_with_keys STREQUAL "")
  message(FATAL_ERROR "no C++ snippet with a guarded write was found")
endif()

foreach(group IN ITEMS without_keys with_keys)
  set(fragments ${CMAKE_CURRENT_BINARY_DIR}/snippets_${group}.cpp)
  file(CONFIGURE OUTPUT ${fragments} CONTENT "#include <chrono>
#include <cstdint>
#include <functional>
#include <iostream>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <system_error>
#include <thread>
#include <vector>
#include <hiredis/hiredis.h>
#include <redis_lock/redis_lock.hpp>
${includes}
using namespace std::chrono_literals;
void work();
bool more_work();
void stop_working();
std::string expensive_report();

${functions_${group}}
void snippets_${group}(const redis_lock::Client& client);
void snippets_${group}(const redis_lock::Client& client) {
${uses_${group}}}
" @ONLY)

  add_library(redis_lock_snippets_${group} OBJECT ${fragments})
  set_target_properties(redis_lock_snippets_${group} PROPERTIES CXX_EXTENSIONS OFF)
  target_link_libraries(redis_lock_snippets_${group} PRIVATE ${redis_lock_compiled})
  if(TARGET redis_lock_warnings)
    target_link_libraries(redis_lock_snippets_${group} PRIVATE redis_lock_warnings)
  endif()
  # A snippet may declare its own client, leave variables unused, and end with the lock held.
  set_source_files_properties(${fragments} PROPERTIES COMPILE_OPTIONS "-Wno-shadow;-Wno-unused-variable;-Wno-thread-safety-analysis")
endforeach()
target_sources(redis_lock_snippets_without_keys PRIVATE ${programs})
target_compile_definitions(redis_lock_snippets_without_keys PRIVATE ${asio_coroutines})

file(CONFIGURE OUTPUT run_snippets.cpp CONTENT "#include <redis_lock/client.hpp>
void snippets_with_keys(const redis_lock::Client& client);
int main() { snippets_with_keys(redis_lock::Endpoint::from_env()); }
")
add_executable(redis_lock_example_snippets ${CMAKE_CURRENT_BINARY_DIR}/run_snippets.cpp)
set_target_properties(redis_lock_example_snippets PROPERTIES CXX_EXTENSIONS OFF)
target_link_libraries(redis_lock_example_snippets PRIVATE redis_lock_snippets_with_keys ${redis_lock_compiled})
redis_lock_example_test(snippets redis_lock_example_snippets)
