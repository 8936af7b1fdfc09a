# The CMake module of the Conan package, without Conan: this project defines the target that Conan
# would. conan_test.sh tests the real package.
cmake_minimum_required(VERSION 4.4)
project(conan_targets LANGUAGES CXX)

add_library(redis_lock::redis_lock INTERFACE IMPORTED)
include(../../../cmake/packaging/conan/targets.cmake)
if(NOT TARGET redis_lock::compiled OR TARGET redis_lock::tls OR TARGET redis_lock::compiled_tls)
  message(FATAL_ERROR "Without TLS, only redis_lock::compiled must be added")
endif()

add_library(redis_lock::tls INTERFACE IMPORTED)
include(../../../cmake/packaging/conan/targets.cmake)
if(NOT TARGET redis_lock::compiled_tls)
  message(FATAL_ERROR "With TLS, redis_lock::compiled_tls must be added")
endif()
