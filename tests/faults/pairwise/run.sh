#!/usr/bin/env bash
# Runs the pairwise trials for a long time, and prints one command for each cause of a failure:
#   tests/faults/pairwise/run.sh [minutes] [seed]     the defaults are 60 minutes and the seed 1
# A tenth of the trials runs under each sanitizer. Each trial has a network namespace of its own, so
# the script needs root. On Debian 12, it first installs the packages that are missing.
set -euo pipefail

cd "$(dirname "$0")/../../.."
source tests/support/common.sh

install_missing "${test_packages[@]}" "${clang_packages[@]}" libasio-dev iproute2 python3
build_with_gcc redis_lock_trial
tests/fetch_hiredis_1.sh
for preset in asan tsan; do
  cmake --preset "$preset"
  cmake --build --preset "$preset" --target redis_lock_trial
done
heading "Trials"
# One failure fails this search, so it must not overload the machine itself. With more trials at once, their TLS
# handshakes time out for lack of CPU time.
setarch "$(uname -m)" -R python3 tests/faults/pairwise/run.py build/gcc/tests/faults/pairwise/trial long \
  --minutes "${1:-60}" --seed "${2:-1}" --at-once $((5 * $(nproc))) \
  --sanitized build/{asan,tsan}/tests/faults/pairwise/trial
