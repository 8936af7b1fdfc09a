#!/usr/bin/env bash
# Builds the unit tests for other architectures, and runs them under an emulator:
#   tests/architectures.sh              all of: arm64 armhf s390x
#   tests/architectures.sh s390x        these only
# armhf has 32 bits, s390x is big-endian, and char is unsigned on all three. Two examples also run
# against a native redis-server. The script ends with a table, which tests/README.md summarises.
#
# Run it manually on Debian 12. Each architecture takes about three minutes. The script installs the
# compilers and the emulator. It unpacks the libraries under build/architectures/, so that dpkg
# needs no foreign architecture.
set -euo pipefail

cd "$(dirname "$0")/.."
declare -A triplets=([arm64]=aarch64-linux-gnu [armhf]=arm-linux-gnueabihf [s390x]=s390x-linux-gnu)
all_architectures=(arm64 armhf s390x)
needed_packages=(cmake ninja-build redis-server qemu-user)
libraries=(libhiredis-dev libhiredis0.14 libgtest-dev libgmock-dev)
examples=(scoped timed)

source tests/support/common.sh
source tests/support/unpack_debian.sh

# Builds the unit tests and the examples. The compiler must accept every public member without a warning.
build() {
  unpack_debian "$folder/packages" bookworm "${libraries[@]/%/:$architecture}" || return
  logged configure cmake --preset gcc -B "$folder/build" \
    -D CMAKE_SYSTEM_NAME=Linux -D CMAKE_SYSTEM_PROCESSOR="$processor" -D CMAKE_CXX_COMPILER="$triplet-g++" \
    -D CMAKE_CROSSCOMPILING_EMULATOR="$(IFS=';' && echo "${emulator[*]}")" \
    -D CMAKE_FIND_ROOT_PATH="$root" -DCMAKE_FIND_ROOT_PATH_MODE_{LIBRARY,INCLUDE,PACKAGE}=ONLY \
    -D REDIS_LOCK_BUILD_EXAMPLES=ON -D REDIS_LOCK_BUILD_COMMAND=OFF || return
  logged warnings ctest --test-dir "$folder/build" -C Long -R '^compile\.cxx17$' --no-tests=error \
    --output-on-failure || return
  logged build cmake --build "$folder/build" --target redis_lock_unit_test "${examples[@]/#/redis_lock_example_}"
}

# take_locks <example>: runs the example on a private redis-server, and checks its output.
take_locks() {
  printf '#!/bin/sh\nexec %s "%s"\n' "${emulator[*]}" "$folder/build/examples/$1" >"$folder/$1"
  chmod +x "$folder/$1"
  logged "example.$1" examples/run_with_redis.sh "$folder/$1" "examples/$1.cpp"
}

rows=()
failed=0

test_architecture() {
  local architecture=$1 triplet=${triplets[$1]} folder=$PWD/build/architectures/$1
  local processor=${triplet%%-*} root=$folder/packages/root example locks=taken row passed broken
  local emulator=("qemu-$processor" -L "/usr/$triplet")
  mkdir -p "$folder"
  heading "$architecture: build"
  if ! build; then
    rows+=("| $architecture | | | not built | | |")
    failed=1
    return
  fi
  row="| $architecture | g++ $("$triplet-g++" -dumpfullversion)"
  row+=" | $(sed -n 's/^Version: //p' "$root/usr/lib/$triplet/pkgconfig/hiredis.pc")"

  heading "$architecture: unit tests"
  logged unit ctest --test-dir "$folder/build" -L '^unit$' -j "$(nproc)" --no-tests=error --output-on-failure || failed=1
  read -r passed broken < <(test_counts "$folder/unit.log") || true
  echo "$passed passed, $broken failed"

  heading "$architecture: locks on $(redis-server --version)"
  for example in "${examples[@]}"; do
    take_locks "$example" || locks="$example failed"
  done
  echo "$locks"
  [[ $locks == taken ]] || failed=1
  rows+=("$row | $passed | $broken | $locks |")
}

(($# > 0)) || set -- "${all_architectures[@]}"
for architecture in "$@"; do
  if [[ ! -v triplets[$architecture] ]]; then
    echo "$0: no such architecture: $architecture (there are: ${all_architectures[*]})" >&2
    exit 64
  fi
  needed_packages+=("g++-${triplets[$architecture]}")
done
install_missing "${needed_packages[@]}"
for architecture in "$@"; do
  test_architecture "$architecture"
done

heading "$(date -u +%F)"
echo "| architecture | compiler | hiredis | passed | failed | locks |"
echo "| --- | --- | --- | --- | --- | --- |"
printf '%s\n' "${rows[@]}"
exit $failed
