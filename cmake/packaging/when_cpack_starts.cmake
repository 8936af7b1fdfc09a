# Run by cpack for each generator. Leaves out the package of the redis-lock command if the command
# was not built. Fails if a tool that this package needs is missing.
cmake_minimum_required(VERSION 4.4)

if(CPACK_GENERATOR STREQUAL "DEB")
  include("${CMAKE_CURRENT_LIST_DIR}/maintainer.cmake")
endif()

if(NOT "command" IN_LIST CPACK_COMPONENTS_ALL)
  message(STATUS "Left out: the program redis-lock, which this build does not have")
  return()
endif()
file(GLOB program "${CPACK_REDIS_LOCK_PROGRAM_FOLDER}/redis-lock" "${CPACK_REDIS_LOCK_PROGRAM_FOLDER}/*/redis-lock")
# With Makefiles, cpack builds what is missing.
if(NOT program AND NOT CPACK_CMAKE_GENERATOR MATCHES "Makefiles")
  list(REMOVE_ITEM CPACK_COMPONENTS_ALL command)
  message(STATUS "Left out: the program redis-lock, which is not built yet")
endif()

# Without these tools, CPack would silently build a package that depends on no library.
if(CPACK_GENERATOR STREQUAL "DEB" AND "command" IN_LIST CPACK_COMPONENTS_ALL)
  find_program(SHLIBDEPS_EXECUTABLE dpkg-shlibdeps)  # CPack uses the same variables
  find_program(FILE_EXECUTABLE file)
  if(NOT SHLIBDEPS_EXECUTABLE OR NOT FILE_EXECUTABLE)
    message(FATAL_ERROR "dpkg-shlibdeps and file find the libraries that the package redis-lock depends on, and one of them "
      "is missing. On Debian: apt-get install dpkg-dev file")
  endif()
endif()
