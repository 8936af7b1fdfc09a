#!/usr/bin/env bash
# Runs the tests that build.sh has built for musl, except those in left_out.txt. Passes its arguments
# to ctest.
set -euo pipefail

cd "$(dirname "$0")/../.."
source tests/support/common.sh
source tests/support/left_out.sh
build=build/systems/musl/project

tests=$(for program in "$build"/tests/{unit,integration}/*_test; do "$program" --gtest_list_tests; done)
leave_out tests/systems/left_out.txt "$tests"
run_ctest "$build" --test-dir "$build" --build-config Parts --output-on-failure --no-tests=error \
  --tests-regex '_of_redis_lock_(unit|integration)_test$|with_split_replies' "$@"
