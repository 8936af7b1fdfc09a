#!/usr/bin/env bash
# Builds and runs the tests, and prints a summary:
#   tests/run.sh                the stage quick: the tests of the library
#   tests/run.sh all            all tests, as CI runs them: without the longer_stages below
#   tests/run.sh asan valkey    only these stages
# tests/README.md describes the stages. The script needs g++ 16 and CMake 4.4. On Debian 12, it first
# installs whatever else is missing (as root, or through sudo). The tests start their own servers,
# and do not use a running Redis service.
set -euo pipefail

cd "$(dirname "$0")/.."
# The first stages often wait, which leaves the processors free to build the later ones. The tests of
# clang keep all processors busy themselves, so they come last, when nothing is left to build. The
# stages valkey and gcc together run the tests of quick. The lint runs beside all stages, and is
# reported last.
all_stages=(valkey pairwise databases gcc tsan asan clang lint)
# These stages repeat tests of the others in another environment, and run only if they are named.
longer_stages=(slow valgrind windows systems asio)
source tests/support/common.sh
source tests/support/unpack_debian.sh
# SQLite is the database of the examples. The stage databases runs them with the other two clients.
sql_client_packages=(libsqlite3-dev libpq-dev libmariadb-dev)
# The packages that most stages need in addition to test_packages.
tool_packages=(
  "${clang_packages[@]}"
  libc++-22-dev libc++abi-22-dev  # the other standard library, whose std::scoped_lock is specialised, too
  python3   # runs many tests and their tools
  make      # for the tests of projects that use it, or CMake's default generator
  python3-redis  # for the tests that share locks with Python
  libasio-dev libboost-dev  # for the tests with event loops
  libboost-coroutine-dev  # for the tests with fibers
  libseccomp-dev  # for the test in a sandbox
  sudo      # for the tests of a job that changes its user
  libcpp-httplib-dev python3-prometheus-client  # for the Prometheus example and its test
  "${sql_client_packages[@]}"
  libcli11-dev nlohmann-json3-dev  # for the program redis-lock
  doxygen   # builds the reference
  gdb       # finds the frames of a lock() that docs/internals/architecture.md lists
  clang-format-22 clang-tidy-22 mypy flake8 shellcheck  # tests/lint.sh
  bash-completion zsh fish mandoc  # the completions of redis-lock, and its manual page
  jq python3-yaml  # for the recipes of redis-lock
  systemd   # checks the units of the pages and examples
  iproute2  # sets up the networks of the pairwise trials
  dpkg-dev file  # cpack uses them to find a package's dependencies
  lintian   # checks the Debian packages
  meson     # for the test of a Meson project
  spin tcc  # check the models of the protocol; tcc compiles SPIN's checkers quickly
  valgrind  # counts instructions, and checks the use of memory
)

cmake/check_toolchain.sh g++
if ! mkdir -p build 2>/dev/null || ! [[ -w build ]]; then
  echo "The tests are built in $PWD/build, which cannot be written to: copy the project to where it can" >&2
  exit 1
fi

stages=("$@")
case $* in
  "") stages=(quick) ;;
  all) stages=("${all_stages[@]}") ;;
esac
for stage in "${stages[@]}"; do
  if [[ " quick ${all_stages[*]} ${longer_stages[*]} " != *" $stage "* ]]; then
    echo "There is no stage $stage. Give \"all\", or any of: quick ${all_stages[*]} ${longer_stages[*]}" >&2
    exit 64
  fi
done
only_quick=false
needed_packages=("${test_packages[@]}")
if [[ ${stages[*]} == quick ]]; then
  only_quick=true
elif [[ ${stages[*]} == systems ]]; then
  needed_packages+=(googletest dpkg-dev)  # to build GoogleTest and hiredis from source
elif [[ ${stages[*]} == databases ]]; then
  needed_packages+=("${sql_client_packages[@]}")
else
  needed_packages+=("${tool_packages[@]}")
