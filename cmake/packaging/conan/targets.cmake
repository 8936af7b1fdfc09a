# Conan includes this file after it has defined redis_lock::redis_lock, and with the option with_tls
# also redis_lock::tls. Adds redis_lock::compiled, and redis_lock::compiled_tls if there is TLS.
include("${CMAKE_CURRENT_LIST_DIR}/../../toolchain.cmake")
_redis_lock_check_toolchain(_redis_lock_refusal
  "${CMAKE_CURRENT_LIST_DIR}/../../../include/redis_lock/detail/base/config.hpp")
if(_redis_lock_refusal)
  message(FATAL_ERROR "${_redis_lock_refusal}")  # Conan's own file has already reported the package as found
endif()
cmake_policy(VERSION 4.4)
set_property(TARGET redis_lock::redis_lock APPEND PROPERTY INTERFACE_COMPILE_FEATURES cxx_std_23)

set(redis_lock_tls_missing "")
if(NOT TARGET redis_lock::tls)
  set(redis_lock_tls_missing "the option with_tls of the Conan package")
endif()
include("${CMAKE_CURRENT_LIST_DIR}/../../compiled.cmake")
