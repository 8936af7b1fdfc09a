# To be sourced by a script that cannot run some tests.

# leave_out <file> <output of --gtest_list_tests>: exports a GTEST_FILTER that excludes the patterns
# in the file. Fails if a pattern matches no test, so that the file cannot become outdated.
leave_out() {
  local patterns pattern tests test
  mapfile -t patterns < <(sed -e '/^#/d' -e '/^$/d' "$1")
  tests=$(tr -d '\r' <<<"$2" | awk '/^ / { print suite $1; next } { suite = $1 }')
  for pattern in "${patterns[@]}"; do
    for test in $tests; do
      # shellcheck disable=SC2053 # the right side is a pattern
      if [[ $test == $pattern ]]; then continue 2; fi
    done
    echo "$1: no test is named $pattern" >&2
    return 1
  done
  GTEST_FILTER=-$(IFS=: && echo "${patterns[*]}")
  export GTEST_FILTER
}
