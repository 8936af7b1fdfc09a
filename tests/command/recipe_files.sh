# shellcheck shell=bash
# For the tests of the recipes: copies the recipes from the pages into a temporary $folder, which
# takes the place of the folders of a host. Redis is at $REDIS_URL, and the program at $REDIS_LOCK.

project=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
folder=$(mktemp -d)
trap 'rm -r "$folder"' EXIT

# Nothing listens at the job's own URI, so a recipe that locks there fails.
# shellcheck disable=SC2034  # used by the scripts that source this file
own_uri="REDIS_URL=unix://$folder/own.sock?retry_for=0"

redis() { redis-cli -s "${REDIS_URL#unix://}" "$@"; }

# Copies stdin, with the paths and the URI of this test.
with_test_paths() {
  sed "s|redis://locks.internal|$REDIS_URL|; s|/etc/redis-lock|$folder/etc/redis-lock|g
       s|/usr/local/bin|$folder|g; s|/srv/shared|$folder/shared|g; s|/srv/app|$folder|g
       s|/var/lib/prometheus/node-exporter|$folder|g"
}

# block <page in docs/> <language> <text>: prints the first code in this language that has this text.
block() {
  awk -v opening="\`\`\`$2" -v text="$3" '
    $0 == opening { inside = 1; code = ""; next }
    $0 == "```" && inside && index(code, text) { printf "%s", code; found = 1; exit }
    $0 == "```" { inside = 0 }
    inside { code = code $0 "\n" }
    END { exit !found }' "$project/docs/$1" | with_test_paths
}

# program <name>: saves stdin as a program of the recipes.
program() {
  cat >"$folder/$1"
  chmod +x "$folder/$1"
}

ln -s "$REDIS_LOCK" "$folder/redis-lock" # where docs/install.md puts the program
mkdir "$folder/etc"
block command.md text redis://locks.internal >"$folder/etc/redis-lock.env"
