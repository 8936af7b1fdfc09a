#!/usr/bin/env bash
# Runs the tests of the preset "windows" on wine, except those in left_out.txt. Passes its arguments
# to ctest. keeper.py runs alongside, and starts the servers for the tests. The README's first program
# comes first.
set -euo pipefail

cd "$(dirname "$0")/../.."
export WINEPREFIX=$PWD/build/mingw/wine WINEDEBUG=-all  # as in the preset
source tests/support/common.sh
source tests/support/left_out.sh

tests=$(for program in build/windows/tests/{unit,integration,faults}/*_test.exe; do
  tests/windows/wine.sh "$program" --gtest_list_tests
done)
leave_out tests/windows/left_out.txt "$tests"

exec 3< <(exec tests/windows/keeper.py)
keeper=$!
trap 'wineserver --kill || true; kill "$keeper"' EXIT
read -r REDIS_LOCK_TEST_KEEPER <&3
export REDIS_LOCK_TEST_KEEPER
tests/windows/first_program.sh
# One wine server handles all tests, and a short lease may expire while that server is busy with
# another test. So a failed test is repeated once.
run_ctest build/windows --preset windows --repeat until-pass:2 "$@"
