#!/usr/bin/env bash
# Runs the integration, conformance, fault and persistence tests against several servers:
#   tests/matrix.sh                              all of: redis-7.0 slow valkey valkey-9 redis-8
#   tests/matrix.sh valkey                       these only
#   tests/matrix.sh --build build/asan valkey    with the tests of another build folder than build/gcc
# redis-7.0 is Debian 12's redis-server, and slow is the same server with a pause in each turn of its
# event loop. The others are not installed: valkey comes from Debian 12's backports, redis-8 from
# Debian 13, and valkey-9 from Debian 14. Each is unpacked under build/servers/, and started with its
# own libraries. The tests are built first if they are not up to date. With either Valkey, the tests
# of atomic slot migration run too, always on valkey-9.
set -euo pipefail

cd "$(dirname "$0")/.."
all_servers=(redis-7.0 slow valkey valkey-9 redis-8)
build=build/gcc
# The shared libraries that the servers need, including the C library.
libraries=(libc6 libgcc-s1 libatomic1 libcap2 libgcrypt20 libgpg-error0 libjemalloc2 liblz4-1 liblzf1
  liblzma5 libstdc++6 libsystemd0 libzstd1)

source tests/support/common.sh
source tests/support/unpack_debian.sh

# wrap <folder> <name>: writes a script that runs an unpacked program with its unpacked libraries.
wrap() {
  local root=$PWD/$1/root wrapper=$PWD/$1/$2 loader library_path
  loader=$(find "$root" -type f -name 'ld-linux*.so.*')
  library_path=$(find "$root" -name 'lib*.so.*' -not -path '*/share/*' -printf '%h\n' | sort -u | paste -sd :)
  cat >"$wrapper" <<END
#!/bin/sh
exec "$loader" --library-path "$library_path" "$root/usr/bin/$2" "\$@"
END
  chmod +x "$wrapper"
}

# Sets `program` to the executable of the named server. Downloads the server if necessary.
prepare() {
  local folder=build/servers/$1
  case $1 in
    redis-7.0)
      program=$(command -v redis-server)
      ;;
    slow)
      cmake --build "$build" --target redis_lock_slow_server || return
      mkdir -p "$folder"
      program=$PWD/$folder/redis-server
      cp "$build/tests/support/libredis_lock_slow_server.so" "$folder/pause.so"
      # LD_PRELOAD cannot hold a path with a space, but LD_LIBRARY_PATH can.
      cat >"$program" <<END
#!/bin/sh
LD_LIBRARY_PATH="$PWD/$folder" LD_PRELOAD=pause.so exec redis-server "\$@"
END
      chmod +x "$program"
      ;;
    valkey)
      unpack_debian "$folder" "bookworm bookworm-backports" \
        {valkey-server,valkey-tools}/bookworm-backports "${libraries[@]}" libssl3 || return
      wrap "$folder" valkey-server
      program=$PWD/$folder/valkey-server
      ;;
    valkey-9)
      unpack_debian "$folder" forky valkey-server valkey-tools "${libraries[@]}" libssl3t64 zlib1g || return
      wrap "$folder" valkey-server
      program=$PWD/$folder/valkey-server
      ;;
    redis-8)
      unpack_debian "$folder" trixie redis-server redis-tools "${libraries[@]}" libssl3t64 || return
      wrap "$folder" redis-server
      program=$PWD/$folder/redis-server
      ;;
    *)
      echo "$0: no such server: $1 (there are: ${all_servers[*]})" >&2
      return 1
      ;;
  esac
}

failed=()
versions=()

run_server() {
  local server=$1 program version
  heading "$server: prepare"
  if ! prepare "$server" || ! version=$("$program" --version); then
    failed+=("$server (does not start)")
    return
  fi
  heading "$server: $version"
  versions+=("$server: $version")
  REDIS_LOCK_TEST_SERVER=$program run_ctest "$build" --test-dir "$build" \
    -L '^(integration|conformance|faults|fleet_faults|persistence)$' \
    "${in_parts[@]}" -j "$waiting_jobs" --output-on-failure --no-tests=error || failed+=("$server")
}

run_atomic_migration() {
  local program
  heading "valkey-9: atomic slot migration"
  prepare valkey-9 && REDIS_LOCK_TEST_SERVER=$program run_ctest "$build" --test-dir "$build" --build-config Valkey9 \
    -R '^faults\.atomic_migration$' --output-on-failure --no-tests=error || failed+=("atomic slot migration")
}

if [[ ${1:-} == --build ]]; then
  build=$2
  shift 2
fi
(($# > 0)) || set -- "${all_servers[@]}"

install_missing "${test_packages[@]}"
if [[ $build == build/gcc ]]; then
  heading "Build of the tests"
  cmake --preset gcc
fi
cmake --build "$build" --target redis_lock_{integration,faults}_tests
if [[ -d $build/tests/conformance ]]; then  # only g++ builds them
  cmake --build "$build" --target redis_lock_conformance_tests
fi
for server in "$@"; do
  run_server "$server"
done
if [[ $* == *valkey* ]]; then
  run_atomic_migration
fi

heading "Servers tested"
printf '%s\n' "${versions[@]}"
if ((${#failed[@]} > 0)); then
  printf 'failed: %s\n' "${failed[@]}"
  exit 1
fi
echo "All passed"
