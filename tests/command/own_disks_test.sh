#!/usr/bin/env bash
# Packs, uploads and cleans up a backup on two hosts that have their own disks, with the cron line
# of docs/command.md. As "Which jobs can be locked" warns, three locked jobs can lose the backup in
# silence. One locked script cannot. recipes_test.sh runs this script.
set -euo pipefail

# shellcheck source=tests/command/expect.sh
source "$(dirname "$0")/expect.sh"
# shellcheck source=tests/command/recipe_files.sh
source "$(dirname "$0")/recipe_files.sh"

cron_line=$(block command.md text '* * *' | sed -E 's/^([^ ]+ +){5}//')

# A host's folder is its disk. Only the folders "data" and "remote" are shared. The upload fails on
# a host that has the file "offline".
pack='tar -cf spool/backup.tar -C .. data'
upload='[ ! -e offline ] && cp -R spool/. ../remote'
clean='rm -f spool/*'
program pack <<<"#!/bin/sh"$'\n'"$pack"
program upload <<<"#!/bin/sh"$'\n'"$upload"
program clean <<<"#!/bin/sh"$'\n'"$clean"
program backup <<<"#!/bin/sh"$'\n'"$pack && $upload && $clean"

begin_night() {
  redis flushall >/dev/null
  rm -rf first second remote
  mkdir -p first/spool second/spool remote
  : >mail
}

# give <job> <host>: starts the job, under its own name, on both hosts. This host starts first, and
# so gets the run. The file "mail" receives the hosts' output, and each status other than 0.
give() {
  local host other=first
  local line=${cron_line/"nightly-report -- $folder/report"/"$1 -- $folder/$1"}
  [[ $2 == second ]] || other=second
  for host in "$2" "$other"; do
    env -i -C "$host" PATH=/usr/bin:/bin "$own_uri" /bin/sh -c "$line" </dev/null &>>mail ||
      echo "$host: status $?" >>mail
  done
}

# Prints the folders that have a backup of the data, or "lost" if there are none.
folders_with_backup() {
  local archive folders=()
  for archive in {first/spool,second/spool,remote}/backup.tar; do
    if [[ -e $archive && $(tar -xOf "$archive" data/orders) == 4711 ]]; then
      folders+=("${archive%/*}")
    fi
  done
  echo "${folders[*]:-lost}"
}

cd "$folder"
mkdir data
echo 4711 >data/orders

# Each row has the hosts that pack, upload and clean up, and then the folders with the backup.
while read -r packs uploads cleans wanted; do
  begin_night
  give pack "$packs"
  give upload "$uploads"
  give clean "$cleans"
  what="three jobs, on the hosts $packs, $uploads and $cleans"
  expect "$what: backup" "$(folders_with_backup)" "$wanted"
  expect "$what: mail" "$(cat mail)" ""
done <<'END'
first  first  first   remote
first  first  second  first/spool remote
first  second first   lost
first  second second  first/spool
second first  first   second/spool
second first  second  lost
second second first   second/spool remote
second second second  remote
END

for host in first second; do
  begin_night
  give backup $host
  expect "one script, on the $host host: backup" "$(folders_with_backup)" remote
  expect "one script, on the $host host: mail" "$(cat mail)" ""
done

begin_night
touch first/offline
give backup first
expect "one script, after a failed upload: backup" "$(folders_with_backup)" "first/spool remote"
expect "one script, after a failed upload: mail" "$(cat mail)" "first: status 1"

((failures == 0))
