#!/usr/bin/env bash
# tests/lint_timed_waits.py refuses each kind of wait that may go by the wall clock, and no other.
set -euo pipefail

lint=$(realpath "$(dirname "$0")/../lint_timed_waits.py")
project=$(mktemp -d)
trap 'rm -r "$project"' EXIT
cd "$project"
mkdir include tools tests

# expect <refused or accepted> <folders> <code>
expect() {
  local folder output verdict
  for folder in $2; do
    printf '/* two\n   lines */\n%b\n' "$3" >"$folder/file.cpp"
    verdict=accepted
    if ! output=$("$lint" "$folder/file.cpp"); then verdict=refused; fi
    if [[ $verdict != "$1" || ($1 == refused && $output != "$folder/file.cpp:3: "*) ]]; then
      echo "In $folder/, this must be $1, but was $verdict: $3 $output"
      exit 1
    fi
  done
}

product="include tools" everywhere="include tools tests"
expect refused "$everywhere" 'changed.wait_for(guard, 1s);'
expect refused "$everywhere" 'changed->wait_until(held, end, is_done);'
expect refused "$everywhere" 'changed.wait_until(\n    state->guard, stop, end, is_done);'
expect refused "$everywhere" 'connect("redis://host"); changed.wait_for(guard, 1s);'
expect refused "$product" 'std::condition_variable changed;'
expect refused "$product" 'std::condition_variable_any changed;'
expect refused "$product" 'future.wait_for(1s);'
expect refused "$product" 'std::timed_mutex mutex;'
expect refused "$product" 'std::shared_timed_mutex mutex;'
expect refused "$product" 'std::binary_semaphore permit{0};'
expect refused "$product" 'std::this_thread::sleep_until(end);'
expect refused "$product" '::pthread_cond_timedwait(&condition, &mutex, &end);'
expect refused "$product" '::pthread_mutex_timedlock(&mutex, &end);'
expect refused "$product" '::sem_timedwait(&permits, &end);'

expect accepted "$everywhere" 'detail::wait_until(changed, guard, end);'
expect accepted "$everywhere" 'task->wait_until(end, cancellation);'
expect accepted "$everywhere" 'std::this_thread::sleep_for(1s);'
expect accepted "$everywhere" '::sigtimedwait(&signals, nullptr, &at_once);'
expect accepted "$everywhere" '// Like std::timed_mutex, or changed.wait_for(guard, 1s).'
expect accepted tests 'EXPECT_EQ(future.wait_for(patience), std::future_status::ready);'
expect accepted tests 'std::condition_variable changed; changed.wait(guard);'
