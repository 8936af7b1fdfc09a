#!/usr/bin/env bash
# Replaces redis-cli in planned_failover_test.cpp. Before a command that contains $FAULT_AT, it
# runs the shell code $FAULT, in which "$@" are the arguments for redis-cli.
if [[ $* == *"$FAULT_AT"* ]]; then eval "$FAULT"; fi
exec redis-cli "$@"
