#!/usr/bin/env bash
# Creates the Conan package, and builds and runs the README's CMake project with it. Then links a
# program with TLS. Needs Conan 2 in PATH. Downloads nothing: the system's hiredis and OpenSSL stand
# in for Conan's.
#   conan_test.sh <folder of the project> <directory to work in>
set -euo pipefail
source "$(dirname "$0")/checks.sh"

project=$1 work=$2
command -v conan >/dev/null || fail "conan is not in PATH"
rm -rf "$work"
mkdir -p "$work"/{hiredis,openssl,app}
export CONAN_HOME=$work/home

cat >"$work/hiredis/conanfile.py" <<'END'
from conan import ConanFile

class SystemHiredis(ConanFile):
    name = "hiredis"
    version = "1.2.0"
    options = {"with_ssl": [True, False]}
    default_options = {"with_ssl": False}

    def package_info(self):
        library = self.cpp_info.components["hiredislib"]
        library.system_libs = ["hiredis"]
        library.includedirs = []
        library.libdirs = []
        if self.options.with_ssl:
            self.cpp_info.components["hiredis_ssl"].includedirs = []
END
cat >"$work/openssl/conanfile.py" <<'END'
from conan import ConanFile

class SystemOpenssl(ConanFile):
    name = "openssl"
    version = "4.0.0"  # the latest major version that the recipe must accept

    def package_info(self):
        for name in ("ssl", "crypto"):
            self.cpp_info.components[name].system_libs = [name]
            self.cpp_info.components[name].includedirs = []
END
awk '/^```/ { inside = $0 == "```cmake"; next } inside' "$project/README.md" >"$work/app/CMakeLists.txt"
echo 'find_package(redis_lock 1.5 REQUIRED)' >>"$work/app/CMakeLists.txt"  # any later version serves it
cp "$project/tests/package/main.cpp" "$work/app/report.cpp"

# Conan 2.26 does not know g++ 16, and takes the compiler's default standard.
mkdir -p "$CONAN_HOME"
echo "compiler: {gcc: {version: ['$(g++ -dumpversion | cut -d. -f1)']}}" >"$CONAN_HOME/settings_user.yml"
conan profile detect
sed -i 's/^compiler.cppstd=.*/compiler.cppstd=23/' "$CONAN_HOME/profiles/default"
conan create --no-remote "$work/hiredis"
conan create --no-remote "$project/cmake/packaging/conan"
conan install --no-remote --requires 'redis_lock/[*]' -s build_type=Debug \
  -g CMakeDeps -g CMakeToolchain --output-folder "$work/app/conan"
cmake -S "$work/app" -B "$work/app/build" --toolchain "$work/app/conan/conan_toolchain.cmake" \
  -D CMAKE_BUILD_TYPE=Debug
cmake --build "$work/app/build"
"$work/app/build/report" | grep '^redis_lock [0-9]'

sed -i 's/redis_lock::compiled/&_tls/' "$work/app/CMakeLists.txt"
cp "$project/tests/docs/tls_report.cpp" "$work/app/report.cpp"
conan export "$work/openssl"
conan install --no-remote --requires 'redis_lock/[*]' -o 'redis_lock/*:with_tls=True' --build=missing \
  -s build_type=Debug -g CMakeDeps -g CMakeToolchain --output-folder "$work/app/conan"
cmake --build "$work/app/build"
ldd "$work/app/build/report" | grep libssl
