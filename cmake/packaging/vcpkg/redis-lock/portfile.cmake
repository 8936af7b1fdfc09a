# An overlay port that packages the source tree in which it lives:
#   vcpkg install redis-lock --overlay-ports=<redis_lock>/cmake/packaging/vcpkg
cmake_minimum_required(VERSION 4.4)  # vcpkg would hide the project's own message in a log
vcpkg_check_linkage(ONLY_STATIC_LIBRARY)  # the library that pkg-config names
get_filename_component(SOURCE_PATH "${CURRENT_PORT_DIR}/../../../.." ABSOLUTE)

# Without the feature, the package must not depend on whether some OpenSSL happens to be installed.
vcpkg_check_features(OUT_FEATURE_OPTIONS feature_options
  INVERTED_FEATURES tls CMAKE_DISABLE_FIND_PACKAGE_OpenSSL)

vcpkg_cmake_configure(
  SOURCE_PATH "${SOURCE_PATH}"
  OPTIONS
    -DREDIS_LOCK_BUILD_TESTS=OFF
    -DREDIS_LOCK_BUILD_EXAMPLES=OFF
    -DREDIS_LOCK_BUILD_COMMAND=OFF
    -DREDIS_LOCK_INSTALL=ON
    ${feature_options}
)
vcpkg_cmake_install()

# If a pkg-config file names a library, vcpkg expects the file next to that library.
foreach(prefix IN ITEMS "${CURRENT_PACKAGES_DIR}" "${CURRENT_PACKAGES_DIR}/debug")
  if(EXISTS "${prefix}/share/pkgconfig")  # a triplet may leave out the debug build
    file(RENAME "${prefix}/share/pkgconfig" "${prefix}/lib/pkgconfig")
  endif()
endforeach()
vcpkg_fixup_pkgconfig()
vcpkg_cmake_config_fixup(PACKAGE_NAME redis_lock CONFIG_PATH share/cmake/redis_lock)
file(REMOVE_RECURSE "${CURRENT_PACKAGES_DIR}/debug/include" "${CURRENT_PACKAGES_DIR}/debug/share")
file(INSTALL "${CURRENT_PORT_DIR}/usage" DESTINATION "${CURRENT_PACKAGES_DIR}/share/${PORT}")
vcpkg_install_copyright(FILE_LIST "${SOURCE_PATH}/LICENSE")
