#!/usr/bin/env bash
# Moves working command lines into the script of docs/command.md, and runs that script under once on
# two hosts. A line that is moved as it is must do what it did on one host. A line that is changed
# as the page offers must make the second host take over, or skip. recipes_test.sh runs this script.
set -euo pipefail

# shellcheck source=tests/command/expect.sh
source "$(dirname "$0")/expect.sh"
# shellcheck source=tests/command/recipe_files.sh
source "$(dirname "$0")/recipe_files.sh"

# What is left of the page's script after a user has removed the example's job.
script_header=$(block command.md sh ./upload | grep -vF -e dump -e "$folder")
locked_call=$(block command.md sh '--every')
page=$(tr -s '\n ' ' ' <"$project/docs/command.md")

# code_after <words> [<number>]: prints the first inline code after these words of the page, or the
# one with that number.
code_after() {
  [[ $page == *"$1"* ]] || { echo "docs/command.md lacks \"$1\"" >&2 && return 1; }
  cut -d'`' -f$((2 * ${2-1})) <<<"${page#*"$1"}"
}

# These programs record their calls. On the first host, job and step exit with $FIRST_STATUS.
for name in job step alert cleanup upload; do
  program $name <<'END'
#!/bin/sh
echo "$HOST:${0##*/}" >>calls
case $HOST:${0##*/} in first:job | first:step) exit "$FIRST_STATUS" ;; esac
END
done
# The output is larger than a pipe's buffer, so a reader that exits early breaks the pipe.
program visits <<<$'#!/bin/sh\nseq -f /products/item-%g 20000'
program send <<'END'
#!/bin/sh
echo "$HOST:send" >>calls
cat >>sent
END

# night <first host's status> <command> <host>...: runs the command on one host after the other.
# The hosts share the folder "disk", which begins with a good backup, and also gets their output.
night() {
  local host
  redis flushall >/dev/null
  rm -rf disk
  mkdir disk
  touch disk/calls
  echo good >disk/backup
  for host in "${@:3}"; do
    env -i -C disk PATH="$folder:/usr/bin:/bin" HOST="$host" FIRST_STATUS="$1" "$own_uri" \
      /bin/sh -c "$2" </dev/null &>>disk/output || true
  done
}

# locked_night <first host's status> <line> [<header of the script>]: saves the line in a script,
# and runs that script under once on both hosts.
locked_night() {
  printf '%s\n' "${3-$script_header}" "$2" | program report
  night "$1" "$locked_call" first second
}

effects() { cat disk/calls && cksum disk/*; }

cd "$folder"
while read -r line; do
  for status in 0 24; do
    night $status "$line" first
    original=$(effects)
    locked_night $status "$line"
    expect "$line, with status $status of job" "$(effects)" "$original"
  done
done <<'END'
visits | gzip -n >visits.gz && cleanup
visits | sort | head -20 | send
visits | sort | head -20 >top && send <top
visits | grep ERROR | send
errors=$(visits | grep -c ERROR); echo "$errors errors" | send
echo 'two  words' "$UNSET" | send
job; cleanup
job; [ $? -le 24 ] && cleanup
job >new && mv new backup || alert
END

# expect_calls <calls> <first host's status> <line> [<header of the script>]: expects that a
# locked_night makes exactly these calls, each written as <host>:<program>, and prints nothing.
expect_calls() {
  locked_night "${@:2}"
  expect "calls of $3, with status $2" "$(xargs <disk/calls)" "$1"
  expect "output of $3, with status $2" "$(cat disk/output)" ""
}

on_standby=$(grep -oP 'exit with \K[0-9]+(?= on a standby)' <<<"$page")
expect_calls "second:job" 0 "[ \$HOST = second ] || exit $on_standby; job"

expect_calls "first:upload first:step second:upload second:step" 24 "upload && step"

accepted=$(code_after "accept a harmless status")
expect_calls "first:step first:upload" 0 "$accepted && upload"
expect_calls "first:step first:upload" 24 "$accepted && upload"
expect_calls "first:step second:step second:upload" 3 "$accepted && upload"
expect_calls "first:job second:job second:step" 24 "job && $accepted"

optional=$(code_after "an optional step")
expect_calls "first:upload first:step first:cleanup" 3 "upload && $optional && cleanup"
expect_calls "first:job second:job second:step" 3 "job && $optional"

expect_calls "first:job first:alert" 3 "$(code_after "stays hidden" 1)"
expect_calls "first:job first:cleanup" 3 "$(code_after "stays hidden" 2)"
pipe="$(code_after "stays hidden" 3) >backup"
expect_calls "first:job" 3 "$pipe"

with_alert=$(code_after "let another host take over" 1)
expect_calls "first:job" 0 "$with_alert"
expect_calls "first:job first:alert second:job" 3 "$with_alert"
expect_calls "first:job first:alert second:job second:upload" 3 "${with_alert/job/job \&\& upload}"

with_cleanup=$(code_after "let another host take over" 2)
expect_calls "first:job first:cleanup" 0 "$with_cleanup"
expect_calls "first:job first:cleanup second:job second:cleanup" 3 "$with_cleanup"

header_for_pipes=$(code_after "For a pipe" 1 && code_after "For a pipe" 2)
expect_calls "first:job" 0 "$pipe" "$header_for_pipes"
expect_calls "first:job second:job" 3 "$pipe" "$header_for_pipes"
# Under pipefail, head and a grep without a match fail on every host, as the page warns.
expect_calls "first:send second:send" 0 "visits 2>/dev/null | head | send" "$header_for_pipes"
expect_calls "first:send second:send" 0 "visits | grep ERROR | send" "$header_for_pipes"

((failures == 0))
