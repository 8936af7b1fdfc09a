# Lets find_package(redis_lock) use the build folder like an installed package. If redis_lock is a
# subdirectory of another project, the package is found from anywhere in that project.
set(package_files "")
foreach(name IN ITEMS redis_lock-config toolchain Findhiredis atomic tls openssl_links compiled)
  configure_file(cmake/${name}.cmake ${name}.cmake COPYONLY)
  list(APPEND package_files "${PROJECT_BINARY_DIR}/${name}.cmake")
endforeach()
# The package checks the toolchain before it loads the targets, which know the folder of the headers.
configure_file("${config_header}" toolchain.hpp COPYONLY)
list(APPEND package_files "${PROJECT_BINARY_DIR}/toolchain.hpp")
# A new major version breaks few programs, so a request without an upper limit accepts it. The
# package's targets use only headers and sources, and so suit every architecture.
include(CMakePackageConfigHelpers)
write_basic_package_version_file("${PROJECT_BINARY_DIR}/redis_lock-config-version.cmake"
  VERSION ${PROJECT_VERSION} COMPATIBILITY AnyNewerVersion ARCH_INDEPENDENT)
list(APPEND package_files "${PROJECT_BINARY_DIR}/redis_lock-config-version.cmake")
get_target_property(hiredis_is_imported hiredis::hiredis IMPORTED)
if(hiredis_is_imported OR REDIS_LOCK_INSTALL)  # a project that builds hiredis may not export it
  export(TARGETS redis_lock NAMESPACE redis_lock:: FILE redis_lock-targets.cmake)
endif()

if(NOT PROJECT_IS_TOP_LEVEL)
  file(WRITE "${CMAKE_FIND_PACKAGE_REDIRECTS_DIR}/redis_lock-config.cmake"
    "include(\"${PROJECT_BINARY_DIR}/redis_lock-config.cmake\")\n")
  configure_file("${PROJECT_BINARY_DIR}/redis_lock-config-version.cmake"
    "${CMAKE_FIND_PACKAGE_REDIRECTS_DIR}/redis_lock-config-version.cmake" COPYONLY)
endif()
