# The models of the protocol. check.sh lists the checks, and each test runs one of them in its own
# directory.
find_program(REDIS_LOCK_SPIN spin DOC "The model checker SPIN")
find_program(REDIS_LOCK_GCC NAMES gcc cc DOC "The C compiler for what SPIN generates")
if(NOT REDIS_LOCK_SPIN OR NOT REDIS_LOCK_GCC)
  redis_lock_left_out("the model" "SPIN and a C compiler (Debian: spin gcc)")
  return()
endif()

set(check ${CMAKE_CURRENT_SOURCE_DIR}/check.sh)
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${check})
execute_process(COMMAND ${check} --names
  OUTPUT_VARIABLE names OUTPUT_STRIP_TRAILING_WHITESPACE COMMAND_ERROR_IS_FATAL ANY)
string(REPLACE "\n" ";" names "${names}")

# The slowest searches run only by ctest -C Long. Their results change only when a model does.
set(long_ones claims late late-2 late-safe late-safe-2 shared-claims semaphore-claims
  shared-doubt-late shared-late-safe-2 semaphore-doubt-late semaphore-late-safe-2
  shared-expiry shared-crash-4 shared-frozen shared-frozen-writers shared-frozen-crash shared-late
  shared-late-writers shared-late-2 shared-late-safe shared-late-safe-writers
  semaphore-expiry semaphore-frozen semaphore-frozen-4 semaphore-late semaphore-late-safe semaphore-late-served)
foreach(name IN LISTS names)
  set(when "")
  if(name IN_LIST long_ones)
    set(when CONFIGURATIONS Long)
  endif()
  add_test(NAME model.${name} ${when} COMMAND ${check} ${name} ${CMAKE_CURRENT_BINARY_DIR}/${name})
  set_tests_properties(model.${name} PROPERTIES
    LABELS model TIMEOUT 600
    ENVIRONMENT "SPIN=${REDIS_LOCK_SPIN};CC=${REDIS_LOCK_GCC}")
endforeach()
redis_lock_busy_tests()
