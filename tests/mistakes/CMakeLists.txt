# The sites of exclusion.list exist, and the library compiles with their switches. Trying the
# mistakes is one of the longer runs: see README.md.
if(NOT CMAKE_SYSTEM_NAME STREQUAL "Linux")
  return()
endif()
find_package(Python3 3.11 QUIET COMPONENTS Interpreter)
if(Python3_FOUND)
  add_test(NAME docs.mistakes COMMAND ${Python3_EXECUTABLE} -B ${CMAKE_CURRENT_SOURCE_DIR}/run.py --check)
  set_tests_properties(docs.mistakes PROPERTIES LABELS docs TIMEOUT 600)
  redis_lock_busy_tests()
else()
  redis_lock_left_out("the check of the planted mistakes" "Python 3.11 (Debian: python3)")
endif()
