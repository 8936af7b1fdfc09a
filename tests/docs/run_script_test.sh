#!/usr/bin/env bash
# tests/run.sh checks the toolchain before it installs or builds anything, and its last line has the
# true count of tests. The script runs here in a small project, with the real CMake and ctest.
set -euo pipefail

tests=$(realpath "$(dirname "$0")/..")
project=$(mktemp -d)
trap 'rm -r "$project"' EXIT
cd "$project"
mkdir -p bin cmake tests/support
cp "$tests/run.sh" tests
cp "$tests"/support/*.sh tests/support
PATH=$project/bin:$PATH

# write_script <file>: makes a script of the standard input.
write_script() {
  cat <(echo '#!/usr/bin/env bash') - >"$1"
  chmod +x "$1"
}

# expect <status> <last line> <stage>...: runs the stages, and checks how tests/run.sh ends.
expect() {
  local status=0
  tests/run.sh "${@:3}" >output 2>&1 || status=$?
  if [[ $status != "$1" || $(tail -n 1 output) != "$2" ]]; then
    sed 's/% tests passed/ percent passed/' output  # or the outer run would count this summary
    echo "Expected the status $1 and the last line \"$2\", but the status is $status"
    exit 1
  fi
}

cat >CMakePresets.json <<'END'
{
  "version": 12,
  "configurePresets": [{ "name": "gcc", "generator": "Ninja", "binaryDir": "build/gcc" }],
  "buildPresets": [{ "name": "gcc", "configurePreset": "gcc" }],
  "testPresets": [{ "name": "gcc", "configurePreset": "gcc" }]
}
END
cat >CMakeLists.txt <<'END'
cmake_minimum_required(VERSION 4.4)
project(counted LANGUAGES NONE)
enable_testing()
add_custom_target(redis_lock_quick_tests)
add_test(NAME part_of_five COMMAND echo "[  PASSED  ] 5 tests.")
add_test(NAME part_of_three COMMAND echo "[  PASSED  ] 3 tests.")
add_test(NAME plain COMMAND sh -c "exit \${PLAIN_STATUS:-0}")
set_tests_properties(part_of_five part_of_three plain PROPERTIES LABELS quick SKIP_RETURN_CODE 77)
END
write_script bin/dpkg-query <<<'touch asked_for_packages; echo installed'

write_script cmake/check_toolchain.sh <<<'echo "too old: $*"; exit 1'
expect 1 "too old: g++"
[[ ! -e asked_for_packages && ! -e build ]]
write_script cmake/check_toolchain.sh <<<'exit 0'

expect 0 "9 passed, 0 failed"
PLAIN_STATUS=1 expect 1 "8 passed, 1 failed"
PLAIN_STATUS=77 expect 0 "8 passed, 0 failed"

# The stage valkey runs ctest twice.
write_script tests/matrix.sh <<'END'
source tests/support/common.sh
run_ctest build/gcc --preset gcc -R 'five|plain'
run_ctest build/gcc --preset gcc -R three
END
expect 0 "9 passed, 0 failed" valkey

# The summary names the test that has failed within a part.
write_script tests/matrix.sh <<'END'
echo "[  FAILED  ] Roles/Suite.Test/lock, where GetParam() = lock (5 ms)"
echo "0% tests passed, 1 tests failed out of 1"
exit 1
END
expect 1 "0 passed, 1 failed" valkey
grep -x "failed: valkey: Roles/Suite.Test/lock" output

# The lint counts as one test, and its findings are shown.
write_script tests/lint.sh <<<'exit 0'
expect 0 "10 passed, 0 failed" quick lint
write_script tests/lint.sh <<<'echo "a finding"; exit 1'
expect 1 "0 passed, 1 failed" lint
grep -x "a finding" output

write_script tests/matrix.sh <<<'echo "no summary"'
expect 1 "0 passed, 1 failed" valkey
