#!/usr/bin/env bash
# Measures the figures of docs/performance.md, and prints its tables:
#   tests/benchmark/run.sh                  all parts, in 7 to 10 minutes
#   tests/benchmark/run.sh handoff shared   only these parts; earlier results of the others are kept
#   tests/benchmark/run.sh --publish ...    also writes that page, its plot and the README's figures
# The time does not include the build. Use an idle machine with at least two cores.
#
# If a part fails or exceeds its time limit, the script keeps the figures that the part has printed, runs the
# other parts, and exits with status 1. All samples are in build/benchmark/<part>.jsonl.
#
# The benchmarks start their own servers. On Debian 12, the script first installs missing packages (as root, or
# through sudo). It reads these environment variables:
#   CMAKE_PREFIX_PATH                  where redis-plus-plus is installed, to compare with its RedMutex
#   REDIS_LOCK_BENCHMARK_REPETITIONS   how often most measurements are repeated; 1 gives a quick check
set -euo pipefail

cd "$(dirname "$0")/../.."
results=build/benchmark
binaries=build/gcc/tests/benchmark
all_parts=(comparison requests operations handoff waiting quorum rejoin stand_ins shared fairness transfers deadlines
  commands renewal failover tls compile_time)
source tests/support/common.sh

# time_compilation <case> <argument of g++>...: compiles one file, and prints the CPU seconds that this took as one
# line of JSON, as the benchmark programs do.
time_compilation() {
  local TIMEFORMAT='%U %S' seconds
  seconds=$({ time g++ -std=c++23 -O2 -I include -c -o /dev/null "${@:2}" 2>&3; } 3>&2 2>&1 |
    awk '{ print $1 + $2 }') || return
  printf '{"figure": "compile_seconds", "case": "%s", "sample": %s}\n' "$1" "$seconds"
}

# write_program <header> <file> [<type> [<lease>]]: writes a source file that includes the header, locks and unlocks.
# It gets its server as a parameter of that type. The default is a URI, from which the file constructs a Client. A
# borrowed connection needs a lease.
write_program() {
  cat >"$2" <<END
#include <redis_lock/$1>
void work(${3:-const char*} server) {
  redis_lock::Lock lock{server, "name"${4:+, $4}};
  lock.lock();
  lock.unlock();
}
END
}

# Measures the CPU seconds to compile a file that locks, with both forms of the library.
compile_programs() {
  local program=$results/program.cpp header
  write_program redis_lock.hpp "$program"
  time_compilation 'file, compiled library' -DREDIS_LOCK_SEPARATE_COMPILATION "$program" || return
  time_compilation 'file, header-only' "$program" || return
  for header in redis_lock.hpp lock.hpp; do
    write_program "$header" "$program" 'const redis_lock::Client&'
    time_compilation "further file, $header" "$program" || return
  done
  write_program lock.hpp "$program" 'redisContext*' 'std::chrono::seconds{30}'
  time_compilation 'file, borrowed' "$program"
}

# Measures all compile times. The library takes as long as all programs together, so it is compiled beside them.
compile_time() {
  local library=$results/library.cpp status=0
  echo '#include <redis_lock/src.hpp>' >"$library"
  # With -fPIC, as in the target redis_lock::compiled.
  time_compilation library -fPIC -DREDIS_LOCK_SEPARATE_COMPILATION "$library" &
  compile_programs || status=1
  wait $! || status=1
  return $status
}

# measure <part>: prints the samples of the part. A program that hangs is ended, and its servers end with it.
measure() {
  if [[ $1 == compile_time ]]; then
    compile_time
  else
    timeout --foreground --verbose --kill-after=10 120 "$binaries/$1"
  fi
}

report_options=()
parts=()
for argument in "$@"; do
  if [[ $argument == --publish ]]; then
    report_options=(--publish .)
  elif [[ " ${all_parts[*]} " == *" $argument "* ]]; then
    parts+=("$argument")
  else
    echo "Unknown argument: $argument. Use --publish, or any of these parts: ${all_parts[*]}" >&2
    exit 2
  fi
done
if ((${#parts[@]} == 0)); then
  parts=("${all_parts[@]}")
  rm -f "$results"/*.jsonl
fi

cmake/check_toolchain.sh g++
install_missing "${test_packages[@]}" libbenchmark-dev python3
targets=()
for part in "${parts[@]}"; do
  [[ $part == compile_time ]] || targets+=("redis_lock_$part")
done
if ((${#targets[@]} > 0)); then
  build_with_gcc "${targets[@]}"
fi

mkdir -p "$results"
failed=()
SECONDS=0
for part in "${parts[@]}"; do
  heading "Measure: $part (after $SECONDS s)"
  measure "$part" >"$results/$part.jsonl" || failed+=("$part")
done
heading "Figures (after $SECONDS s)"
status=0
python3 -B tests/benchmark/report.py "$results" "${report_options[@]}" || status=1
if ((${#failed[@]} > 0)); then
  echo "These parts failed or took too long: ${failed[*]}" >&2
  status=1
fi
((status == 0))
