#!/bin/sh
# Runs a program on wine. The output goes through a file, because the services that wine starts
# would keep a pipe open. The debugger is disabled, because it can make a crashed program exit with
# 0.
output=$(mktemp)
WINEDLLOVERRIDES=winedbg.exe=d wine "$@" >"$output" 2>&1 </dev/null
status=$?
cat "$output"
rm "$output"
exit $status
