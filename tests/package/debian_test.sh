#!/usr/bin/env bash
# Builds the packages with cpack, looks at them, unpacks libredis-lock-dev and uses it as its users do: through
# CMake and through pkg-config.
#   debian_test.sh <build directory> <directory to work in> <C++ compiler> <lintian> <1 if the build has TLS, or 0>
set -euo pipefail
source "$(dirname "$0")/checks.sh"

build=$1 work=$2 compiler=$3 lintian=$4 has_tls=$5
here=$(cd "$(dirname "$0")" && pwd)
root=$work/root

# expect_field <package> <field> <value>
expect_field() {
  local found
  found=$(dpkg-deb -f "$1" "$2")
  [[ $found == "$3" ]] || fail "$1: $2 is \"$found\", not \"$3\""
}

# expect_files <directory> <file>...
expect_files() {
  local directory=$1 file
  shift
  for file in "$@"; do
    [[ -s $directory/$file ]] || fail "$file is not in $directory"
  done
}

# expect_consumer <program>: tests/package/main.cpp, built against the unpacked package.
expect_consumer() {
  "$1" | grep "a bad URI throws std::invalid_argument: " || fail "$1 does not say what it should"
}

# The recipes for vcpkg and Conan are only read here: conan_test.sh and vcpkg_test.sh run them.
recipes=$here/../../cmake/packaging
version=$(python3 -c 'import json, sys; print(json.load(open(sys.argv[1]))["version-semver"])' "$recipes/vcpkg/redis-lock/vcpkg.json")
python3 -c 'import sys; compile(open(sys.argv[1]).read(), sys.argv[1], "exec")' "$recipes/conan/conanfile.py"

