#!/usr/bin/env bash
# Runs the benchmarks, and prints their figures:
#   tests/benchmark/run.sh                     all parts, in about 30 minutes
#   tests/benchmark/run.sh handoff shared      only these parts; earlier results of the others are kept
#   tests/benchmark/run.sh --publish           only the figures of docs/performance.md, in about 10 minutes,
#                                              and writes them into that page
#   tests/benchmark/run.sh --publish failover  repeats one part of such a run, and writes the page again
# These times do not include the build. Use an idle machine.
#
# If a part fails or exceeds its time limit, the script keeps the figures that the part has printed, runs the
# other parts, and exits with status 1. All samples are in results.json, in build/benchmark or, with
# --publish, in build/benchmark/published.
#
# The benchmarks start their own servers. On Debian 12, the script first installs missing packages (as root, or
# through sudo). It reads these environment variables:
#   CMAKE_PREFIX_PATH                  where redis-plus-plus is installed, to compare with its RedMutex
#   REDIS_LOCK_BENCHMARK_REPETITIONS   how often most measurements are repeated; 1 gives a quick check
set -euo pipefail

cd "$(dirname "$0")/../.."
results=build/benchmark
binaries=build/gcc/tests/benchmark
published_parts=(comparison operations handoff waiting fairness transfers deadlines commands shared renewal
  failover quorum compile_time)
all_parts=("${published_parts[@]}" sharing idle instructions profile compile_ratio)
# These parts compare times of microseconds, whose ratios depend on the momentary state of the machine. With
# --publish, their repetitions are spread over the whole run, in several passes with new servers.
spread_parts=(comparison operations handoff waiting shared quorum)
source tests/support/install_missing.sh

# result <figure> <case> <sample>...: prints one line of JSON, as the benchmark programs do.
result() {
  local figure=$1 case=$2 samples
  shift 2
  samples=$(printf ', %s' "$@")
  printf '{"figure": "%s", "case": "%s", "samples": [%s]}\n' "$figure" "$case" "${samples:2}"
}

# compile_seconds <argument of g++>...: compiles one file, and prints the CPU seconds that this took.
compile_seconds() {
  local TIMEFORMAT='%U %S'
  { time g++ -std=c++17 -O2 -I include -c -o /dev/null "$@" 2>&3; } 3>&2 2>&1 | awk '{ print $1 + $2 }'
}

# write_program <header> <file> [<type>]: writes a source file that includes the header, locks and unlocks. It gets
# its server as a parameter of that type. The default is a URI, from which the file constructs a Client.
write_program() {
  cat >"$2" <<END
#include <redis_lock/$1>
void work(${3:-const char*} server) {
  redis_lock::Lock lock{server, "name"};
  lock.lock();
  lock.unlock();
}
END
}

# Measures the CPU seconds to compile a file that locks, in both ways, and to compile the library. The long
# compilations run only once.
compile_time() {
  local program=$results/program.cpp library=$results/library.cpp seconds header i
  write_program redis_lock.hpp "$program"
  echo '#include <redis_lock/src.hpp>' >"$library"
  for ((i = 0; i < 3; ++i)); do
    seconds=$(compile_seconds -DREDIS_LOCK_SEPARATE_COMPILATION "$program") || return
    result compile_seconds 'file, compiled library' "$seconds"
  done
  seconds=$(compile_seconds "$program") || return
  result compile_seconds 'file, header-only' "$seconds"
  for header in redis_lock.hpp lock.hpp; do
    write_program "$header" "$program" 'const redis_lock::Client&'
    seconds=$(compile_seconds "$program") || return
    result compile_seconds "further file, $header" "$seconds"
  done
  # C++20 and -fPIC, as in the target redis_lock::compiled.
  seconds=$(compile_seconds -std=c++20 -fPIC -DREDIS_LOCK_SEPARATE_COMPILATION "$library") || return
  result compile_seconds 'library' "$seconds"
}

# Measures the time to compile a file that locks, relative to the standard headers that lock.hpp includes.
compile_ratio() {
  local baseline=$results/baseline.cpp program=$results/program.cpp bare compiled header_only i
  printf '#include <%s>\n' chrono functional memory optional string system_error vector >"$baseline"
  write_program lock.hpp "$program"
  for ((i = 0; i < 9; ++i)); do
    bare=$(compile_seconds "$baseline") || return
    compiled=$(compile_seconds -DREDIS_LOCK_SEPARATE_COMPILATION "$program") || return
    header_only=$(compile_seconds "$program") || return
    result compile_time 'redis_lock::compiled, g++ -O2' "$(awk "BEGIN { print $compiled / $bare }")"
    result compile_time_header_only 'g++ -O2' "$(awk "BEGIN { print $header_only / $bare }")"
  done
}

