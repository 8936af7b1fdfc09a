#!/usr/bin/env bash
# Builds and tests the project on several releases of Debian, with their own compilers, hiredis and servers:
#   tests/platforms.sh                        all of: bookworm bullseye trixie sid
#   tests/platforms.sh trixie                 these only
# The unit, integration and conformance tests are built with g++ and the newest clang. They run on
# Redis, and on Valkey if the release has it. libc++ is tested only with some examples, because
# Debian's GoogleTest needs libstdc++. On sid, which has the newest compilers, g++ also compiles the
# whole library optimised and with warnings as errors, and clang checks the annotations of
# std::scoped_lock with libc++. The script ends with a table, which tests/README.md summarises.
#
# Run it manually, as root. Each release takes about ten minutes. debootstrap creates a minimal
# system for each under build/platforms/, from this machine's apt mirror. The systems are kept for
# the next run (about 1.5 GB).
set -euo pipefail

# Run in a private mount namespace, so that no mount outlives the script.
if [[ ${1-} != --unshared ]]; then
  exec unshare --mount --propagation private "$0" --unshared "$@"
fi
shift

cd "$(dirname "$0")/.."
project=$PWD
all_releases=(bookworm bullseye trixie sid)  # bullseye uses bookworm's CMake
packages=(g++ cmake ninja-build pkg-config libhiredis-dev libgtest-dev libgmock-dev catch2 redis-server python3
  procps libssl-dev openssl)
examples=(scoped timed errors quorum)
# The indexes of a snapshot mirror may have expired.
apt_get=(apt-get -q -o Acquire::Check-Valid-Until=false)
source tests/support/common.sh
source tests/support/unpack_debian.sh
install_missing debootstrap patchelf

# inside <command>...: runs the command in the release's system, with a minimal environment.
inside() {
  env -i PATH=/opt/cmake/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive \
    ${http_proxy:+http_proxy="$http_proxy"} \
    ${CMAKE_BUILD_PARALLEL_LEVEL:+CMAKE_BUILD_PARALLEL_LEVEL="$CMAKE_BUILD_PARALLEL_LEVEL"} \
    ${server:+REDIS_LOCK_TEST_SERVER="$server"} chroot "$system" "$@"
}

# Sets the variables `folder` and `system` for a release. Creates the system if it does not exist.
prepare() {
  folder=$project/build/platforms/$1
  system=$folder/system
  mkdir -p "$folder"
  if [[ ! -e $folder/made ]]; then
    rm -rf "$system"
    make_system "$1" "$system" || return
    touch "$folder/made"
  fi
  echo "127.0.0.1 localhost" >"$system/etc/hosts"
  mkdir -p "$system/srv/project" "$system/srv/build"
  mount -t proc proc "$system/proc"
  mount --bind "$project" "$system/srv/project"
  mount -o remount,bind,ro "$system/srv/project"
  logged update inside "${apt_get[@]}" update || return
  logged install inside "${apt_get[@]}" install -y --no-install-recommends "${packages[@]}" || return
  if inside apt-cache show valkey-server >/dev/null 2>&1; then
    logged valkey inside "${apt_get[@]}" install -y --no-install-recommends valkey-server || return
  fi
  clang=$(inside apt-cache pkgnames clang- | grep -xE 'clang-[0-9]+' | sort -V | tail -n 1)
  logged clang inside "${apt_get[@]}" install -y --no-install-recommends "$clang" "libc++-${clang#*-}-dev" \
    "libc++abi-${clang#*-}-dev" || return
  newer_cmake
}

# Debian 11 has CMake 3.18, but the project needs 3.22. So this puts Debian 12's CMake and its
# libraries into /opt.
newer_cmake() {
  local other=$project/build/platforms/bookworm/system libraries=/opt/bookworm/usr/lib/x86_64-linux-gnu program
  [[ $(inside dpkg-query -W -f '${Version}' cmake) == 3.18.* ]] || return 0
  if [[ ! -x $other/usr/bin/cmake ]]; then
    echo "The CMake of bookworm is needed: run $0 bookworm first" >&2
    return 1
  fi
  mkdir -p "$system/opt/bookworm" "$system/opt/cmake/bin" "$system/opt/cmake/share"
  mount --bind "$other" "$system/opt/bookworm"
  for program in cmake ctest; do
    patchelf --set-interpreter "$libraries/ld-linux-x86-64.so.2" \
      --force-rpath --set-rpath "$libraries" \
      --output "$system/opt/cmake/bin/$program" "$other/usr/bin/$program" || return
  done
  ln -sfn /opt/bookworm/usr/share/cmake-3.25 "$system/opt/cmake/share/cmake-3.25"
}

rows=()
failed=0

