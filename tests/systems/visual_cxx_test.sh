#!/usr/bin/env bash
# visual_cxx_test.sh <compiler> <include folder>
# Checks two things that Visual C++ needs, without that compiler.
set -euo pipefail
compiler=$1 headers=$2

# expect <accepted|refused> <standard>: preprocesses a header as Visual C++ does by default,
# with the standard in _MSVC_LANG only. The system's headers are left out.
expect() {
  local result=accepted output
  output=$("$compiler" -std=c++23 -w -M -MG -nostdinc -U__cplusplus -D__cplusplus=199711L -D_MSVC_LANG="$2" \
    -I "$headers" -x c++ "$headers/redis_lock/lock.hpp" 2>&1) || true
  if [[ $output == *"redis_lock needs"* ]]; then result=refused; fi
  echo "The standard $2 is $result"
  [[ $result == "$1" ]]
}
expect refused 202002L
expect accepted 202302L

# With a double-byte code page, the end of a line can become part of a character outside ASCII. A comment
# then swallows the next line.
if LC_ALL=C grep -rlzP '[\x80-\xff]\n(?! *//|\n)' "$headers"; then
  echo "In these headers, code follows a line that ends in a character outside ASCII"
  exit 1
fi