fi
if [[ " ${stages[*]} " == *" databases "* ]]; then
  needed_packages+=(postgresql mariadb-server-core)
fi

# Prints the preset that a stage needs. "systems" is not a CMake preset, but is handled like one.
preset_of() {
  case $1 in
    quick | valkey | slow | valgrind | pairwise | databases) echo gcc ;;
    *) echo "$1" ;;
  esac
}
presets=()
for stage in "${stages[@]}"; do
  if [[ $stage == lint ]]; then continue; fi  # it needs no build
  preset=$(preset_of "$stage")
  if [[ " ${presets[*]-} " != *" $preset "* ]]; then presets+=("$preset"); fi
done
if [[ " ${presets[*]} " == *" windows "* ]]; then
  needed_packages+=(patchelf wine wine64 googletest)
fi
if [[ " ${presets[*]} " == *" clang "* ]]; then
  needed_packages+=(patchelf)  # for the compiler of the test systems.windows_compiles
fi

build() {
  local preset=$1
  if $only_quick; then
    cmake --preset gcc -D REDIS_LOCK_ALL_TESTS=OFF -D REDIS_LOCK_TEST_OPTIMISED=OFF &&
      cmake --build --preset gcc --target redis_lock_quick_tests
    return
  fi
  if [[ ${stages[*]} == databases ]]; then
    cmake --preset gcc -D REDIS_LOCK_ALL_TESTS=OFF &&
      cmake --build --preset gcc --target redis_lock_databases_test
    return
  fi
  case $preset in
    clang) tests/fetch_hiredis_1.sh && tests/windows/fetch_mingw.sh || return ;;
    asan) tests/fetch_hiredis_1.sh || return ;;
    asio) unpack_debian build/current_asio forky libasio-dev || return ;;
    windows) tests/windows/prepare.sh || return ;;
    systems)
      tests/systems/build.sh
      return
      ;;
  esac
  cmake --preset "$preset" -D REDIS_LOCK_ALL_TESTS=ON || return
  local targets=()
  if [[ $preset == gcc && " ${stages[*]} " == *" databases "* ]]; then
    targets=(--target all redis_lock_databases_test)
  fi
  cmake --build --preset "$preset" "${targets[@]}" || return
  local with_hiredis_1
  case $preset in
    clang) with_hiredis_1=compile/odr ;;
    asan) with_hiredis_1=integration/redis_lock_integration_test ;;
    *) return ;;
  esac
  ldd "build/$preset/tests/$with_hiredis_1" | grep "$PWD/build/trixie/root/.*/libhiredis\.so\.1" || {
    echo "The tests of the preset $preset are not linked with hiredis 1" >&2
    return 1
  }
}

# Lets malloc() use huge pages, which saves the compilers up to a tenth of their time.
huge_pages=${GLIBC_TUNABLES:-glibc.malloc.hugetlb=1}

# Builds one preset after the other. For each, it prints the name, the exit status and the seconds
# that the build took. All but the first are built while tests run, and so get the lowest priority.
build_all() {
  local preset status
  local -x GLIBC_TUNABLES=$huge_pages
  # Ninja would start more compilers than there are processors, and they would evict each other's caches.
  local -x CMAKE_BUILD_PARALLEL_LEVEL=${CMAKE_BUILD_PARALLEL_LEVEL:-$(nproc)}
  for preset in "${presets[@]}"; do
    SECONDS=0 status=0
    build "$preset" >"build/$preset.log" 2>&1 || status=$?
    echo "$preset $status $SECONDS"
    renice -n 19 -p $BASHPID >/dev/null || true
  done
}

passed=0
failed=0
broken=()
times=()

fail() {
  failed=$((failed + 1))
  broken+=("$*")
}

