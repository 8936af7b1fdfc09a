#!/usr/bin/env bash
# Kills and freezes servers, measures how long each call then blocks, and compares the times with
# the tables in docs/errors.md and docs/quorum.md. Exits with status 1 if they differ.
# It takes about three minutes after the build. It measures time, so do not overload the machine.
# On Debian 12, the script first installs missing packages (as root, or through sudo).
set -euo pipefail

cd "$(dirname "$0")/../.."
# shellcheck source=tests/support/common.sh
source tests/support/common.sh
install_missing "${test_packages[@]}" python3
build_with_gcc redis_lock_outages redis_lock_quorum_outages

heading "The times of an outage"
python3 tests/outages/compare.py docs/errors.md build/gcc/tests/outages/redis_lock_outages

heading "The bounds of a quorum without a majority"
python3 -B tests/outages/compare_quorum.py docs/quorum.md build/gcc/tests/outages/redis_lock_quorum_outages
