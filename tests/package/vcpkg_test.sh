#!/usr/bin/env bash
# Installs the vcpkg port, which must pass vcpkg's post-build checks, and uses it with CMake and
# pkg-config. Needs vcpkg in PATH, and VCPKG_ROOT. Downloads nothing: the system's hiredis and OpenSSL
# take the place of vcpkg's.
#   vcpkg_test.sh <folder of the project> <directory to work in>
set -euo pipefail
source "$(dirname "$0")/checks.sh"

project=$1 work=$2
command -v vcpkg >/dev/null || fail "vcpkg is not in PATH"
rm -rf "$work"
mkdir -p "$work"/{ports/hiredis,ports/openssl,app,downloads}
export VCPKG_DISABLE_METRICS=1 VCPKG_FORCE_SYSTEM_BINARIES=1

echo '{"name": "hiredis", "version": "1.2.0", "features": {"ssl": {"description": "TLS"}}}' >"$work/ports/hiredis/vcpkg.json"
echo '{"name": "openssl", "version": "3.0.0"}' >"$work/ports/openssl/vcpkg.json"
echo 'set(VCPKG_POLICY_EMPTY_PACKAGE enabled)' | tee "$work"/ports/{hiredis,openssl}/portfile.cmake

# install_port <name of the port, with its features>
install_port() {
  (cd "$work" && vcpkg install "$1" --recurse --no-downloads --binarysource=clear \
    --overlay-ports="$work/ports" --overlay-ports="$project/cmake/packaging/vcpkg" \
    --downloads-root="$work/downloads" --x-buildtrees-root="$work/buildtrees" \
    --x-packages-root="$work/packages" --x-install-root="$work/installed") 2>&1 | tee "$work/log"
  # CMake 4 warns about this script of vcpkg 2023 itself (policy CMP0174), whichever port calls it.
  sed -i '\|^CMake Warning .* at scripts/cmake/vcpkg_find_acquire_program.cmake|,/^This warning is/d' "$work/log"
  ! grep -iE 'warning|problem' "$work/log" || fail "vcpkg has found problems"
}

install_port redis-lock
prefix=$(dirname "$work"/installed/*/include)
awk '/^```/ { inside = $0 == "```cmake"; next } inside' "$project/README.md" >"$work/app/CMakeLists.txt"
cp "$project/tests/package/main.cpp" "$work/app/report.cpp"
cmake -S "$work/app" -B "$work/app/build" -D CMAKE_PREFIX_PATH="$prefix"
for libraries in "$prefix/lib" "$prefix/debug/lib"; do
  read -ra flags < <(PKG_CONFIG_PATH=$libraries/pkgconfig pkg-config --cflags --libs redis_lock_compiled)
  c++ -std=c++23 "$work/app/report.cpp" "${flags[@]}" -o "$work/app/report"
  "$work/app/report" | grep '^redis_lock [0-9]'
done
[[ ! -e $prefix/lib/libredis_lock_compiled_tls.a ]] || fail "has TLS without the feature"

install_port 'redis-lock[tls]'
read -ra flags < <(PKG_CONFIG_PATH=$prefix/lib/pkgconfig pkg-config --cflags --libs redis_lock_compiled_tls)
c++ -std=c++23 "$project/tests/docs/tls_report.cpp" "${flags[@]}" -o "$work/app/report"
ldd "$work/app/report" | grep libssl
