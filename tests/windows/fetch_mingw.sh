#!/usr/bin/env bash
# Unpacks the mingw-w64 of Debian 14 (forky), which has GCC 16, under build/mingw/compiler/root. The
# CMake preset "windows" and the test systems.windows_compiles use its thread model posix. One test
# uses the model win32. Needs patchelf, and installs nothing.
set -euo pipefail

cd "$(dirname "$0")/../.."
source tests/support/unpack_debian.sh

unpack_compiler build/mingw/compiler {gcc,g++}-mingw-w64-x86-64-{posix,win32} gcc-mingw-w64-x86-64-posix-runtime \
  binutils-mingw-w64-{base,x86-64} mingw-w64-{common,x86-64-dev}
