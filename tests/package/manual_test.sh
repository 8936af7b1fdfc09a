#!/usr/bin/env bash
# Checks the manual of an installed copy: it has the pages that the headers cite and the examples,
# its scripts are executable, and its links work, also those of a compressed changelog.
#   manual_test.sh <prefix> <name of the folder in share/doc>
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/package/checks.sh
source "$here/checks.sh"

project=$here/../..
manual=$1/share/doc/$2

cited=$(grep -rhoE 'docs/[a-z/-]+\.md' "$project/include" | sort -u)
examples=$(cd "$project" && find examples -type f ! -name '.*' \
  ! -name CMakeLists.txt ! -name snippets.cmake ! -name quickstart.sh)
for file in README.md CHANGELOG.md $cited $examples; do
  [[ -s $manual/$file ]] || fail "$file is not in $manual"
  [[ $file != *.sh || -x $manual/$file ]] || fail "$manual/$file is not executable"
done

mapfile -t pages < <(find "$manual" -name '*.md' -o -name changelog.gz)
python3 "$here/../docs/check_links.py" "${pages[@]}"

# Links become plain text only if their targets are not installed.
grep -qF '](../examples/planned_failover.sh)' "$manual/docs/failover.md" ||
  fail "the link to planned_failover.sh is gone"
if [[ $2 == redis-lock ]]; then
  grep -qF '/man1/redis-lock.1' "$manual/docs/command.md" || fail "the manual page has no link"
else
  grep -qF '/redis_lock/lock.hpp)' "$manual/docs/api.md" || fail "the headers have no links"
fi
