# The pairwise trials: a program that uses the library in combinations of ordinary circumstances.
# `tests/run.sh pairwise` covers all pairs of circumstances, and run.sh searches for longer.
find_path(ASIO_INCLUDE_DIR asio.hpp)
mark_as_advanced(ASIO_INCLUDE_DIR)
if(NOT ASIO_INCLUDE_DIR)
  redis_lock_left_out("the trials" "Asio (Debian: libasio-dev)")
  return()
endif()
if(NOT TARGET redis_lock::compiled_tls)
  redis_lock_left_out("the trials" "OpenSSL (Debian: libssl-dev)")
  return()
endif()

# Only the preset gcc builds the program by default. run.sh also builds it with the sanitizers.
set(optional EXCLUDE_FROM_ALL)
if(is_gcc AND CMAKE_BUILD_TYPE STREQUAL "Release" AND NOT is_sanitized AND NOT REDIS_LOCK_EVERY_COMPILER)
  set(optional "")
endif()
add_executable(redis_lock_trial ${optional} trial.cpp)
set_target_properties(redis_lock_trial PROPERTIES OUTPUT_NAME trial)
target_link_libraries(redis_lock_trial PRIVATE
  redis_lock::compiled_tls redis_lock_warnings redis_lock_test_support ${CMAKE_DL_LIBS})
target_compile_definitions(redis_lock_trial PRIVATE $<$<BOOL:${is_sanitized}>:REDIS_LOCK_SANITIZED>)

if(optional STREQUAL "")
  add_test(NAME pairwise.verdict COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/run_test.py)
  set_tests_properties(pairwise.verdict PROPERTIES LABELS pairwise TIMEOUT 60)
endif()
