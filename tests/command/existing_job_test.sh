#!/usr/bin/env bash
# Puts an existing job behind each scheduled recipe, and starts the recipe on two hosts. The job is
# the script of docs/command.md, and it has its own REDIS_URL and PATH. Mocks replace cron,
# systemd, Docker and Kubernetes. recipes_test.sh runs this script.
set -euo pipefail

# shellcheck source=tests/command/expect.sh
source "$(dirname "$0")/expect.sh"
# shellcheck source=tests/command/recipe_files.sh
source "$(dirname "$0")/recipe_files.sh"

# Like the PATH of cron, a host's PATH lacks the folder of redis-lock. A container's PATH has it.
# The start of summer time would shorten the period of once.
on_host=(TZ=UTC "$own_uri" "PATH=$folder/own:/usr/bin:/bin")
in_container=(TZ=UTC "$own_uri" "PATH=$folder/own:$folder:/usr/bin:/bin")

for name in report import.sh worker deploy-steps; do
  block command.md sh ./upload | program $name
done
# A dump waits halfway until the file "go" exists. The first dump fails there if "fail" exists.
program dump <<'END'
#!/bin/sh
env | grep -vE '^(REDIS_LOCK_.*|CREDENTIALS_DIRECTORY|PWD|OLDPWD|SHLVL|_)=' | sort | xargs >>variables
echo "${REDIS_LOCK_NAME:+locked}" >>dumps
echo first half
until [ -e go ]; do sleep 0.01; done
rm fail 2>/dev/null && exit 3
echo second half
END
program upload <<'END'
#!/bin/sh
xargs <"$1" >>uploads
END

has_ended() { ! kill -0 "$1" 2>/dev/null; }

# night <succeeds|fails> <command>...: starts the command on a second host while the first host
# dumps. Sets $statuses, and $lease_ms to the time that a lock of once had left. The hosts' output
# is in the file "mail". A failure is reported under the caller's $recipe.
night() {
  local first second first_status=0 second_status=0
  redis flushall >/dev/null
  rm -f go fail
  truncate -s 0 variables dumps uploads mail
  [[ $1 == succeeds ]] || touch fail
  "${@:2}" >>mail 2>&1 &
  first=$!
  until [[ -s dumps ]] || has_ended $first; do sleep 0.01; done
  "${@:2}" >>mail 2>&1 &
  second=$!
  until [[ $(redis info clients) == *blocked_clients:1* ]] || (($(wc -l <dumps) > 1)) ||
    has_ended $second; do sleep 0.01; done
  expect "$recipe: dumps at the same time" "$(cat dumps)" locked
  lease_ms=$(redis pttl "$(redis keys 'lock:once:*')")
  touch go
  wait $first || first_status=$?
  wait $second || second_status=$?
  statuses="$first_status $second_status"
}

# try <once|run> <recipe> <array of the job's variables> <command>...: the first host succeeds in
# one night, and fails in another.
try() {
  local recipe=$2 outcome statuses complete="first half second half"
  local -n variables=$3
  local -A wanted_statuses=([succeeds]="0 0" [fails]="3 0")
  local -A wanted_uploads=([succeeds]=$complete [fails]=$complete)
  [[ $1 == once ]] || wanted_uploads[succeeds]+=$'\n'$complete
  for outcome in succeeds fails; do
    night $outcome "${@:4}"
    local what="$recipe, the first host $outcome"
    expect "$what: statuses" "$statuses" "${wanted_statuses[$outcome]}"
    expect "$what: uploads" "$(cat uploads)" "${wanted_uploads[$outcome]}"
    expect "$what: output" "$(cat mail)" ""
    expect "$what: the job's variables" "$(sort -u variables)" \
      "$(printf '%s\n' "${variables[@]}" | sort | xargs)"
  done
}

# as_cron <lines>: runs the job of lines that are pasted below the variables of a host's crontab.
as_cron() {
  local line variables=("${on_host[@]}")
  while read -r line; do
    if [[ $line =~ ^[A-Z_]+= ]]; then
      variables+=("$line")
    else
      env -i "${variables[@]}" /bin/sh -c "$(sed -E 's/^([^ ]+ +){5}//' <<<"$line")" || return
    fi
  done <<<"$1"
}

# as_systemd <unit>: runs a unit to which the job has added its variables with Environment=. Like
# systemd, it uses no shell, and expands a variable inside a word only if the name has braces.
as_systemd() {
  local key value words credentials variables=("${on_host[@]}")
  credentials=$(mktemp -d -p "$folder")
  while IFS='=' read -r key value; do
    case $key in
      LoadCredential) cp "${value#*:}" "$credentials/${value%%:*}" ;;
      EnvironmentFile) variables+=("$(xargs <"$value")") ;; # which overrides Environment=
      ExecStart)
        read -ra words <<<"${value//\$\{CREDENTIALS_DIRECTORY\}/$credentials}"
        env -i "${variables[@]}" CREDENTIALS_DIRECTORY="$credentials" "${words[@]}" || return
        ;;
    esac
  done <<<"$1"
}

# Like Docker, this mock passes on only the variables that -e names.
mkdir "$folder/own"
program own/docker <<END
#!/bin/bash
variables=(${in_container[*]@Q})
[[ \$1 == exec ]] || exit 125
while shift && [[ \$1 == -e ]]; do shift && variables+=("\$1=\${!1}"); done
exec env -i "\${variables[@]}" "\${@:2}"
END

