#!/usr/bin/env bash
# With a compiler or CMake that is too old, the README's two commands and the CMake files stop with
# one message, and nothing is installed. Mocks make this machine's toolchain look old.
# what_is_missing/ tests the installed package.
#   old_toolchain_test.sh <folder of the project> <directory to work in> <C++ compiler>
#                         <option of cmake>...
set -euo pipefail
# shellcheck source=tests/package/checks.sh
source "$(dirname "$0")/checks.sh"

project=$1 work=$2 compiler=$3
shift 3
check=$project/cmake/check_toolchain.sh

# write_mock <folder> <program> <command>: writes a program that runs the command.
write_mock() {
  mkdir -p "$work/$1"
  printf '#!/bin/sh\n%s\n' "$3" >"$work/$1/$2"
  chmod +x "$work/$1/$2"
}

# expect_one_message <text> <command>...: the command fails, and names once what is needed.
expect_one_message() {
  local said
  said=$("${@:2}" 2>&1) && fail "did not fail: ${*:2}"
  expect_words "$said" "$1"
  (($(grep -c 'redis_lock needs' <<<"$said") == 1)) || fail "not one message: $said"
}

expect_accepted() {
  local said
  said=$("$@" 2>&1) || fail "$said"
  [[ ! $said ]] || fail "is not silent: $said"
}

rm -rf "$work"
write_mock old_compiler g++ "exec '$compiler' -include '$project/tests/package/old_libstdcxx.inc' \"\$@\""
write_mock old_cmake cmake 'echo cmake version 4.3.9'
write_mock later_cmake cmake 'echo cmake version 4.10.0'
write_mock apt apt-get "touch '$work/installed'; exit 1"

expect_accepted "$check" "$compiler"
expect_accepted env PATH="$work/later_cmake:$PATH" "$check" "$compiler"
expect_one_message "no-such-compiler: not found" "$check" no-such-compiler

# Before libc6-dev is installed, the standard headers include files that do not exist.
without_libc=(env CXXFLAGS="-include no_such_header.h")
expect_accepted "${without_libc[@]}" "$check" "$compiler"
expect_one_message "g++ 16 or later" "${without_libc[@]}" "$check" "$work/old_compiler/g++"

# The scripts run in a copy that CMake cannot configure, so that a missing check cannot start a build.
copy=$work/copy
mkdir -p "$copy/cmake"
cp -R "$project"/{CMakeLists.txt,examples,include,tests} "$copy"
cp "$check" "$copy/cmake"
unset CXX
for script in examples/quickstart.sh tests/run.sh; do
  for old in old_compiler old_cmake; do
    expect_one_message "needs CMake 4.4 or later, and g++ 16 or later" \
      env PATH="$work/$old:$work/apt:$PATH" "$copy/$script"
    [[ ! -e $work/installed ]] || fail "$script calls apt-get with $old"
  done
done

for folder in "" tests/package/fetch_content tests/package/conan_targets; do
  expect_one_message "needs g++ 16 or later" cmake -S "$project/$folder" -B "$work/build/$folder" "$@" \
    -D CMAKE_CXX_COMPILER="$work/old_compiler/g++"
done
