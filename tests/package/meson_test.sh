#!/usr/bin/env bash
# Builds tests/package/meson and runs its programs.
#   meson_test.sh <folder of the project> <directory to work in> <prefix of the installed library> <C++ compiler>
set -euo pipefail
source "$(dirname "$0")/checks.sh"

project=$1 work=$2
export PKG_CONFIG_PATH=$3/share/pkgconfig CXX=$4

rm -rf "$work"
mkdir -p "$work/subprojects"
ln -s "$project" "$work/subprojects/redis_lock"
cp "$project"/tests/package/{main.cpp,meson/meson.build} "$work"

meson setup "$work/build" "$work"
meson compile -C "$work/build"
[[ ! $(find "$work/build" -name 'libredis_lock_compiled.a') ]] || fail "the definitions are compiled, though no program links them"
for program in installed subproject; do
  "$work/build/$program" | grep '^redis_lock [0-9]'
done
