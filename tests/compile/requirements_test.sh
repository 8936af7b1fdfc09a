#!/usr/bin/env bash
# requirements_test.sh <compiler command>...: a compiler, standard library or standard that is too
# old gets one message that says what is needed, and no flood of errors.
#
# The machine need not have an old toolchain. A replacement of <cstddef>, which config.hpp includes,
# imitates one by changing the macros that identify the compiler and the standard library.
set -euo pipefail

compile=("$@")
headers=$(dirname "$0")/../../include/redis_lock
folder=$(mktemp -d)
trap 'rm -r "$folder"' EXIT

# imitate <macro>=<value>...: makes these the only macros that identify the toolchain.
imitate() {
  local definition
  {
    echo '#include_next <cstddef>'
    printf '#undef %s\n' __GNUC__ __clang__ __clang_major__ _GLIBCXX_RELEASE _LIBCPP_VERSION
    for definition in "$@"; do echo "#define ${definition/=/ }"; done
  } >"$folder/cstddef"
}

# expect_refusal <message> <header> <option>...: with the option -E, which is much faster than
# -fsyntax-only, it also checks that none of our code comes before the message.
expect_refusal() {
  local errors
  errors=$("${compile[@]}" -isystem "$folder" "${@:3}" -x c++ - <<<"#include <redis_lock/$2>" \
    2>&1 >"$folder/preprocessed" | grep 'error: ') || true
  # The second error is the one that stops the compiler.
  if [[ $(head -n 1 <<<"$errors") != *"$1"* ]] || (($(wc -l <<<"$errors") > 2)); then
    echo "$2 ${*:3}: expected only \"$1\", but got: ${errors:-no error}"
    exit 1
  fi
  if grep 'namespace redis_lock' <(sed '\|base/config\.hpp"|q' "$folder/preprocessed"); then
    echo "$2 has code before config.hpp, which an old compiler may not understand"
    exit 1
  fi
}

expect_too_old() {
  echo "too old: $*"
  imitate "$@"
  # An old compiler gets this message with its default standard too.
  for standard in c++17 c++23; do
    expect_refusal "redis_lock needs g++ 16 or later, or clang 22" detail/base/config.hpp \
      -E -std=$standard
  done
}

expect_accepted() {
  echo "new enough: $*"
  imitate "$@"
  "${compile[@]}" -isystem "$folder" -E -o /dev/null -x c++ - \
    <<<"#include <redis_lock/detail/base/config.hpp>"
}

needs_cxx23="redis_lock needs C++23: compile with -std=c++23"
for path in "$headers"/*.hpp; do
  header=${path##*/}
  if [[ $header =~ ^(node_status|stats|version)\. ]]; then continue; fi  # they need nothing of C++23
  expect_refusal "$needs_cxx23" "$header" -E -std=c++20
  expect_refusal "compile without -fno-exceptions" "$header" -E -fno-exceptions
done
expect_refusal "$needs_cxx23" redis_lock.hpp -fsyntax-only -std=c++20
expect_refusal "$needs_cxx23" redis_lock.hpp -fsyntax-only -std=c++14
expect_refusal "compile without -fno-exceptions" redis_lock.hpp -fsyntax-only -fno-exceptions

expect_too_old __GNUC__=15 _GLIBCXX_RELEASE=15
expect_too_old __GNUC__=15 _GLIBCXX_RELEASE=16
expect_too_old __GNUC__=4 __clang__=1 __clang_major__=22 _GLIBCXX_RELEASE=15
expect_too_old __GNUC__=4 __clang__=1 __clang_major__=21 _GLIBCXX_RELEASE=16
expect_too_old __GNUC__=4 __clang__=1 __clang_major__=22 _LIBCPP_VERSION=190107
expect_accepted __GNUC__=16 _GLIBCXX_RELEASE=16
expect_accepted __GNUC__=4 __clang__=1 __clang_major__=22 _GLIBCXX_RELEASE=16
# Apple numbers its clang differently.
expect_accepted __GNUC__=4 __clang__=1 __clang_major__=17 _LIBCPP_VERSION=200100
