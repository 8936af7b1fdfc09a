#!/usr/bin/env bash
# Builds the unit tests for other architectures, and runs them under an emulator:
#   tests/architectures.sh              all of: arm64 armhf s390x
#   tests/architectures.sh s390x        these only
# armhf has 32 bits, s390x is big-endian, and char is unsigned on all three. Two examples also run
# against a native redis-server. The script ends with a table, which tests/README.md summarises.
#
# Run it manually on Debian. The script installs the emulator. It unpacks the cross compilers of
# GCC 16 and the libraries, both from Debian 14, under build/architectures/.
set -euo pipefail

cd "$(dirname "$0")/.."
declare -A triplets=([arm64]=aarch64-linux-gnu [armhf]=arm-linux-gnueabihf [s390x]=s390x-linux-gnu)
all_architectures=(arm64 armhf s390x)
needed_packages=(ninja-build patchelf redis-server qemu-user)
libraries=(libhiredis-dev libhiredis1.1.0 libgtest-dev libgmock-dev)
examples=(scoped timed)

source tests/support/common.sh
source tests/support/unpack_debian.sh

# Builds the unit tests and the examples. The compiler must accept every public member without a warning.
build() {
  logged packages unpack_compiler "$folder/packages" {cpp-16,gcc-16,g++-16,binutils}-"$triplet" linux-libc-dev \
    {libc6,libc6-dev,linux-libc-dev,libgcc-s1,libgcc-16-dev,libatomic1,libstdc++6,libstdc++-16-dev}-"$architecture"-cross \
    "${libraries[@]/%/:$architecture}" || return
  logged configure cmake --preset gcc -B "$folder/build" \
    -D CMAKE_SYSTEM_NAME=Linux -D CMAKE_SYSTEM_PROCESSOR="$processor" -D CMAKE_CXX_COMPILER="$compiler" \
    -D CMAKE_EXE_LINKER_FLAGS="'--sysroot=$root'" \
    -D CMAKE_CROSSCOMPILING_EMULATOR="$(IFS=';' && echo "${emulator[*]}")" \
    -D CMAKE_FIND_ROOT_PATH="$root" -DCMAKE_FIND_ROOT_PATH_MODE_{LIBRARY,INCLUDE,PACKAGE}=ONLY \
    -D REDIS_LOCK_BUILD_EXAMPLES=ON -D REDIS_LOCK_BUILD_COMMAND=OFF || return
  logged warnings ctest --test-dir "$folder/build" -C Long -R '^compile\.cxx23$' --no-tests=error \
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
  local compiler=$root/usr/bin/$triplet-g++-16
  local emulator=("qemu-$processor" -L "$root/usr/$triplet" -E "LD_LIBRARY_PATH=$root/usr/lib/$triplet")
  mkdir -p "$folder"
  heading "$architecture: build"
  if ! build; then
    rows+=("| $architecture | | | not built | | |")
    failed=1
    return
  fi
  row="| $architecture | g++ $("$compiler" -dumpfullversion)"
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
