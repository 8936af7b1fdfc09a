#!/usr/bin/env bash
# Checks when the recipes start a job, and how systemd stops it. The mocks of
# existing_job_test.sh ignore these settings. recipes_test.sh runs this script.
set -euo pipefail

# shellcheck source=tests/command/expect.sh
source "$(dirname "$0")/expect.sh"
# shellcheck source=tests/command/recipe_files.sh
source "$(dirname "$0")/recipe_files.sh"

# settings_in <section>: prints the settings in this section of the unit on stdin.
settings_in() {
  awk -v wanted="[$1]" '/^\[/ { section = $0 } section == wanted && /^[A-Z]/'
}

# Only with KillMode=mixed does a command get SIGTERM once, and end before its unit has stopped.
# systemd obeys the last of several assignments.
kill_mode() { settings_in Service | sed -n 's/^KillMode *= *//p' | tail -n 1; }
expect "KillMode= of the nightly unit" "$(block command.md ini '[Service]' | kill_mode)" mixed
for unit in "$project"/examples/systemd/*.service; do
  expect "KillMode= of ${unit##*/}" "$(kill_mode <"$unit")" mixed
done

# Prints the schedule of each line on stdin that looks like a crontab's line for a job of once.
schedules() { grep -oP '([-0-9*/,]+ +){4}\S+(?= .*(redis-lock once|record_run\.sh) )' || true; }

# existing_job_test.sh expects the period of a daily job in each nightly recipe. So each recipe must
# start its job once a day. Hosts with different recipes share the job, so the time is the same too.
nightly=$(block command.md text '* * *' | schedules)
if ! [[ $nightly =~ ^([0-9]+)\ ([0-9]+)\ \*\ \*\ \*$ ]]; then
  echo "The recipe for cron does not start its job once a day: $nightly" >&2
  exit 1
fi
printf -v time_of_day %02d:%02d:00 $((10#${BASH_REMATCH[2]})) $((10#${BASH_REMATCH[1]}))

expect "schedule of docker exec" "$(block command.md text 'docker exec' | schedules)" "$nightly"
for file in tools/redis-lock/redis-lock.1 examples/cron/record_run.sh; do
  expect "schedule in $file" "$(schedules <"$project/$file")" "$nightly"
done
expect "schedule of the CronJob" \
  "$(block command.md yaml 'kind: CronJob' | sed -n 's/^ *schedule: *//p' | xargs)" "$nightly"

# A further setting, such as OnBootSec= or Persistent=true, could start a run at another time. A
# success of that run can skip the next night.
expect "settings of the timer" "$(block command.md ini '[Timer]' | settings_in Timer)" \
  "OnCalendar=*-*-* $time_of_day"

((failures == 0))
