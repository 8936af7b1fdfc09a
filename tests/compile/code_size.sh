#!/bin/sh
# code_size.sh <most bytes> <object file> <compiler> <argument>...: compiles the object file, and fails if its code,
# with constants and unwind tables, is larger than that. Also fails if the file refers to a function that starts a
# thread, runs an I/O loop or resolves a name.
set -eu
most=$1 object=$2
shift 2
"$@" -c -o "$object"
undefined=$(nm --demangle --undefined-only "$object")
if echo "$undefined" | grep -E 'pthread_create|_M_start_thread|epoll_|getaddrinfo'; then
  echo "Only a file that constructs a Client may refer to these functions"
  exit 1
fi
bytes=$(size "$object" | awk 'NR == 2 { print $1 }')
echo "$bytes bytes of code, at most $most are allowed"
[ "$bytes" -le "$most" ] && exit
echo "The largest symbols:"
nm --demangle --size-sort --radix=d "$object" | tail -n 30
exit 1
