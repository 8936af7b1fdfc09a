# gzipped(<variable> <file>): compresses the file, and sets the variable to the path of the result.
# It uses maximum compression and no timestamp, as Debian's policy requires for manual pages and
# changelogs. If gzip is missing, the variable names the original file.
find_program(REDIS_LOCK_GZIP gzip)
mark_as_advanced(REDIS_LOCK_GZIP)

function(gzipped variable file)
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS "${file}")
  if(NOT REDIS_LOCK_GZIP)
    set(${variable} "${file}" PARENT_SCOPE)
    return()
  endif()
  get_filename_component(name "${file}" NAME)
  set(compressed "${PROJECT_BINARY_DIR}/packaging/${name}.gz")
  file(MAKE_DIRECTORY "${PROJECT_BINARY_DIR}/packaging")
  execute_process(COMMAND ${REDIS_LOCK_GZIP} -9nc "${file}"
    OUTPUT_FILE "${compressed}" COMMAND_ERROR_IS_FATAL ANY)
  set(${variable} "${compressed}" PARENT_SCOPE)
endfunction()
