#!/usr/bin/env bash
# Runs the unit tests and those of stop tokens under memcheck. --all adds the other integration
# tests, except those of TLS:
#   tests/valgrind.sh [--all]                builds and tests build/gcc
#   tests/valgrind.sh [--all] build/clang    tests another build folder, without building it
# A memory error or a leak fails the run. Leaks in forked children are ignored: a child inherits the
# memory of all threads, but not the threads whose stacks point to it, and ends with _exit(). The
# logs are in <build folder>/valgrind.
set -euo pipefail

cd "$(dirname "$0")/.."
source tests/support/common.sh

# suites_of <file>...: prints a GoogleTest filter for these files of tests/integration.
suites_of() { (cd tests/integration && sed -nE 's/^TEST(_[FP])?\((\w+),.*/*\2.*/p' "$@") | sort -u | paste -sd :; }

filter=$(suites_of {stop_token,leader,several_locks,two_copies}_test.cpp)
parts=(0)
if [[ ${1:-} == --all ]]; then
  shift
  filter=-$(suites_of tls{,_certificates,_crowd,_policy,_stream}_test.cpp)
  parts=(0 1)
fi
build=${1:-build/gcc}
logs=$build/valgrind

# findings <program> <pid>: reports the errors of all processes, and the leaks of the process <pid>.
# The logs are named <program>.<pid>.
findings() {
  local own_log=$logs/$1.$2
  # An error is recognised by its stack trace. Fatal signals, which some tests provoke, and leaks
  # also have stack traces, so stop reading there.
  awk '/Process terminating|HEAP SUMMARY/ { nextfile }
    /==[0-9]+== +at 0x/ { print "errors: " FILENAME; nextfile }' "$logs/$1".*
  if ! grep -q 'HEAP SUMMARY' "$own_log"; then
    echo "did not end by itself: $own_log"
  elif grep -qE '(definitely|indirectly) lost: [1-9]' "$own_log"; then
    echo "lost blocks: $own_log"
  fi
}

# check <program> [<part> <parts>]: runs a test program, or one part of it, and writes the findings
# to <name>-result.
check() {
  local program=$1 name=${1##*/}${2:+-$2} status=0 pid
  GTEST_SHARD_INDEX=${2:-0} GTEST_TOTAL_SHARDS=${3:-1} \
    valgrind --leak-check=full --show-leak-kinds=definite,indirect --errors-for-leak-kinds=none \
    --error-exitcode=99 --num-callers=30 --suppressions=tests/valgrind.supp \
    --log-file="$logs/$name.%p" "$build/tests/$program" --gtest_brief=1 >"$logs/$name-output" 2>&1 &
  pid=$!
  wait $pid || status=$?
  {
    ((status == 0)) || echo "exit code $status: $logs/$name-output"
    findings "$name" $pid
  } >"$logs/$name-result"
}

export REDIS_LOCK_SEEDS=1  # further seeds of a simulation use memory in the same ways

install_missing "${test_packages[@]}" valgrind
if [[ $build == build/gcc ]]; then
  build_with_gcc redis_lock_{unit,integration}_test
fi

heading "valgrind"
rm -rf "$logs"
mkdir -p "$logs"
# Side by side, because the integration tests wait for half of their time.
check unit/redis_lock_unit_test &
for part in "${parts[@]}"; do
  GTEST_FILTER=$filter check integration/redis_lock_integration_test "$part" ${#parts[@]} &
done
wait

failed=0
for name in redis_lock_unit_test "${parts[@]/#/redis_lock_integration_test-}"; do
  result=$logs/$name-result
  heading "$name: $(tail -n 1 "$logs/$name-output")"
  if [[ ! -e $result || -s $result ]]; then
    failed=$((failed + 1))
    grep -hE '^\[  FAILED|: Failure' "$logs/$name-output" || true
    cat "$result"
    # Show the first lines of each log that has a finding.
    sed -nE 's/^(errors|lost blocks): //p' "$result" | xargs -r head -n 60
  fi
done
heading "valgrind: $failed runs are not clean"
((failed == 0))
