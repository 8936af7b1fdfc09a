#!/bin/sh
# Checks that examples/borrowed.cpp logs in, and locks in the database of its URI. Runs under
# examples/run_with_redis.sh, with the example's program in $EXAMPLE.
set -eu

socket=${REDIS_URL#unix://}
redis-cli -s "$socket" config set requirepass secret
"$EXAMPLE" "unix://:secret@$socket?db=2"

# The example cannot lock a key of another type, and so must fail in this database only.
REDISCLI_AUTH=secret redis-cli -s "$socket" -n 2 lpush lock:example:borrowed other
"$EXAMPLE" "unix://default:secret@$socket?db=2" 2>&1 | grep WRONGTYPE
"$EXAMPLE" "unix://default:secret@$socket?db=3"
