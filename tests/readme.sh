#!/usr/bin/env bash
# Pastes the README's commands and its program on a bare Debian, as a new user does, and prints how long each takes:
#   tests/readme.sh [release]            all but tests/run.sh
#   tests/readme.sh --tests [release]    with tests/run.sh, which takes several minutes more
#   tests/readme.sh --tls [release]      only the commands at the top of docs/tls.md, which otherwise come first
# The release is a code name, such as trixie (Debian 13). The default is bookworm (Debian 12).
# Then it installs the command as docs/install.md says. Finally it replaces all that by the packages of
# cmake/packaging/README.md, and runs the program and the command again.
# The system borrows this machine's g++ and CMake, because Debian's are too old. At the end, a second system that has
# neither installs the command's package, and runs a job.
# As root. It tests what is committed. The system is made by debootstrap from the mirror that this machine's apt uses.
set -euo pipefail

cd "$(dirname "$0")/.."
source tests/support/common.sh
source tests/support/unpack_debian.sh
systems=$PWD/build/readme
system=$systems/current

# The system is in memory, and its processes, mounts and network are in namespaces of their own. So nothing outlives
# this script, however it ends, and redis://localhost is the server of that system, not one of this machine.
if [[ ${1-} != --unshared ]]; then
  cmake/check_toolchain.sh g++
  install_missing debootstrap iproute2 git openssl redis-server
  mkdir -p "$systems"
  exec 9</proc/self/ns/net
  setpriv --pdeathsig KILL unshare --mount --net --pid --fork --kill-child --mount-proc "$0" --unshared "$@" &
  wait $!
  exit
fi
option='' release=bookworm
for argument in "${@:2}"; do
  case $argument in
    --tests | --tls) option=$argument ;;
    [a-z]*) release=$argument ;;
    *)
      echo "$argument is neither --tests, --tls, nor the code name of a Debian release, such as trixie" >&2
      exit 64
      ;;
  esac
done
mount -t tmpfs -o mode=755 readme "$systems"
ip link set lo up
online=(nsenter --net=/proc/self/fd/9)

# block <page> <language> <number>: prints this block of code.
block() {
  git show "HEAD:$1" | awk -v begin="\`\`\`$2" -v number="$3" '
    $0 == "```" { inside = 0 }
    inside
    $0 == begin && ++count == number { inside = 1 }' | grep . || {
    echo "$1 has no block $3 of $2" >&2
    return 1
  }
}

# paste <command>: runs the command in the directory and with the variables that the previous one left,
# answers prompts with "y", and records the duration.
paste() {
  local network=() from=$EPOCHREALTIME
  case $1 in
    apt-get* | tests/run.sh*) network=("${online[@]}") ;;
  esac
  heading "$1"
  "${network[@]}" env -i HOME=/root PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
    ${http_proxy:+http_proxy="$http_proxy"} chroot "$system" \
    bash -ec 'source /tmp/variables; cd "$PWD"; eval "$1"; export -p >/tmp/variables' - "$1" < <(yes) 2>&1 | tee "$system/tmp/said"
  times+=("$(awk -v from="$from" -v to="$EPOCHREALTIME" 'BEGIN { printf "%.1f", to - from }') $1")
}

# paste_block <page> <number>: pastes each line of a block of commands, but tests/run.sh only with --tests.
paste_block() {
  local lines line
  lines=$(block "$1" sh "$2")
  while read -r line; do
    [[ $line != tests/run.sh* || $option == --tests ]] || continue
    paste "$line"
  done <<<"$lines"
}

# Checks that the last command has run the README's program.
expect_report() { tail -n 1 "$system/tmp/said" | grep -qx "one process at a time gets here"; }

# Replaces the system by a bare one with a checkout.
start_afresh() {
  if [[ -e $system ]]; then
    umount --lazy "${mounts[@]}"  # a server that the system has started may still use them
    rm -r "$system"
  fi
  cp -a "$systems/bare" "$system"
  mount -t proc proc "$system/proc"
  mounts=("$system/proc")
  git clone -q . "$system/root/redis_lock"
  echo PWD=/root/redis_lock >"$system/tmp/variables"
}

# Starts the server that the URI in docs/tls.md names. Its certificate is among the system's
# authorities as soon as ca-certificates is installed.
start_managed_redis() {
  local certificate=$system/usr/local/share/ca-certificates/redis.crt
  mkdir -p "${certificate%/*}"
  echo "127.0.0.1 redis.example" >>"$system/etc/hosts"
  folder=build logged certificate openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
    -subj /CN=redis.example -addext subjectAltName=DNS:redis.example -out "$certificate" -keyout "$systems/redis.key"
  redis-server --dir "$systems" --save '' --appendonly yes --appendfsync always --requirepass password \
    --bind 127.0.0.1 --port 0 --tls-port 6380 --tls-auth-clients no \
    --tls-cert-file "$certificate" --tls-key-file "$systems/redis.key" >build/managed_redis.log &
}

print_times() {
  heading "Seconds for each, and since the start"
  printf '%s\n' "${times[@]}" | awk '{ sum += $1; seconds = $1; $1 = ""; printf "%7.1f %7.1f %s\n", seconds, sum, $0 }'
}

heading "A bare Debian $release"
folder=build make_system "$release" "$systems/bare" "${online[@]}"  # apt uses this machine's network, so no service may start

times=()
start_afresh
lend_gcc
lend_cmake
start_managed_redis
block README.md cpp 2 | sed 's|"redis://localhost"|redis_lock::Endpoint::from_env()|' >"$system/root/redis_lock/report.cpp"
paste_block docs/tls.md 1
for name in rebuild-index nightly-report; do
  grep -rq "^lock:$name" "$systems"/appendonly* || { echo "$name was not locked over TLS" >&2; exit 1; }
done
print_times
[[ $option != --tls ]] || exit 0

times=()
start_afresh
lend_gcc
lend_cmake
paste_block README.md 2  # first, because the demo has no network here to install its packages
paste_block README.md 1
mkdir "$system/root/report"
block README.md cpp 2 >"$system/root/report/report.cpp"
block README.md cmake 1 >"$system/root/report/CMakeLists.txt"
paste "cd ~/report"
paste_block README.md 3
expect_report
paste_block README.md 4
expect_report

paste "cd ~/redis_lock"
paste_block docs/install.md 4
paste "redis-lock run --uri redis://127.0.0.1 nightly-report -- echo 'run by redis-lock'"

paste "xargs rm <build/install/install_manifest_dev.txt"
paste "xargs rm <build/install/install_manifest_command.txt"
paste_block cmake/packaging/README.md 1
paste "cd ~/report && rm -r build report"
paste_block README.md 3
expect_report
paste_block README.md 4
expect_report
paste "redis-lock run --uri redis://127.0.0.1 nightly-report -- echo 'run by redis-lock'"

# A host that only runs jobs has Debian's own libstdc++. The server is still that of the previous system.
cp "$system"/root/redis_lock/build/package/redis-lock_*.deb "$systems"
start_afresh
cp "$systems"/redis-lock_*.deb "$system/tmp"
paste "apt-get update && apt-get install -y /tmp/redis-lock_*.deb"
paste "redis-lock run --uri redis://127.0.0.1 nightly-report -- echo 'run without the toolchain'"
grep -qx "run without the toolchain" "$system/tmp/said"

print_times
