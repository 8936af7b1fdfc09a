#!/usr/bin/env bash
# Runs the examples side by side, with the address of a Unix socket that does not exist. Each must
# end with a message and status 1, except for those in the last "case" below.
#   without_redis_test.sh <program>...
set -euo pipefail

limit_s=40
folder=$(mktemp -d)
trap 'rm -r "$folder"' EXIT
url() { echo "unix://$folder/no-server-$1?retry_for=200ms"; }
REDIS_URL=$(url 1) REDIS_URLS="$(url 1) $(url 2) $(url 3)"
export REDIS_URL REDIS_URLS

# fail <program> <reason>
fail() {
  echo "${1##*/} $2. It printed: $(cat "$folder/${1##*/}".{out,err})"
  return 1
}

# run <program>: replaces the calling subshell with the program, whose input is the caller's.
run() {
  exec timeout --signal=KILL "$limit_s" "$1" >"$folder/${1##*/}.out" 2>"$folder/${1##*/}.err"
}

# expect_failure <program>
expect_failure() {
  local status=0
  (run "$1") </dev/null || status=$?
  if ((status == 0)); then
    fail "$1" "reports success"
  elif ((status != 1)); then
    fail "$1" "hangs, crashes or exits with $status instead of 1"
  elif [[ ! -s $folder/${1##*/}.err ]]; then
    fail "$1" "gives no message on standard error"
  fi
}

# expect_service <program>: the program reports the outage, and keeps running. Its input names one
# job, and stays open.
expect_service() {
  local files=$folder/${1##*/} pid
  mkfifo "$files.in"
  exec 3<>"$files.in"
  echo job >&3
  run "$1" <&3 &
  pid=$!
  until grep -qs no-server "$files".{out,err} || ! kill -0 "$pid" 2>/dev/null; do sleep 0.1; done
  sleep 0.5  # a program that ends after its message has time to do so
  kill "$pid" 2>/dev/null || fail "$1" "has ended, or has not reported the outage"
  wait "$pid" || true
}

(($# > 0))
checks=()
for program; do
  case ${program##*/} in
    errors) continue ;;  # shows these errors with its own address, so example.errors checks it
    leader | prometheus) expect_service "$program" & ;;
    *) expect_failure "$program" & ;;
  esac
  checks+=($!)
done
failures=0
for check in "${checks[@]}"; do wait "$check" || failures=$((failures + 1)); done
echo "${#checks[@]} examples, $failures of them wrong"
((failures == 0))
