#!/usr/bin/env bash
# visual_cxx_test.sh <compiler> <include folder>
# Checks two things that Visual C++ needs, without that compiler.
set -euo pipefail
compiler=$1 headers=$2

# expect <accepted|refused> <standard> <header>: preprocesses the header as Visual C++ does by default,
# with the standard in _MSVC_LANG only. The system's headers are left out.
expect() {
  local result=accepted output
  output=$("$compiler" -std=c++20 -w -M -MG -nostdinc -U__cplusplus -D__cplusplus=199711L -D_MSVC_LANG="$2" \
    -I "$headers" -x c++ "$headers/redis_lock/$3" 2>&1) || true
  if [[ $output == *"needs C++"* ]]; then result=refused; fi
  echo "$3 is $result with $2"
  [[ $result == "$1" ]]
}
expect refused 201402L lock.hpp
expect accepted 201703L lock.hpp
expect refused 201703L coroutine.hpp
expect accepted 202002L coroutine.hpp

# With a double-byte code page, the end of a line can become part of a character outside ASCII. A comment
# then swallows the next line.
if LC_ALL=C grep -rlzP '[\x80-\xff]\n(?! *//|\n)' "$headers"; then
  echo "In these headers, code follows a line that ends in a character outside ASCII"
  exit 1
fi
