#!/bin/sh
# Runs a program against a private Redis or Valkey on a temporary Unix socket, and stops the server
# afterwards. The program gets the URI in REDIS_URL. The script exits with the program's status.
#
# REDIS_SERVERS=n starts n servers, whose URIs are in REDIS_URLS, separated by spaces.
# REDIS_NAMESPACE=name adds that namespace to the URIs, and makes Redis refuse all keys outside it.
# If SOURCE is given, the program's output must match the output shown in that file's first comment.
#
#   run_with_redis.sh PROGRAM [SOURCE]
set -eu

program=$1
source=${2-}
directory=$(mktemp -d)
servers=

stop() {
  for server in $servers; do
    kill "$server" 2>/dev/null || true
    wait "$server" 2>/dev/null || true
  done
  rm -rf "$directory"
}
trap stop EXIT
trap 'exit 129' HUP
trap 'exit 130' INT
trap 'exit 143' TERM

if ! server_program=$(command -v redis-server || command -v valkey-server); then
  echo "Neither redis-server nor valkey-server is installed (Debian: apt-get install redis-server)" >&2
  exit 1
fi

namespace=${REDIS_NAMESPACE-}
parameters=${namespace:+?namespace=$namespace}
if [ -n "$namespace" ]; then
  set -- --user default on nopass "~$namespace:*" +@all
else
  set --
fi

REDIS_URLS=
count=0
while [ "$count" -lt "${REDIS_SERVERS:-1}" ]; do
  count=$((count + 1))
  socket=$directory/redis-$count.sock
  "$server_program" --port 0 --unixsocket "$socket" --dir "$directory" \
    --save '' --appendonly no "$@" >"$directory/redis-$count.log" 2>&1 &
  server=$!
  servers="$servers $server"
  tries=0
  until [ -S "$socket" ]; do
    tries=$((tries + 1))
    if [ "$tries" -gt 100 ] || ! kill -0 "$server" 2>/dev/null; then
      echo "$server_program did not start:" >&2
      cat "$directory/redis-$count.log" >&2
      exit 1
    fi
    sleep 0.1
  done
  REDIS_URLS="$REDIS_URLS unix://$socket$parameters"
done

export REDIS_URL="unix://$directory/redis-1.sock$parameters" REDIS_URLS
status=0
if [ -z "$source" ]; then
  "$program" || status=$?
  exit "$status"
fi

"$program" >"$directory/output" || status=$?
cat "$directory/output"
if [ "$status" -ne 0 ]; then
  echo "exit status $status" >&2
  exit "$status"
fi
# The expected output follows "Prints:" in the first comment.
sed -n '/^$/q; /^\/\/ Prints:$/,$ s,^//   ,,p' "$source" >"$directory/expected"
if ! [ -s "$directory/expected" ]; then
  echo "$source does not say what it prints" >&2
  exit 1
fi
diff -u "$directory/expected" "$directory/output"
