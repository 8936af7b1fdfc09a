#!/usr/bin/env bash
# Measures how much of include/ the unit, integration, fault and conformance tests cover:
#   tests/coverage.sh          builds them without optimisation in build/coverage, runs them, and reports
# The library is built with TLS, so the report lacks the few stubs that replace TLS in other builds.
# The script fails if a test fails, or if line coverage is below 95 %. Branch coverage is only
# reported. It counts only lines with a condition, because the compiler adds branches for exceptions
# to nearly every call. The detailed report is build/coverage/report/index.html.
set -euo pipefail

cd "$(dirname "$0")/.."
least_lines=95
build=build/coverage
source tests/support/common.sh
source tests/support/unpack_debian.sh

# Debian 12's gcovr cannot read the output of GCC 16, so the script unpacks that of Debian 14.
install_missing "${test_packages[@]}" python3-{colorlog,jinja2,lxml,pygments}
unpack_debian build/gcovr forky gcovr
gcovr() { PYTHONPATH=build/gcovr/root/usr/lib/python3/dist-packages /usr/bin/python3 -m gcovr "$@"; }

heading "Build"
mkdir -p "$build"
g++ -c -o "$build/coverage_exit.o" tests/support/coverage_exit.cpp
cmake -S . -B "$build" -G Ninja -D CMAKE_CXX_COMPILER=g++ -D CMAKE_BUILD_TYPE=Debug \
  -D CMAKE_CXX_FLAGS="--coverage -fprofile-update=atomic -O0" -D CMAKE_CXX_FLAGS_DEBUG= \
  -D CMAKE_EXE_LINKER_FLAGS="-Wl,--wrap=_exit $PWD/$build/coverage_exit.o" -D REDIS_LOCK_BUILD_EXAMPLES=OFF \
  -D REDIS_LOCK_TEST_LINK=redis_lock::tls
cmake --build "$build" --target redis_lock_{unit,integration,faults,conformance}_tests

heading "Test"
find "$build" -name '*.gcda' -delete
ctest --test-dir "$build" -L '^(unit|integration|faults|fleet_faults|conformance)$' -j $((3 * $(nproc))) \
  --output-on-failure --no-tests=error

heading "Coverage of include/"
mkdir -p "$build/report"
decision='\b(if|for|while|switch|case)\b|\?|&&|\|\|'
gcovr --root . --gcov-object-directory "$build" --filter include/ -j "$(nproc)" --merge-lines \
  --exclude-throw-branches --exclude-branches-by-pattern "^(?!.*($decision)).*\$" \
  --html-details "$build/report/index.html" --json "$build/report/coverage.json" "$build"
from_report=(gcovr --root . --json-add-tracefile "$build/report/coverage.json" --filter include/
  --merge-lines)  # a line of a template counts once, however often it is instantiated
"${from_report[@]}" --txt-metric branch
"${from_report[@]}" --fail-under-line "$least_lines" --print-summary
