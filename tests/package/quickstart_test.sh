#!/usr/bin/env bash
# examples/quickstart.sh runs on a machine that has c++ but not g++, valkey-server but not
# redis-server, and neither pkg-config nor apt-get. Mocks replace the check of the toolchain, and the build.
#   quickstart_test.sh <folder of the project>
set -euo pipefail
source "$(dirname "$0")/checks.sh"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/tools" "$work/build/quickstart/examples"
cp -R "$1/examples" "$work"
mkdir "$work/cmake"
ln -s "$(type -P true)" "$work/cmake/check_toolchain.sh"

for tool in cat dirname mkdir mktemp rm sleep; do ln -s "$(type -P "$tool")" "$work/tools/$tool"; done
for tool in ar c++ make; do ln -s "$(type -P true)" "$work/tools/$tool"; done
ln -s "$(type -P redis-server)" "$work/tools/valkey-server"
printf '#!/bin/sh\ntest -e "$CMAKE_PREFIX_PATH/include/hiredis/hiredis.h"\n' >"$work/tools/cmake"
printf '#!/bin/sh\ntest -S "${REDIS_URL#unix://}" && echo has a server\n' >"$work/build/quickstart/examples/quickstart"
chmod +x "$work/tools/cmake" "$work/build/quickstart/examples/quickstart"

said=$(env -i PATH="$work/tools" "$work/examples/quickstart.sh" 2>&1) || fail "$said"
expect_words "$said" "Running on a private valkey-server has a server"

# Each further copy of hiredis must take precedence. The compiler prefers the headers in /usr/local
# to those in /usr, so CMake must choose the library in the same order.
sed -i "s| /usr| $work/usr|g" "$work/examples/quickstart.sh"
printf '#!/bin/sh\ntest "$CMAKE_PREFIX_PATH" = "$EXPECTED"\n' >"$work/tools/cmake"
for prefix in homebrew usr usr/local; do
  mkdir -p "$work/$prefix/include/hiredis"
  touch "$work/$prefix/include/hiredis/hiredis.h"
  env -i PATH="$work/tools" HOMEBREW_PREFIX="$work/homebrew" EXPECTED="$work/$prefix" \
    "$work/examples/quickstart.sh" || fail "does not use the hiredis in $prefix"
done

# A URI with TLS needs OpenSSL, which the rewritten script does not find. Mocks record the installation.
printf '#!/bin/sh\necho 0\n' >"$work/tools/id"
printf '#!/bin/sh\necho "$*" >>"%s"\n' "$work/installed" >"$work/tools/apt-get"
printf '#!/bin/sh\n' | tee "$work/tools/cmake" >"$work/build/quickstart/examples/quickstart"
chmod +x "$work/tools/id" "$work/tools/apt-get"
ln -s "$(type -P env)" "$work/tools/env"
mkdir -p "$work/usr/include"
touch "$work/usr/include/stdio.h"
env -i PATH="$work/tools" REDIS_URL=redis://redis.example "$work/examples/quickstart.sh"
[[ ! -e $work/installed ]] || fail "installs packages for a URI without TLS: $(<"$work/installed")"
env -i PATH="$work/tools" REDIS_URL=rediss://redis.example "$work/examples/quickstart.sh"
expect_words "$(<"$work/installed")" "libssl-dev"

# A toolchain that does not come from Debian brings none of the packages that Debian's would.
rm "$work/installed" "$work/usr/include/stdio.h" "$work"/tools/{ar,make}
env -i PATH="$work/tools" REDIS_URL=redis://redis.example "$work/examples/quickstart.sh"
expect_words "$(<"$work/installed")" "--no-install-recommends libc6-dev binutils ninja-build"
