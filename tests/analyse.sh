#!/usr/bin/env bash
# Runs clang's static analyser on the library's headers, and fails if it reports anything:
#   tests/analyse.sh                                    the files of the argument for mutual exclusion
#   tests/analyse.sh include/redis_lock/detail/*/*.hpp  these headers
# A header takes up to three minutes. The script needs no build. On Debian 12, it first installs
# missing packages (as root, or through sudo).
set -euo pipefail

cd "$(dirname "$0")/.."
# shellcheck source=tests/support/common.sh
source tests/support/common.sh
cmake/check_toolchain.sh g++
install_missing clang-tidy-22 libhiredis-dev libssl-dev

# analyse <header>: analyses one header, in a copy of the library. A header that names REDIS_LOCK_TLS
# is analysed with and without that macro, and every other header only with it.
#
# The analyser follows only those paths that begin in the main file, so the header must be that
# file. It skips templates that are not instantiated, so the copy of a header with templates ends
# by including src.hpp. By default, it also skips a function that it has entered from a caller, even
# if that caller took only one of its branches. So each function is analysed alone too, with a
# smaller budget of nodes.
analyse() {
  local copy form forms=(-DREDIS_LOCK_TLS) status=0
  local options=(-Xclang -analyzer-inlining-mode=all -Xclang -analyzer-config -Xclang max-nodes=50000)
  copy=$(mktemp -d)
  cp -r include "$copy"
  if grep -q 'template <' "$1"; then
    echo '#include <redis_lock/src.hpp>' >>"$copy/$1"
    options+=(-DREDIS_LOCK_SEPARATE_COMPILATION)
  fi
  if grep -q REDIS_LOCK_TLS "$1"; then forms+=(-UREDIS_LOCK_TLS); fi
  for form in "${forms[@]}"; do
    clang-tidy-22 --quiet --config="{Checks: '-*,clang-analyzer-*', WarningsAsErrors: '*'}" "$copy/$1" \
      -- -std=c++23 "$(libstdcxx_option)" -I"$copy/include" "$form" "${options[@]}" \
      >>"$copy/log" 2>&1 || status=1
  done
  if ((status == 0)); then echo "$1: clean"; else sed "s|$copy/||" "$copy/log"; fi
  rm -r "$copy"
  return $status
}
export -f analyse libstdcxx_option

if (($# == 0)); then
  mapfile -t headers < <(awk '
    /^#/ { is_argument = /The argument for mutual exclusion/ }
    is_argument && /^\|/ && match($0, /[a-z]+\/[a-z_]+\.hpp/) {
      print "include/redis_lock/detail/" substr($0, RSTART, RLENGTH)
    }' docs/internals/architecture.md | sort -u)
  set -- "${headers[@]:?the page lists no header}"
fi
# shellcheck disable=SC2016  # the inner shell expands $1
printf '%s\0' "$@" | xargs -0 -n 1 -P "$(nproc)" bash -c 'analyse "$1"' bash