# row <what> <server> <log of ctest>: adds a row to the table. The log is empty if no test could
# run.
row() {
  local passed broken hiredis
  hiredis=$(inside dpkg-query -W -f '${Version}' libhiredis-dev | sed 's/-.*//')
  if ! read -r passed broken < <(test_counts "${3:-/dev/null}"); then
    rows+=("| $release | $1 | $hiredis | $2 | not built | |")
    failed=1
    return
  fi
  ((broken == 0)) || failed=1
  rows+=("| $release | $1 | $hiredis | $2 | $passed | $broken |")
}

# Prints name and version of a server.
version_of() { inside "$1" --version | sed -E 's/^([A-Za-z]+) server v=([0-9.]+).*/\1 \2/'; }

# test_with <compiler>: builds the tests, and runs them on each server.
test_with() {
  local build=/srv/build/$1 label='^(unit|integration|conformance)$' version server="" log
  version=$(inside "$1" -dumpfullversion -dumpversion)
  heading "$release: $1 $version"
  if ! logged "$1" inside cmake -G Ninja -S /srv/project -B "$build" -D CMAKE_CXX_COMPILER="$1" \
    -D CMAKE_CXX_FLAGS=-Og -D CMAKE_CXX_STANDARD=20 -D REDIS_LOCK_TEST_LINK=redis_lock::compiled \
    -D REDIS_LOCK_EVERY_COMPILER=ON -D REDIS_LOCK_BUILD_EXAMPLES=OFF -D REDIS_LOCK_BUILD_COMMAND=OFF ||
    ! logged "$1" inside cmake --build "$build" --target tests/unit/all tests/integration/all tests/conformance/all; then
    row "$1 $version" ""
    return
  fi
  for server in redis-server valkey-server; do
    inside sh -c "command -v $server" >/dev/null || continue
    log=$folder/$1.$server.log
    inside ctest --test-dir "$build" -L "$label" -j $((3 * $(nproc))) --output-on-failure >"$log" 2>&1 || true
    grep -A 100 'The following tests FAILED' "$log" || true
    row "$1 $version" "$(version_of "$server")" "$log"
  done
}

# compile_with <compiler> <what> <pattern>: runs the matching tests of tests/compile, in the build
# folder that test_with has configured.
compile_with() {
  local version log=$folder/$1.compile.log
  version=$(inside "$1" -dumpfullversion -dumpversion)
  heading "$release: $1 $version, $2"
  inside ctest --test-dir "/srv/build/$1" -C Long -R "^compile\\.$3" -j "$(nproc)" --no-tests=error \
    --output-on-failure >"$log" 2>&1 || true
  row "$1 $version, $2" "" "$log"
}

# Builds and runs some examples with libc++. That library is linked statically, because Debian 13 has
# only an older shared one for its newest clang.
examples_with_libcxx() {
  local build=/srv/build/libcxx version log=$folder/libcxx.run.log targets
  version=$(inside "$clang" -dumpversion)
  heading "$release: $clang with libc++"
  targets=$(printf 'redis_lock_example_%s ' "${examples[@]}")
  # shellcheck disable=SC2086 # word splitting is intended
  if ! logged libcxx inside cmake -G Ninja -S /srv/project -B "$build" -D CMAKE_CXX_COMPILER="${clang/clang/clang++}" \
    -D CMAKE_CXX_FLAGS="-Wall -Wextra -Werror -stdlib=libc++" -D CMAKE_EXE_LINKER_FLAGS=-static-libstdc++ \
    -D REDIS_LOCK_BUILD_TESTS=OFF -D REDIS_LOCK_BUILD_COMMAND=OFF ||
    ! logged libcxx inside cmake --build "$build" --target $targets; then
    row "$clang $version, libc++: examples" ""
    return
  fi
  inside ctest --test-dir "$build" -R "^example\\.($(IFS='|' && echo "${examples[*]}"))\$" --output-on-failure >"$log" 2>&1 || true
  row "$clang $version, libc++: examples" "$(version_of redis-server)" "$log"
}

(($# > 0)) || set -- "${all_releases[@]}"
for release in "$@"; do
  heading "$release: prepare"
  if ! prepare "$release"; then
    rows+=("| $release | | | | not prepared | |")
    failed=1
    continue
  fi
  test_with g++
  test_with "${clang/clang/clang++}"
  examples_with_libcxx
  if [[ $release == sid ]]; then
    compile_with g++ "optimised: warnings" optimised
    compile_with "${clang/clang/clang++}" "libc++: annotations" scoped_lock_annotations.libcxx
  fi
done

heading "$(date -u +%F)"
echo "| Debian | compiler | hiredis | server | passed | failed |"
echo "| --- | --- | --- | --- | --- | --- |"
printf '%s\n' "${rows[@]}"
exit $failed
