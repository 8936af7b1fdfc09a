# A program and a library of its own that use hiredis themselves, beside redis_lock.
cmake_minimum_required(VERSION 4.4)
project(with_hiredis LANGUAGES CXX)
set(CMAKE_CXX_STANDARD 23)
set(CMAKE_POSITION_INDEPENDENT_CODE ON)

add_subdirectory(../../.. redis_lock)
set(redis_lock redis_lock::redis_lock)
if(WITH_TLS)
  set(redis_lock redis_lock::tls)
endif()

add_library(connection connection.cpp)  # of the same kind as hiredis
set_target_properties(connection PROPERTIES DEFINE_SYMBOL "")  # compiled once for both kinds
target_link_libraries(connection PUBLIC hiredis::hiredis)
add_executable(program main.cpp)
target_link_libraries(program PRIVATE ${redis_lock} connection)
