# Which requests of find_package() are served by several versions, including future ones.
#   cmake -D work=<directory to work in> -P versions.cmake
cmake_minimum_required(VERSION 3.22)

# expect(<version> SERVES <request>... REFUSES <request>...): a request may end with " EXACT".
function(expect PROJECT_VERSION)
  cmake_parse_arguments(PARSE_ARGV 1 requests "" "" "SERVES;REFUSES")
  string(REGEX MATCH "^[0-9]+" PROJECT_VERSION_MAJOR ${PROJECT_VERSION})
  configure_file("${CMAKE_CURRENT_LIST_DIR}/../../cmake/redis_lock-config-version.cmake.in"
    "${work}/redis_lock-config-version.cmake" @ONLY)
  file(TOUCH "${work}/redis_lock-config.cmake")
  foreach(request IN LISTS requests_SERVES requests_REFUSES)
    string(REPLACE " " ";" arguments ${request})
    find_package(redis_lock ${arguments} QUIET CONFIG PATHS "${work}" NO_DEFAULT_PATH)
    if(request IN_LIST requests_SERVES AND NOT redis_lock_FOUND)
      message(SEND_ERROR "${PROJECT_VERSION} does not serve a request for ${request}")
    elseif(request IN_LIST requests_REFUSES AND redis_lock_FOUND)
      message(SEND_ERROR "${PROJECT_VERSION} serves a request for ${request}")
    endif()
  endforeach()
endfunction()

set(early 0 0.0 0.0.9 0.1 0.1.1 0.2 0.9 0.9.0 0.10 0.11 0.11.0 0.1...<1 0.9...<1.0.0 0.9...<2)
expect(0.11.0
  SERVES ${early} 0.0...0.11 "0.11.0 EXACT"
  REFUSES 0.11.1 0.12 1 0.0...0.10 0.1...<0.11 0.11.1...<1 "0.10.0 EXACT")
expect(0.12.0
  SERVES ${early} 0.12
  REFUSES 0.13 1 0.9...0.11)
expect(1.0.0
  SERVES ${early} 0.12 1 1.0 1.0.0 0.9...1 1...<2 "1.0.0 EXACT"
  REFUSES 1.0.1 1.1 2 0.9...0.11 0.9...<0.12 "0.11.0 EXACT")
expect(1.3.0
  SERVES ${early} 0.12 0.9...1 1 1.2.9 1.3 1...1.3 1...<2
  REFUSES 1.3.1 1.10 2 1...1.0.0 0.9...1.2 1...<1.3 1.4...<2 "1.0.0 EXACT")
expect(1.5.10
  SERVES 1.5 1.5.9 1.5.9...<1.6 "1.5.10 EXACT"
  REFUSES 1.5.11 1.5...1.5.9 "1.5.1 EXACT")
expect(2.0.0
  SERVES 2 2.0.0 1...2 1...<3
  REFUSES ${early} 0.9...1 1 1.3 1...<2 2.1 3)
