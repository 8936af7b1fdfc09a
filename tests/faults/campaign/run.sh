#!/usr/bin/env bash
# Builds and runs the fault campaign, and prints the violations that it finds:
#   tests/faults/campaign/run.sh [--tls] [seconds] [seed] [servers] [delay] [first]
# By default it runs for 1200 seconds, from a new seed, on one server. The layouts of the servers
# are:
#   one       a single Redis
#   address   a master and a replica that swap roles behind one address
#   sentinel  a master, two replicas and three sentinels
#   cluster   three masters and three replicas
#   quorum    five independent nodes, with QuorumLock instead of Lock
# With --tls, the workers connect over TLS.
# `delay` is the round trip between all servers and clients, in milliseconds, and needs root. The
# word `first` exempts the first server from that delay. A seed fixes the random choices, but not
# the scheduling of the threads. Exits with 0 if there is no violation, but with 77 if no wait could
# be judged. The campaign starts its own servers. On Debian 12, the script first installs missing
# packages, as root or through sudo.
set -euo pipefail

cd "$(dirname "$0")/../../.."
source tests/support/common.sh

transport=plain
if [[ ${1:-} == --tls ]]; then
  transport=tls
  shift
fi

install_missing "${test_packages[@]}" iproute2
build_with_gcc redis_lock_campaign
heading "Campaign"
build/gcc/tests/faults/campaign/campaign --transport "$transport" --seconds "${1:-1200}" \
  ${2:+--seed "$2"} ${3:+--servers "$3"} ${4:+--delay "$4"} ${5:+--near "$5"}
