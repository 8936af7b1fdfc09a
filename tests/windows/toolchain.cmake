# Cross-compiles for Windows with the mingw-w64 that fetch_mingw.sh unpacks.
set(CMAKE_SYSTEM_NAME Windows)
set(CMAKE_SYSTEM_PROCESSOR x86_64)
cmake_path(SET mingw NORMALIZE ${CMAKE_CURRENT_LIST_DIR}/../../build/mingw/compiler/root/usr/bin)
set(CMAKE_C_COMPILER ${mingw}/x86_64-w64-mingw32-gcc-posix)
set(CMAKE_CXX_COMPILER ${mingw}/x86_64-w64-mingw32-g++-posix)
set(CMAKE_RC_COMPILER ${mingw}/x86_64-w64-mingw32-windres)
