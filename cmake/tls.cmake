# Finds the dependencies of redis_lock::tls: OpenSSL, and the hiredis_ssl that belongs to the
# hiredis in use, which must be 1.0 or later. Sets redis_lock_tls_missing to a text that names the
# missing dependencies, or to "" if all were found.

# If hiredis was found through its CMake package, the package of hiredis_ssl is in a sibling folder.
if(NOT TARGET hiredis::hiredis_ssl AND hiredis_DIR)
  find_package(hiredis_ssl CONFIG QUIET PATHS "${hiredis_DIR}/../hiredis_ssl" NO_DEFAULT_PATH)
endif()

if(TARGET hiredis::hiredis_ssl)
  set(hiredis_ssl_LIBRARY hiredis::hiredis_ssl)
else()
  get_target_property(_redis_lock_is_imported hiredis::hiredis IMPORTED)
  if(_redis_lock_is_imported)  # otherwise the project builds hiredis, without hiredis_ssl
    get_target_property(_redis_lock_hiredis_file hiredis::hiredis LOCATION)
    get_filename_component(_redis_lock_hiredis_folder "${_redis_lock_hiredis_file}" DIRECTORY)
    find_library(hiredis_ssl_LIBRARY hiredis_ssl HINTS "${_redis_lock_hiredis_folder}" NO_DEFAULT_PATH)
  endif()
endif()
find_path(hiredis_ssl_INCLUDE_DIR hiredis/hiredis_ssl.h HINTS "${hiredis_INCLUDE_DIR}" NO_DEFAULT_PATH)
find_package(OpenSSL 1.1.1 QUIET)
mark_as_advanced(hiredis_ssl_INCLUDE_DIR hiredis_ssl_LIBRARY)

set(redis_lock_tls_missing "")
if(NOT hiredis_ssl_INCLUDE_DIR OR NOT hiredis_ssl_LIBRARY)
  list(APPEND redis_lock_tls_missing
    "hiredis 1.0 or later with hiredis_ssl, beside the hiredis that is used (${hiredis_INCLUDE_DIR}/hiredis)")
endif()
if(NOT OPENSSL_FOUND)
  list(APPEND redis_lock_tls_missing "OpenSSL 1.1.1 or later")
endif()
list(JOIN redis_lock_tls_missing ", and " redis_lock_tls_missing)