# Runs one stage, and adds its results to the totals. The stages valgrind and pairwise do not use
# ctest, and count as one test each.
run_stage() {
  local stage=$1 log=build/$1-tests.log run status=0 more_passed more_failed name
  local jobs=$waiting_jobs folder=build/$preset
  if [[ $stage == windows ]]; then jobs=$((jobs / 2)); fi  # one wine server handles all tests
  local options=("${in_parts[@]}" -j "$jobs")
  case $stage in
    quick) run=(run_ctest "$folder" --preset gcc -L '^quick$' "${options[@]}") ;;
    databases) run=(run_ctest "$folder" --preset gcc -C Databases -L '^databases$' -j "$jobs") ;;
    valgrind) run=(tests/valgrind.sh) ;;
    valkey | slow) run=(tests/matrix.sh "$stage") ;;
    pairwise)
      run=(tests/faults/pairwise/run.py build/gcc/tests/faults/pairwise/trial short --minutes 15)
      if ((${#stages[@]} > 1)); then run+=(--share 3); fi  # most pairs occur in many trials
      ;;
    windows) run=(tests/windows/run.sh "${options[@]}") ;;
    systems) run=(tests/systems/run.sh -j "$jobs") ;;
    *) run=(run_ctest "$folder" --preset "$stage" "${options[@]}") ;;
  esac
  if [[ $stage == gcc && " ${stages[*]} " == *" valkey "* ]]; then
    # The stage valkey runs these programs, and the sanitizers run most of their tests on Redis.
    run+=(-LE '^(integration|faults)$')
  fi
  SECONDS=0
  "${run[@]}" 2>&1 | tee "$log" || status=$?
  if [[ $stage == databases ]]; then
    sed -n '/^Database server: /p' "$folder/Testing/Temporary/LastTest.log" | sort -u
  fi
  if [[ $stage == valgrind || $stage == pairwise ]]; then
    if ((status == 0)); then passed=$((passed + 1)); else fail "$stage"; fi
  elif read -r more_passed more_failed < <(test_counts "$log"); then
    passed=$((passed + more_passed))
    failed=$((failed + more_failed))
    ((status == 0)) || broken+=("$stage")
    while read -r name; do broken+=("$stage: $name"); done < <(failed_within_parts "$log")
  else
    fail "$stage (ctest has printed no summary)"
  fi
  times+=("$stage: tested in $SECONDS s")
}

# Runs the lint in the time that builds and tests leave unused, and prints its exit status.
lint_when_idle() {
  local status=0
  GLIBC_TUNABLES=$huge_pages chrt --idle 0 tests/lint.sh >build/lint.log 2>&1 || status=$?
  echo $status
}

# Waits up to 40 minutes for the end of the lint, which counts as one test.
report_lint() {
  local status=
  heading "lint"
  SECONDS=0
  read -r -t 2400 status <&"$lint" || true
  cat build/lint.log
  if [[ $status == 0 ]]; then passed=$((passed + 1)); else fail lint; fi
  times+=("lint: awaited for $SECONDS s")
}

install_missing "${needed_packages[@]}"
exec {builds}< <(build_all)
if [[ " ${stages[*]} " == *" lint "* ]]; then exec {lint}< <(lint_when_idle); fi
declare -A built
for stage in "${stages[@]}"; do
  if [[ $stage == lint ]]; then
    report_lint
    continue
  fi
  preset=$(preset_of "$stage")
  heading "$stage: build, with the log build/$preset.log"
  while [[ -z ${built[$preset]-} ]] && read -r name status seconds <&"$builds"; do
    built[$name]=$status
    times+=("$name: built in $seconds s")
  done
  if [[ ${built[$preset]-} == 0 ]]; then
    heading "$stage: test"
    run_stage "$stage"
  else
    tail -n 50 "build/$preset.log"
    fail "$stage (build)"
  fi
done

heading "All of: ${stages[*]}"
printf '%s\n' "${times[@]}"
if ((${#broken[@]} > 0)); then
  printf 'failed: %s\n' "${broken[@]}"
fi
echo "$passed passed, $failed failed"
((failed == 0 && ${#broken[@]} == 0))
