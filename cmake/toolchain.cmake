# Checks that CMake and the compiler are new enough. An older CMake must be able to read this file.

# Sets `result` to a message that names what is needed, or to "" if the toolchain is accepted.
# `config_header` is the path of config.hpp, which decides which compilers are accepted. The version
# of the compiler alone would not tell which standard library clang uses.
function(_redis_lock_check_toolchain result config_header)
  set(${result} "" PARENT_SCOPE)
  if(CMAKE_VERSION VERSION_LESS 4.4)
    set(${result} "redis_lock needs CMake 4.4 or later, but this is CMake ${CMAKE_VERSION}" PARENT_SCOPE)
    return()
  endif()

  # By itself, try_compile() ignores add_compile_options(), which may choose the standard library.
  get_directory_property(options COMPILE_OPTIONS)
  string(REGEX MATCHALL "--?(stdlib|gcc-install-dir|gcc-toolchain)=[^;> ]+" options "${options}")
  set(CMAKE_TRY_COMPILE_TARGET_TYPE STATIC_LIBRARY)
  set(CMAKE_CXX_SCAN_FOR_MODULES OFF)
  try_compile(compiles SOURCE_FROM_CONTENT check.cpp "#include \"${config_header}\"\n"
    CXX_STANDARD 23 CXX_STANDARD_REQUIRED OFF COMPILE_DEFINITIONS ${options}
    NO_CACHE OUTPUT_VARIABLE output)

  # Any other failure may come from flags that the project overrides for its targets.
  if(output MATCHES "redis_lock needs g\\+\\+[^\"\n]*")
    string(CONCAT reason "${CMAKE_MATCH_0}. This build uses ${CMAKE_CXX_COMPILER}, version "
      "${CMAKE_CXX_COMPILER_VERSION}. In a new build folder, set CXX, or choose the standard library in CXXFLAGS")
    set(${result} "${reason}" PARENT_SCOPE)
  endif()
endfunction()