rm -rf "$work"
mkdir -p "$work"
export DEBFULLNAME="Package test" DEBEMAIL=test@packages.invalid
cpack -G DEB --config "$build/CPackConfig.cmake" -B "$work/packages"
"$lintian" --allow-root --fail-on error "$work"/packages/*.deb

architecture=$(dpkg --print-architecture)
packages=("$work"/packages/libredis-lock-dev_*_"$architecture".deb)
[[ ${#packages[@]} == 1 && -f ${packages[0]} ]] || fail "not one package libredis-lock-dev: ${packages[*]}"
dev=${packages[0]}
expect_field "$dev" Package libredis-lock-dev
expect_field "$dev" Architecture "$architecture"
expect_field "$dev" Section libdevel
expect_field "$dev" Maintainer "$DEBFULLNAME <$DEBEMAIL>"
expect_field "$dev" Version "$version-1"  # the version of vcpkg.json is that of version.hpp
dpkg --compare-versions "$version-1" ge 2.0 || fail "the package does not satisfy a dependency on 2.0 or later"
expect_field "$dev" Depends "libhiredis-dev (>= 0.14)"
expect_field "$dev" Suggests "g++ (>= 4:16) | clang (>= 1:22), cmake (>= 4.4)"
((!has_tls)) || expect_field "$dev" Recommends libssl-dev
dpkg-deb -x "$dev" "$root"
expect_files "$root/usr" include/redis_lock/{redis_lock,detail/client/client_state}.hpp share/pkgconfig/redis_lock.pc \
  share/cmake/redis_lock/redis_lock-config.cmake share/doc/libredis-lock-dev/{copyright,changelog.gz,changelog.Debian.gz}
"$here/manual_test.sh" "$root/usr" libredis-lock-dev
[[ ! -e $root/usr/bin ]] || fail "the program is in libredis-lock-dev"

# The program, where it is built: in a package of its own, which depends on the libraries that it is linked with.
if grep -q 'CPACK_COMPONENTS_ALL ".*command' "$build/CPackConfig.cmake"; then
  packages=("$work/packages/redis-lock_"*_"$architecture".deb)
  [[ ${#packages[@]} == 1 && -f ${packages[0]} ]] || fail "not one package redis-lock: ${packages[*]}"
  expect_field "${packages[0]}" Section admin
  dpkg-deb -f "${packages[0]}" Depends | grep 'libhiredis' || fail "redis-lock does not depend on libhiredis"
  ((!has_tls)) || dpkg-deb -f "${packages[0]}" Depends | grep 'libssl' || fail "redis-lock does not depend on libssl"
  ((!has_tls)) || expect_field "${packages[0]}" Recommends ca-certificates
  dpkg-deb -x "${packages[0]}" "$work/command"
  expect_files "$work/command/usr" bin/redis-lock share/man/man1/redis-lock.1.gz \
    share/{bash-completion/completions/redis-lock,zsh/vendor-completions/_redis-lock,fish/vendor_completions.d/redis-lock.fish} \
    share/doc/redis-lock/{copyright,changelog.gz,changelog.Debian.gz}
  # The licenses of CLI11 and nlohmann/json require their notices and conditions beside the program.
  for words in "University of Cincinnati" "Neither the name of the copyright holder" \
    "Niels Lohmann" "this permission notice shall be included"; do
    expect_words "$(<"$work/command/usr/share/doc/redis-lock/copyright")" "$words"
  done
  "$here/manual_test.sh" "$work/command/usr" redis-lock
  [[ ! -e $work/command/usr/include ]] || fail "headers are in the package redis-lock"
  "$work/command/usr/bin/redis-lock" --version

  # Without the tool that finds these libraries, there is no package.
  said=$(cpack -G DEB --config "$build/CPackConfig.cmake" -B "$work/none" -D SHLIBDEPS_EXECUTABLE=0 2>&1) &&
    fail "cpack made packages without dpkg-shlibdeps"
  expect_words "$said" "apt-get install dpkg-dev file"
fi

cmake -S "$here/find_package" -B "$work/by_cmake" -DCMAKE_CXX_COMPILER="$compiler" -DCMAKE_PREFIX_PATH="$root/usr"
# This compiles the whole library again, so it is one of the longer runs.
if [[ ${REDIS_LOCK_LONG-} ]]; then
  cmake --build "$work/by_cmake" --target consumer_of_compiled
  expect_consumer "$work/by_cmake/consumer_of_compiled"
fi

# As a sysroot, which freedesktop's pkg-config puts in front of every path, the tree has files that do not name it.
found=$(PKG_CONFIG_PATH=$root/usr/lib/$("$compiler" -print-multiarch)/pkgconfig:$root/usr/share/pkgconfig \
  pkg-config --variable=prefix redis_lock redis_lock_compiled)
[[ $found == "/usr /usr" ]] || fail "the prefixes for a sysroot are $found"

# pkg-config finds the tree wherever it is.
mv "$root" "$work/moved"
export PKG_CONFIG_PATH=$work/moved/usr/share/pkgconfig
pkg-config --print-errors --exists "redis_lock >= 2.0" "redis_lock_compiled >= 2.0" "redis_lock = $version"
eval "flags=($(pkg-config --cflags redis_lock_compiled)) libraries=($(pkg-config --libs redis_lock_compiled))"  # it quotes for the shell
"$compiler" -std=c++23 -M "$here/main.cpp" "${flags[@]}" | grep "/moved/usr/.*/endpoint.hpp" >/dev/null ||
  fail "pkg-config led to other headers than those of the package"

# Its library serves programs of each standard, and those that have the definitions themselves.
"$compiler" -std=c++23 -c -fPIC -fvisibility=hidden "${flags[@]}" "$here/compiled/other.cpp" -o "$work/other.o"
for standard in 23 26; do
  "$compiler" -std=c++$standard "${flags[@]}" "$here/compiled/main.cpp" "$work/other.o" "${libraries[@]}" -o "$work/by_pkg_config"
  "$work/by_pkg_config"
done
names=(redis_lock_compiled)
((!has_tls)) || names+=(redis_lock_compiled_tls)
for name in "${names[@]}"; do
  eval "linked=($(pkg-config --libs "$name"))"
  "$compiler" -shared -Wl,--no-undefined "$work/other.o" "${linked[@]}" -o "$work/shared.so"
  ! nm -D --defined-only "$work/shared.so" | grep ' _Z[A-Z]*10redis_lock' || fail "a shared library exports the functions of $name"
done
if [[ ${REDIS_LOCK_LONG-} ]]; then
  "$compiler" -std=c++23 "${flags[@]}" "$here/main.cpp" "$work/by_cmake/one_folder/libredis_lock_compiled.a" "${libraries[@]}" -o "$work/by_pkg_config"
  expect_consumer "$work/by_pkg_config"
fi