# Measures where the time of one lock and unlock goes, as the kernel, the server and strace count it.
profile() {
  local cycles=4000 folder uri server kind status=0
  folder=$(mktemp -d)
  uri=unix://$folder/socket
  redis-server --port 0 --unixsocket "$folder/socket" --save '' --dir "$folder" --logfile "$folder/log" &
  server=$!
  until redis-cli -s "$folder/socket" ping >/dev/null 2>&1; do sleep 0.05; done
  for ((i = 0; i < 15; ++i)); do
    for kind in baseline library deferred; do
      "$binaries/cycle" "$uri" "$kind" $cycles profile || status=1
    done
  done
  for kind in baseline library deferred; do
    strace -f -c -o "$folder/strace" "$binaries/cycle" "$uri" "$kind" $cycles || status=1
    while read -r calls name; do
      result syscalls "$kind: $name" "$calls"
    done < <(awk -v n=$cycles '
      $1 ~ /^[0-9.]+$/ && $NF != "total" && $4 / n >= 0.01 { printf "%.2f %s\n", $4 / n, $NF }' "$folder/strace")
  done
  kill "$server"
  wait "$server" || true
  rm -r "$folder"
  return $status
}

# limited <program> <argument>...: runs a benchmark program, and ends it after $time_limit seconds. Its servers
# end with it.
limited() {
  timeout --foreground --verbose --kill-after=10 "$time_limit" "$binaries/$1" "${@:2}"
}

# operations <pattern>: measures the single operations whose names match. A leading "-" inverts the pattern.
operations() {
  limited operations --benchmark_filter="$1"
}

# measure <part>: prints the results of the part.
measure() {
  local sharing_operations='^(reading|permit)_'
  case $1 in
    compile_time | compile_ratio | profile) "$1" ;;
    operations)
      if $publish; then
        operations '^(uncontended|deferred|reading_over_raw|permit_over_raw)/'
      else
        operations "-$sharing_operations"
      fi
      ;;
    sharing) operations "$sharing_operations" && limited sharing ;;
    *) limited "$1" ;;
  esac
}

# targets_of <part>: prints the CMake targets that the part needs, one per line.
targets_of() {
  case $1 in
    compile_time | compile_ratio) ;;
    profile) echo redis_lock_cycle ;;
    sharing) printf '%s\n' redis_lock_operations redis_lock_sharing ;;
    *) echo "redis_lock_$1" ;;
  esac
}

publish=false
parts=()
for argument in "$@"; do
  if [[ $argument == --publish ]]; then
    publish=true
  elif [[ " ${all_parts[*]} " == *" $argument "* ]]; then
    parts+=("$argument")
  else
    echo "Unknown argument: $argument. Use --publish, or any of these parts: ${all_parts[*]}" >&2
    exit 2
  fi
done

time_limit=900
passes=1
report_options=()
if $publish; then
  export REDIS_LOCK_BENCHMARK_ONLY_PUBLISHED=1
  time_limit=240
  [[ -v REDIS_LOCK_BENCHMARK_REPETITIONS ]] || passes=5
  report_options=(--publish docs)
  # A folder of its own, so that no result of another kind of run gets into the page.
  results=$results/published
fi
if ((${#parts[@]} == 0)); then
  parts=("${all_parts[@]}")
  if $publish; then
    parts=("${published_parts[@]}")
  fi
  rm -f "$results"/*.jsonl
fi

install_missing "${test_packages[@]}" libbenchmark-dev valgrind strace python3
mapfile -t targets < <(for part in "${parts[@]}"; do targets_of "$part"; done)
if ((${#targets[@]} > 0)); then
  build_with_gcc "${targets[@]}"
fi

mkdir -p "$results"
failed=()
SECONDS=0
for part in "${parts[@]}"; do : >"$results/$part.jsonl"; done
for ((pass = 0; pass < passes; ++pass)); do
  position=0
  for part in "${parts[@]}"; do
    if [[ " ${spread_parts[*]} " == *" $part "* ]]; then
      export REDIS_LOCK_BENCHMARK_PASSES=$passes
    elif ((position++ % passes == pass)); then # each other part runs in one of the passes
      export REDIS_LOCK_BENCHMARK_PASSES=1
    else
      continue
    fi
    heading "Measure: $part (after $SECONDS s)"
    measure "$part" >>"$results/$part.jsonl" || failed+=("$part")
  done
done
heading "Figures (after $SECONDS s)"
status=0
python3 tests/benchmark/report.py "$results" "${report_options[@]}" || status=1
if ((${#failed[@]} > 0)); then
  echo "These parts failed or took too long: ${failed[*]}" >&2
  status=1
fi
((status == 0))
