#!/usr/bin/env bash
# Builds and tests the project on several releases of Debian, with their own C library, hiredis and servers:
#   tests/platforms.sh                        all of: bookworm bullseye trixie sid
#   tests/platforms.sh trixie                 these only
# Each release borrows this machine's CMake. sid uses its own g++ and its newest clang. The others
# borrow this machine's g++, and use their clang 22, except bullseye, which has none.
#
# The unit, integration and conformance tests are built with each compiler. They run on Redis, and
# on Valkey if the release has it. libc++ is tested only with some examples, because Debian's
# GoogleTest needs libstdc++. On sid, which has the newest compilers, g++ also compiles the whole
# library optimised and with warnings as errors, and clang checks the annotations of
# std::scoped_lock with libc++. The script ends with a table, which tests/README.md summarises.
#
# Run it manually, as root. debootstrap creates a minimal system for each release under
# build/platforms/, from this machine's apt mirror. The systems are kept for the next run.
set -euo pipefail

# Run in a private mount namespace, so that no mount outlives the script.
if [[ ${1-} != --unshared ]]; then
  exec unshare --mount --propagation private "$0" --unshared "$@"
fi
shift

cd "$(dirname "$0")/.."
project=$PWD
all_releases=(bookworm bullseye trixie sid)
examples=(scoped timed errors quorum)
# The indexes of a snapshot mirror may have expired.
apt_get=(apt-get -q -o Acquire::Check-Valid-Until=false)
source tests/support/common.sh
source tests/support/unpack_debian.sh
cmake/check_toolchain.sh g++
install_missing debootstrap

# inside <command>...: runs the command in the release's system, with a minimal environment.
inside() {
  env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive \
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
  if [[ $1 == bookworm ]]; then  # it has clang 22 only among its security updates
    local mirror
    mirror=$(debian_mirror -security) || return
    echo "deb $mirror bookworm-security main" >"$system/etc/apt/sources.list.d/security.list"
  fi
  mkdir -p "$system/srv/project" "$system/srv/build"
  mount -t proc proc "$system/proc"
  mount --bind "$project" "$system/srv/project"
  mount -o remount,bind,ro "$system/srv/project"
  logged update inside "${apt_get[@]}" update || return
  logged install inside "${apt_get[@]}" install -y --no-install-recommends "${test_packages[@]}" python3 || return
  if inside apt-cache show valkey-server >/dev/null 2>&1; then
    logged valkey inside "${apt_get[@]}" install -y --no-install-recommends valkey-server || return
  fi
  lend_cmake || return
  prepare_compilers "$1"
}

# prepare_compilers <release>: provides g++ and clang. Sets `clang` to the command for clang++, which is empty if the
# release has no clang that is new enough.
prepare_compilers() {
  local version=22
  if [[ $1 == sid ]]; then
    logged gcc inside "${apt_get[@]}" install -y --no-install-recommends g++ || return
    version=$(inside apt-cache pkgnames clang- | sed -nE 's/^clang-([0-9]+)$/\1/p' | sort -n | tail -n 1)
    clang=clang++-$version
  else
    lend_gcc || return
    clang=/srv/project/tests/support/clang++
  fi
  if [[ $1 == bullseye ]]; then
    clang=""
    return
  fi
  logged clang inside "${apt_get[@]}" install -y --no-install-recommends "clang-$version" "libc++-$version-dev" \
    "libc++abi-$version-dev"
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
  local name=${1##*/} label='^(unit|integration|conformance)$' version server="" log
  local build=/srv/build/$name
  version=$(inside "$1" -dumpfullversion -dumpversion)
  heading "$release: $name $version"
  if ! logged "$name" inside cmake -G Ninja -S /srv/project -B "$build" -D CMAKE_CXX_COMPILER="$1" \
    -D CMAKE_CXX_FLAGS=-Og -D REDIS_LOCK_TEST_LINK=redis_lock::compiled \
    -D REDIS_LOCK_EVERY_COMPILER=ON -D REDIS_LOCK_BUILD_EXAMPLES=OFF -D REDIS_LOCK_BUILD_COMMAND=OFF ||
    ! logged "$name" inside cmake --build "$build" --target tests/unit/all tests/integration/all tests/conformance/all; then
    row "$name $version" ""
    return
  fi
  for server in redis-server valkey-server; do
    inside sh -c "command -v $server" >/dev/null || continue
    log=$folder/$name.$server.log
    inside ctest --test-dir "$build" -L "$label" -j $((3 * $(nproc))) --output-on-failure >"$log" 2>&1 || true
    grep -A 100 'The following tests FAILED' "$log" || true
    row "$name $version" "$(version_of "$server")" "$log"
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

# Builds and runs some examples with libc++. That library is linked statically, because Debian 12 and 13
# have only an older shared one for clang 22.
examples_with_libcxx() {
  local build=/srv/build/libcxx version log=$folder/libcxx.run.log targets
  version=$(inside "$clang" -dumpversion)
  heading "$release: clang++ $version with libc++"
  targets=$(printf 'redis_lock_example_%s ' "${examples[@]}")
  # shellcheck disable=SC2086 # word splitting is intended
  if ! logged libcxx inside cmake -G Ninja -S /srv/project -B "$build" -D CMAKE_CXX_COMPILER="$clang" \
    -D CMAKE_CXX_FLAGS="-Wall -Wextra -Werror -stdlib=libc++" -D CMAKE_EXE_LINKER_FLAGS=-static-libstdc++ \
    -D REDIS_LOCK_BUILD_TESTS=OFF -D REDIS_LOCK_BUILD_COMMAND=OFF ||
    ! logged libcxx inside cmake --build "$build" --target $targets; then
    row "clang++ $version, libc++: examples" ""
    return
  fi
  inside ctest --test-dir "$build" -R "^example\\.($(IFS='|' && echo "${examples[*]}"))\$" --output-on-failure >"$log" 2>&1 || true
  row "clang++ $version, libc++: examples" "$(version_of redis-server)" "$log"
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
  if [[ -n $clang ]]; then
    test_with "$clang"
    examples_with_libcxx
  fi
  if [[ $release == sid ]]; then
    compile_with g++ "optimised: warnings" optimised
    compile_with "$clang" "libc++: annotations" scoped_lock_annotations.libcxx
  fi
done

heading "$(date -u +%F)"
echo "| Debian | compiler | hiredis | server | passed | failed |"
echo "| --- | --- | --- | --- | --- | --- |"
printf '%s\n' "${rows[@]}"
exit $failed
