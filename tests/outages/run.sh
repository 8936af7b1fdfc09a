#!/usr/bin/env bash
# Kills and freezes servers, measures how long each call then blocks, and compares the times with
# the table of "When Redis is unreachable" in docs/errors.md. Exits with status 1 if they differ.
# It takes about a minute after the build. It measures time, so do not overload the machine.
# On Debian 12, the script first installs missing packages (as root, or through sudo).
set -euo pipefail

cd "$(dirname "$0")/../.."
# shellcheck source=tests/support/common.sh
source tests/support/common.sh
install_missing "${test_packages[@]}" python3
build_with_gcc redis_lock_outages

heading "The times of an outage"
python3 tests/outages/compare.py docs/errors.md build/gcc/tests/outages/redis_lock_outages
