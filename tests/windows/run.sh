#!/usr/bin/env bash
# Runs ctest with the tests of the preset "windows" on wine, and with these arguments. Leaves out what cannot run there
# (left_out.txt). Beside it runs keeper.py, which starts servers for the tests.
set -euo pipefail

cd "$(dirname "$0")/../.."
export WINEPREFIX=$PWD/build/mingw/wine WINEDEBUG=-all  # as in the preset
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
# One process of wine serves all tests. A short lease may end while it is busy with another one: what fails runs once more.
ctest --preset windows --repeat until-pass:2 "$@"
