#!/usr/bin/env bash
# Checks the systemd units of a folder and of the pages with "systemd-analyze verify". In a page, a
# unit is a block of the language "ini", whose first line is a comment with the name of its file.
#   units_test.sh <folder> <page>...
set -euo pipefail

if ! command -v systemd-analyze >/dev/null; then
  echo "Skipped: systemd-analyze is missing (Debian: systemd)"
  exit 77
fi
folder=$(mktemp -d)
trap 'rm -r "$folder"' EXIT

fail() {
  echo "$1" >&2
  exit 1
}

# is_valid <file>: systemd only warns of an unknown directive or a bad value, so any message that
# names the unit is a failure. Messages about this machine's own units are not.
is_valid() {
  local messages status=0
  messages=$(systemd-analyze verify --man=no "$1" 2>&1) || status=$?
  echo "${1##*/}: ${messages:-no messages}"
  [[ $status == 0 && $messages != *"${1##*/}"* ]]
}

cp "$1"/* "$folder"
awk -v folder="$folder" '
  /^ *```/ { unit = "" }
  unit { print >unit }
  /^ *```ini$/ {
    getline
    if ($1 != "#" || NF != 2) { print FILENAME ":" FNR ": the unit has no name"; exit 1 }
    unit = folder "/" $2
    ++count
  }
  END { if (!count) { print "The pages have no units"; exit 1 } }' "${@:2}"
# systemd checks that the program exists, but redis-lock need not be installed.
sed -i 's|=/usr/local/bin/redis-lock |=/bin/true |' "$folder"/*

for unit in "$folder"/*; do
  is_valid "$unit" || fail "systemd does not accept ${unit##*/}."
  # Without that order, a reboot stops the network before the unit can release its lock.
  [[ $unit != *.service ]] || grep -q '^After=.*network-online\.target' "$unit" ||
    fail "${unit##*/} is not ordered after the network."
done

printf '%s\n' '[Service]' ExecStart=/bin/true KillMod=mixed >"$folder/misspelt.service"
if is_valid "$folder/misspelt.service"; then fail "This test overlooks a misspelt directive."; fi
