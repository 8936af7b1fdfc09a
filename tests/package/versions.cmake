# Which requests of find_package() the package's version file serves.
#   cmake -D version_file=<file> -D version=<its version> -D work=<directory to work in> -P versions.cmake
cmake_minimum_required(VERSION 4.4)

# A script cannot load the real package, which needs a compiler.
configure_file("${version_file}" "${work}/redis_lock-config-version.cmake" COPYONLY)
file(TOUCH "${work}/redis_lock-config.cmake")

string(REGEX MATCH "^[0-9]+" major ${version})
math(EXPR next_major "${major} + 1")
set(served 1.5 1.5.10 2 2.0 ${version} "${version} EXACT" 1.5...<${next_major} 2.0...${version})
set(refused 1.5...<2 1.5...1.5.10 "1.5.10 EXACT" ${version}.1 ${next_major})

foreach(CMAKE_SIZEOF_VOID_P IN ITEMS 4 8)  # the same installed headers serve both
  foreach(request IN LISTS served refused)
    string(REPLACE " " ";" arguments ${request})
    find_package(redis_lock ${arguments} QUIET CONFIG PATHS "${work}" NO_DEFAULT_PATH)
    set(case "a request for ${request}, with pointers of ${CMAKE_SIZEOF_VOID_P} bytes")
    if(request IN_LIST served AND NOT redis_lock_FOUND)
      message(SEND_ERROR "${version} does not serve ${case}")
    elseif(request IN_LIST refused AND redis_lock_FOUND)
      message(SEND_ERROR "${version} serves ${case}")
    endif()
  endforeach()
endforeach()
