# Tests under a simulated wall clock. They replace functions of the C library, so they need programs
# of their own. The tests of the command preload the same functions.
add_library(redis_lock_stepped_clock OBJECT ../campaign/wall_clock.cpp waits.cpp)
set_target_properties(redis_lock_stepped_clock PROPERTIES POSITION_INDEPENDENT_CODE ON)
target_link_libraries(redis_lock_stepped_clock PRIVATE redis_lock_warnings PUBLIC ${CMAKE_DL_LIBS})

redis_lock_test(redis_lock_wall_clock_test FRAMEWORK gtest LABEL faults QUICK SHARES 2 SOURCES locks_test.cpp)
target_link_libraries(redis_lock_wall_clock_test PRIVATE redis_lock_stepped_clock)

# The waits of the operating-system layer: as they are, and through a copy of its header as on musl
# and the BSDs, whose waits take no clock.
set(REDIS_LOCK_TEST_LINK redis_lock::redis_lock)
foreach(program IN ITEMS system_waits system_waits_as_on_musl)
  redis_lock_test(${program} FRAMEWORK plain LABEL faults SOURCES system_waits.cpp)
  target_link_libraries(${program} PRIVATE redis_lock_stepped_clock)
endforeach()
set(header redis_lock/detail/base/system.hpp)
set(original_path ${CMAKE_CURRENT_SOURCE_DIR}/../../../include/${header})
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${original_path})
file(READ ${original_path} original)
string(REPLACE "#define REDIS_LOCK_HAS_CLOCK_WAITS" "" text "${original}")
if(text STREQUAL original)
  message(FATAL_ERROR "${header} no longer defines REDIS_LOCK_HAS_CLOCK_WAITS")
endif()
file(CONFIGURE OUTPUT as_on_musl/${header} CONTENT "@text@" @ONLY)
target_include_directories(system_waits_as_on_musl BEFORE PRIVATE ${CMAKE_CURRENT_BINARY_DIR}/as_on_musl)

# A condition variable that a library waits on as with glibc 2.28, and one that cannot be initialized.
add_library(redis_lock_old_glibc_wait SHARED old_glibc_wait.cpp)
set_target_properties(redis_lock_old_glibc_wait PROPERTIES CXX_VISIBILITY_PRESET hidden)
target_include_directories(redis_lock_old_glibc_wait BEFORE PRIVATE ${CMAKE_CURRENT_BINARY_DIR}/as_on_musl)
target_link_libraries(redis_lock_old_glibc_wait PRIVATE redis_lock::redis_lock redis_lock_warnings)
redis_lock_test(condition_variable FRAMEWORK plain LABEL faults SOURCES condition_variable.cpp)
target_link_libraries(condition_variable PRIVATE redis_lock_old_glibc_wait)
target_link_options(condition_variable PRIVATE LINKER:--wrap=pthread_condattr_init,--wrap=pthread_cond_init)