# The crontab in the first comment of an example.
crontab_of() { sed -n 's/^#   //p' "$project/examples/cron/$1" | with_test_paths; }
for name in record_run.sh export_locks.sh; do
  with_test_paths <"$project/examples/cron/$name" | program $name
done

crontab=$(block command.md text '* * *')
period_line=$(block command.md sh --every)
readme_line=$(block ../README.md text 'redis-lock once')
manual_line=$(grep -F '* * *' "$project/tools/redis-lock/redis-lock.1" | with_test_paths)
docker_line=$(block command.md text 'docker exec')
recorded_line=$(crontab_of record_run.sh)
exported_line=$(crontab_of export_locks.sh)
unit=$(block command.md ini '[Service]')
worker_unit=$(with_test_paths <"$project/examples/systemd/worker.service")
block command.md sh /deploy-steps | program deploy
by_hand=$(block command.md sh 'redis-lock list')
on_marker=$(block command.md text 'stored by:' | sed -n 's/^\$ //p')

# Prints the CronJob's variables and command, and mounts its secret, whose key "uri" is a bare URI.
mapfile -t cron_job < <(block command.md yaml 'kind: CronJob' | /usr/bin/python3 -c '
import os, pathlib, sys, yaml
pod = yaml.safe_load(sys.stdin)["spec"]["jobTemplate"]["spec"]["template"]["spec"]
(container,) = pod["containers"]
secrets = [volume["name"] for volume in pod.get("volumes", [])
           if "secretName" in volume.get("secret", {})]
for mount in container.get("volumeMounts", []):
    assert mount["name"] in secrets, mount
    os.mkdir(mount["mountPath"])
    pathlib.Path(mount["mountPath"], "uri").write_text(os.environ["REDIS_URL"])
for variable in container.get("env", []):
    print(variable["name"] + "=" + os.environ["REDIS_URL"])
print(*container["command"], sep="\n")')
mapfile -t entry_point < <(block command.md dockerfile ENTRYPOINT | cut -d' ' -f2- | jq -r '.[]')

# The lease and the period that the manual gives a daily job.
lease_seconds=$(grep -oP -e '--expire \K[0-9]+(?=s)' "$project/docs/deploying.md")
period_hours=$(grep -oP '[0-9]+(?=h. for a daily job)' "$project/docs/command.md")

# expect_time_left <what> <milliseconds found> <seconds wanted>: allows 10 s for a busy machine.
expect_time_left() {
  (($2 > ($3 - 10) * 1000 && $2 <= $3 * 1000)) || expect "$1" "$2 ms" "$3 s"
}

# try_nightly <recipe> <array of the job's variables> <command>...: also expects that Redis sees the
# name $job_name, the lease and the period. Hosts with different recipes then share one job.
try_nightly() {
  try once "$@"
  expect "$1: marker" "$(redis keys 'once:*')" "once:$job_name"
  expect_time_left "$1: period" "$(redis pttl "once:$job_name")" $((period_hours * 3600 - 120))
  expect_time_left "$1: lease" "$lease_ms" "$lease_seconds"
}

cd "$folder"
job_name=import # the container has another job
try_nightly "docker exec" in_container as_cron "$docker_line"
job_name=nightly-report
try_nightly "Once in a period" in_container env -i "${in_container[@]}" /bin/sh -c "$period_line"
try_nightly "README" on_host as_cron "0 3 * * * $readme_line"
try_nightly "manual page" on_host as_cron "$manual_line"
try_nightly "record_run.sh" on_host as_cron "$recorded_line"
try_nightly "systemd" on_host as_systemd "$unit"
try_nightly "CronJob" in_container env -i "${in_container[@]}" "${cron_job[@]}"
try run "worker.service" on_host as_systemd "$worker_unit"
try run "entry point" in_container env -i "${in_container[@]}" "${entry_point[@]}"
try run "wrapper" on_host as_cron "0 3 * * * $folder/deploy"
try_nightly "cron" on_host as_cron "$crontab"

# Commands by hand reach the server of the recipes, although the shell has another REDIS_URL. The
# marker is the one that the recipe for cron has just stored.
paste_by_hand() { env -i "${in_container[@]}" /bin/sh -c "$1" 2>&1 </dev/null || true; }
expect "the marker, by hand" "$(paste_by_hand "$on_marker" | sed -n '1p; $p' | xargs)" \
  "name: nightly-report nightly-report may run again"
redis set lock:migration some-holder >/dev/null
expect "list and show, by hand" "$(paste_by_hand "$(head -n 2 <<<"$by_hand")" | grep -c some-holder)" 2
paste_by_hand "$(tail -n 1 <<<"$by_hand") --yes" >/dev/null
expect "the lock after a reset by hand" "$(redis exists lock:migration)" 0

redis client pause 2500 >/dev/null
expect "cron, while Redis hangs" "$(as_cron "$crontab" 2>&1)" ""

expect "record_run.sh with an unknown option" \
  "$(./record_run.sh --every 1h name true 2>&1 | cut -d' ' -f1)" usage:

# exports_lock <what> <crontab>
exports_lock() {
  rm -f redis_lock.prom
  redis set lock:exported some-holder >/dev/null
  as_cron "$2" || true
  expect "$1" "$(cat redis_lock.prom)" 'redis_lock_held{name="exported"} 1'
}
exports_lock "export_locks.sh" "$exported_line"

# The crontab's time limit, shortened here, ends a run although the URI has a long retry_for.
redis client pause 2500 >/dev/null
status=0
as_cron "${exported_line/timeout 50/timeout 0.2}" || status=$?
expect "status of export_locks.sh while Redis hangs" $status 124

((failures == 0))
