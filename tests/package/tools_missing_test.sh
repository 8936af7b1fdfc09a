#!/usr/bin/env bash
# Without Catch2, Boost.Coroutine, SPIN or gdb the project is configured, and says which tests are left out. If all tests
# are asked for, CMake stops and says what is missing. Without a preset, CMake also recommends one.
#   tools_missing_test.sh <folder of the project> <directory to work in> <option of cmake>...
set -euo pipefail
source "$(dirname "$0")/checks.sh"

project=$1 work=$2
shift 2
options=("$@" -DREDIS_LOCK_BUILD_EXAMPLES=OFF -DREDIS_LOCK_BUILD_COMMAND=OFF)

rm -rf "$work"
said=$(cmake -S "$project" -B "$work" "${options[@]}" -DCMAKE_DISABLE_FIND_PACKAGE_boost_coroutine=ON \
  -DCMAKE_DISABLE_FIND_PACKAGE_Catch2=ON -DREDIS_LOCK_SPIN= -DGDB= 2>&1) || fail "$said"
expect_words "$said" "Left out: the conformance tests"
expect_words "$said" "Left out: the tests with fibers"
expect_words "$said" "Left out: the model"
expect_words "$said" "Left out: the test of the call path of lock()"
expect_words "$said" "For a faster build, use: cmake --preset gcc"

options+=(-DREDIS_LOCK_ALL_TESTS=ON -UCMAKE_DISABLE_FIND_PACKAGE_boost_coroutine)
said=$(cmake -S "$project" -B "$work" "${options[@]}" 2>&1) && fail "did not fail without Catch2: $said"
expect_words "$said" "Missing for the conformance tests: Catch2 2 or 3 (Debian: catch2)"
said=$(cmake -S "$project" -B "$work" "${options[@]}" -UCMAKE_DISABLE_FIND_PACKAGE_Catch2 2>&1) &&
  fail "did not fail without SPIN: $said"
expect_words "$said" "Missing for the model: SPIN and a C compiler (Debian: spin gcc)"
