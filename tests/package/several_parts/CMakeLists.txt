# A project that adds redis_lock as a subdirectory, while other parts call find_package(redis_lock).
# Parts that come after the subdirectory get its targets. Earlier parts get an installed copy.
#   INSTALLED: the prefix of the installed copy. It may be unset.
cmake_minimum_required(VERSION 4.4)
project(several_parts LANGUAGES CXX)

# part(<folder> <copy>): adds a part whose redis_lock::compiled has the definitions of this copy.
function(part folder copy)
  add_subdirectory(part ${folder})
  get_property(taken GLOBAL PROPERTY taken)
  if(NOT taken STREQUAL copy)
    message(SEND_ERROR "${folder}: redis_lock was taken from ${taken}, and not from ${copy}")
  endif()
endfunction()

get_filename_component(source "${CMAKE_CURRENT_SOURCE_DIR}/../../.." ABSOLUTE)
if(INSTALLED)
  set(CMAKE_PREFIX_PATH "${INSTALLED}")
  part(before "${INSTALLED}/share/cmake/redis_lock")
endif()
add_subdirectory("${source}" redis_lock)
part(behind "${source}/cmake")
add_subdirectory("${source}" again)

# A library that links the folder can be exported.
add_library(user ../main.cpp)
target_link_libraries(user PUBLIC redis_lock::redis_lock)
install(TARGETS user EXPORT user)
export(EXPORT user NAMESPACE user:: FILE user.cmake)
