#!/bin/sh
# code_size.sh <most bytes> <object file> <compiler> <argument>...: compiles the object file, and fails if its code,
# with constants and unwind tables, is larger than that.
set -eu
most=$1 object=$2
shift 2
"$@" -c -o "$object"
bytes=$(size "$object" | awk 'NR == 2 { print $1 }')
echo "$bytes bytes of code, at most $most are allowed"
[ "$bytes" -le "$most" ] && exit
echo "The largest symbols:"
nm --demangle --size-sort --radix=d "$object" | tail -n 30
exit 1
