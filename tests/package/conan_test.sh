#!/usr/bin/env bash
# Creates the Conan package, and builds and runs the README's CMake project with it. Needs Conan 2
# in PATH. Downloads nothing: the system's hiredis stands in for Conan's.
#   conan_test.sh <folder of the project> <directory to work in>
set -euo pipefail
source "$(dirname "$0")/checks.sh"

project=$1 work=$2
command -v conan >/dev/null || fail "conan is not in PATH"
rm -rf "$work"
mkdir -p "$work"/{hiredis,app}
export CONAN_HOME=$work/home

cat >"$work/hiredis/conanfile.py" <<'END'
from conan import ConanFile

class SystemHiredis(ConanFile):
    name = "hiredis"
    version = "1.2.0"

    def package_info(self):
        library = self.cpp_info.components["hiredislib"]
        library.system_libs = ["hiredis"]
        library.includedirs = []
        library.libdirs = []
END
awk '/^```/ { inside = $0 == "```cmake"; next } inside' "$project/README.md" >"$work/app/CMakeLists.txt"
echo 'find_package(redis_lock 0.9 REQUIRED)' >>"$work/app/CMakeLists.txt"  # as older projects ask
cp "$project/tests/package/main.cpp" "$work/app/report.cpp"

conan profile detect
conan create --no-remote "$work/hiredis"
conan create --no-remote "$project/cmake/packaging/conan"
conan install --no-remote --requires 'redis_lock/[*]' -s build_type=Debug \
  -g CMakeDeps -g CMakeToolchain --output-folder "$work/app/conan"
cmake -S "$work/app" -B "$work/app/build" --toolchain "$work/app/conan/conan_toolchain.cmake" \
  -D CMAKE_BUILD_TYPE=Debug
cmake --build "$work/app/build"
"$work/app/build/report" | grep '^redis_lock [0-9]'
