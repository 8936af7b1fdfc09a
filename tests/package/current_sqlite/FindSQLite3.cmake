# Imitates the module of CMake 4.3, without the target SQLite::SQLite3 that it deprecates.
set(SQLite3_FOUND TRUE)
if(NOT TARGET SQLite3::SQLite3)
  add_library(SQLite3::SQLite3 INTERFACE IMPORTED)
endif()
