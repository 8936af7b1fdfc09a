# Read by cmake --install: gives the installed files for pkg-config what only the installation knows.
#
# * What DESTDIR stages may become a sysroot, which freedesktop's pkg-config puts in front of every path, even of one that has it. So
#   these files name the prefix. They do, too, if share/ is elsewhere.
# * A package for Debian may be unpacked anywhere, or into a sysroot. So its files in share/ can be moved, and copies that name the
#   prefix are in the folder of its architecture, which is searched first.
# * If the library is not built, neither it nor its hiredis is named: then the program has the definitions in a file of its own.
function(redis_lock_finish_pc build_folder folder library architecture)
  set(root "$ENV{DESTDIR}${CMAKE_INSTALL_PREFIX}")
  string(REPLACE " " "\\ " prefix "${CMAKE_INSTALL_PREFIX}")
  foreach(name IN ITEMS redis_lock.pc redis_lock_compiled.pc)
    file(READ "${build_folder}/${name}" movable)
    if(name STREQUAL "redis_lock_compiled.pc")
      if(EXISTS "${library}")
        string(REGEX REPLACE "^.*/lib|\\.a$" "" linked "${library}")  # with CMAKE_DEBUG_POSTFIX, for instance
        string(REPLACE "-lredis_lock_compiled" "-l${linked}" movable "${movable}")
      else()
        message(STATUS "Left out: the compiled library, which this build has not made")
        string(REGEX REPLACE ", hiredis[^\n]*|\nLibs:[^\n]*" "" movable "${movable}")
      endif()
    endif()
    string(REGEX MATCH "\n.*" behind_prefix "${movable}")
    set(fixed "prefix=${prefix}${behind_prefix}")

    if(IS_ABSOLUTE "${folder}")
      file(WRITE "$ENV{DESTDIR}${folder}/${name}" "${fixed}")
    elseif("$ENV{DESTDIR}" MATCHES "^$|/_CPack_Packages/")
      file(WRITE "${root}/${folder}/${name}" "${movable}")
    else()
      file(WRITE "${root}/${folder}/${name}" "${fixed}")
    endif()
    if("$ENV{DESTDIR}" MATCHES "/_CPack_Packages/[^/]*/DEB/")
      file(INSTALL "${build_folder}/${name}" DESTINATION "${CMAKE_INSTALL_PREFIX}/lib/${architecture}/pkgconfig")
      file(WRITE "${root}/lib/${architecture}/pkgconfig/${name}" "${fixed}")
    endif()
  endforeach()
endfunction()
