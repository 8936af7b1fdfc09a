#!/usr/bin/env bash
# Builds the README's first program for Windows with the README's CMake project, and runs it on wine.
# It uses no preset, because their flags would hide what a user meets. Run prepare.sh first.
set -euo pipefail

cd "$(dirname "$0")/../.."
export WINEPREFIX=$PWD/build/mingw/wine WINEDEBUG=-all
folder=$(mktemp -d)
for_windows=(--toolchain "$PWD/tests/windows/toolchain.cmake"
  -D CMAKE_PREFIX_PATH="$PWD/build/mingw/root;$folder/installed")

port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
redis-server --bind 127.0.0.1 --port "$port" --save '' --dir "$folder" >/dev/null &
server=$!
trap 'kill "$server"; rm -r "$folder"' EXIT

# block <language>: prints the block of that language in the README's section "First program".
block() {
  sed -n '/^## First program/,/^## /p' README.md | sed -n "/^\`\`\`$1\$/,/^\`\`\`\$/p" | sed '1d;$d'
}
block cpp | sed "s|redis://localhost|redis://127.0.0.1:$port|" >"$folder/report.cpp"
block cmake >"$folder/CMakeLists.txt"

cmake -B "$folder/library" "${for_windows[@]}" -D REDIS_LOCK_BUILD_TESTS=OFF -D REDIS_LOCK_BUILD_EXAMPLES=OFF
cmake --install "$folder/library" --component dev --prefix "$folder/installed"

for build_type in "" Debug; do
  build=$folder/build$build_type
  cmake -S "$folder" -B "$build" "${for_windows[@]}" ${build_type:+-D CMAKE_BUILD_TYPE=$build_type}
  cmake --build "$build"
  for runtime in libstdc++-6 libgcc_s_seh-1 libwinpthread-1; do
    cp "$(find build/mingw/compiler/root -name "$runtime.dll")" "$build"
  done
  tests/windows/wine.sh "$build/report.exe" | tee "$build/output"
  grep -q 'one process at a time gets here' "$build/output"
done
