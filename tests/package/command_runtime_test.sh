#!/usr/bin/env bash
# The command loads no shared C++ runtime, so it starts on a host that has an older one than the
# compiler's, or none. Running the command here would prove nothing: this host has the new runtime.
#   command_runtime_test.sh <the program redis-lock>
set -euo pipefail
# shellcheck source=tests/package/checks.sh
source "$(dirname "$0")/checks.sh"

dynamic_section=$(readelf --dynamic "$1")
if grep -E 'NEEDED.*\[lib(stdc\+\+|gcc_s|c\+\+)' <<<"$dynamic_section"; then
  fail "$1 needs the C++ runtime of the host"
fi
