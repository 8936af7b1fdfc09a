# Finds hiredis 0.14 or later and defines the imported target hiredis::hiredis, whose include
# directory is the one that holds hiredis/hiredis.h. Sets hiredis_FOUND and hiredis_VERSION.
#
# hiredis 1.0 and later install a CMake package named "hiredis", which this module prefers. The
# module requests no version of that package: it declares SameMajorVersion, so hiredis 1 would
# reject a request for 0.14. A nested find_package() inherits the version of the outer call, so the
# variables that hold the version are unset during the call.
#
# Debian's libhiredis-dev has a different package, "Hiredis", which is broken in Debian 12 and does
# not define the target. In that case, the module searches for the header and the library, with
# hints from pkg-config. hiredis_ROOT and CMAKE_PREFIX_PATH say where to search first.

if(TARGET hiredis AND NOT TARGET hiredis::hiredis)  # hiredis 1.0 is built with the project
  add_library(hiredis::hiredis ALIAS hiredis)
endif()
if(NOT TARGET hiredis::hiredis)
  foreach(_hiredis_part IN ITEMS VERSION VERSION_COMPLETE)
    set(_hiredis_outer_${_hiredis_part} "${hiredis_FIND_${_hiredis_part}}")
    unset(hiredis_FIND_${_hiredis_part})
  endforeach()
  find_package(hiredis CONFIG QUIET)
  foreach(_hiredis_part IN ITEMS VERSION VERSION_COMPLETE)
    set(hiredis_FIND_${_hiredis_part} "${_hiredis_outer_${_hiredis_part}}")
  endforeach()
endif()

if(TARGET hiredis::hiredis)
  # Use the headers that belong to this target, because the structs differ between versions of
  # hiredis. The result is a normal variable, because the cache may still name another hiredis.
  get_target_property(_hiredis_include_dirs hiredis::hiredis INTERFACE_INCLUDE_DIRECTORIES)
  string(REGEX REPLACE "\\$<BUILD_INTERFACE:([^>]*)>" "\\1" _hiredis_include_dirs "${_hiredis_include_dirs}")
  unset(hiredis_INCLUDE_DIR)
  foreach(_hiredis_dir IN LISTS _hiredis_include_dirs)
    if(EXISTS "${_hiredis_dir}/hiredis/hiredis.h")
      set(hiredis_INCLUDE_DIR "${_hiredis_dir}")
      break()
    elseif(EXISTS "${_hiredis_dir}/hiredis.h")  # hiredis's source folder, which may have any name
      set(hiredis_INCLUDE_DIR "${CMAKE_CURRENT_BINARY_DIR}/hiredis_headers")
      file(MAKE_DIRECTORY "${hiredis_INCLUDE_DIR}")
      file(CREATE_LINK "${_hiredis_dir}" "${hiredis_INCLUDE_DIR}/hiredis" SYMBOLIC)
      get_target_property(_hiredis_target hiredis::hiredis ALIASED_TARGET)
      if(NOT _hiredis_target)
        set(_hiredis_target hiredis::hiredis)
      endif()
      set_property(TARGET ${_hiredis_target} APPEND PROPERTY
        INTERFACE_INCLUDE_DIRECTORIES "$<BUILD_INTERFACE:${hiredis_INCLUDE_DIR}>")
      break()
    endif()
  endforeach()
  if(NOT hiredis_INCLUDE_DIR AND (NOT _hiredis_include_dirs OR _hiredis_include_dirs MATCHES "\\$<\\$<"))
    find_path(hiredis_INCLUDE_DIR hiredis/hiredis.h)  # Conan's targets give the folder only at build time
  endif()
  set(hiredis_LIBRARY hiredis::hiredis)
else()
  find_package(PkgConfig QUIET)
  if(PkgConfig_FOUND)
    pkg_check_modules(PC_hiredis QUIET hiredis)
  endif()
  # hiredis.pc names the directory of hiredis.h; its users write <hiredis/hiredis.h>.
  set(_hiredis_include_dirs "${PC_hiredis_INCLUDEDIR}")
  if(_hiredis_include_dirs)
    list(APPEND _hiredis_include_dirs "${PC_hiredis_INCLUDEDIR}/..")
  endif()
  find_path(hiredis_INCLUDE_DIR hiredis/hiredis.h HINTS ${_hiredis_include_dirs})
  find_library(hiredis_LIBRARY hiredis HINTS ${PC_hiredis_LIBDIR})
endif()
mark_as_advanced(hiredis_INCLUDE_DIR hiredis_LIBRARY)

unset(hiredis_VERSION)
if(hiredis_INCLUDE_DIR)
  file(STRINGS "${hiredis_INCLUDE_DIR}/hiredis/hiredis.h" _hiredis_macros
    REGEX "define HIREDIS_(MAJOR|MINOR|PATCH) ")
  string(REGEX REPLACE "[^0-9;]" "" hiredis_VERSION "${_hiredis_macros}")
  string(REPLACE ";" "." hiredis_VERSION "${hiredis_VERSION}")
endif()

include(FindPackageHandleStandardArgs)
find_package_handle_standard_args(hiredis NAME_MISMATCHED
  REQUIRED_VARS hiredis_LIBRARY hiredis_INCLUDE_DIR
  VERSION_VAR hiredis_VERSION
  REASON_FAILURE_MESSAGE "It is in the package libhiredis-dev of Debian and Ubuntu, and hiredis-devel of Fedora"
)

if(hiredis_FOUND AND NOT TARGET hiredis::hiredis)
  add_library(hiredis::hiredis UNKNOWN IMPORTED GLOBAL)
  set_target_properties(hiredis::hiredis PROPERTIES
    IMPORTED_LOCATION "${hiredis_LIBRARY}"
    INTERFACE_INCLUDE_DIRECTORIES "${hiredis_INCLUDE_DIR}"
  )
endif()
