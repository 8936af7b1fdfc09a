#!/usr/bin/env bash
# The manual's steps for an installation build only what they install. A program of one line replaces
# each source file, so the builds take no time.
#   install_steps_test.sh <folder of the project> <directory to work in> <1 if the command can be built, or 0>
#                         <option of cmake>...
set -euo pipefail
# shellcheck source=tests/package/checks.sh
source "$(dirname "$0")/checks.sh"

project=$1 work=$2 has_command=$3
shift 3
options=("$@")

rm -rf "$work"
mkdir -p "$work"
cd "$work"
echo 'int main() {}' >short.cpp
cat >launcher <<'END'
#!/usr/bin/env bash
exec "${@:1:$#-1}" "${0%/*}/short.cpp" # the source file is the last argument
END
chmod +x launcher

# names_in <folder>: prints the names of the libraries and the command that are in the folder.
names_in() {
  find "$1" -type f \( -name 'libredis_lock*.a' -o -name redis-lock -executable \) -printf '%f\n' | sort | xargs
}

# follow <page> <heading> <built> <installed>: runs the section's commands for the folder
# build/install, and checks which libraries and programs they build and install.
follow() {
  local page=$1 heading=$2 words
  rm -rf prefix
  [[ ! -e build/install ]] || cmake --build build/install --target clean
  while read -ra words; do
    case ${words[1]} in
      -B) words+=(-S "$project" "${options[@]}" "-DCMAKE_CXX_COMPILER_LAUNCHER=$work/launcher") ;;
      --install) words+=(--prefix "$work/prefix") ;;
    esac
    "${words[@]}" >log 2>&1 </dev/null || fail "$(<log)"
  done < <(sed -n "/^## $heading\$/,/^## /p" "$project/$page" | grep -o '^cmake [^#]*build/install[^#]*')
  [[ -d prefix ]] || fail "$page installs nothing under \"$heading\""
  [[ $(names_in build) == "$3" ]] || fail "$page builds \"$(names_in build)\", not \"$3\""
  [[ $(names_in prefix) == "$4" ]] || fail "$page installs \"$(names_in prefix)\", not \"$4\""
}

follow docs/install.md "An installed copy, with CMake" "" ""
follow README.md Install libredis_lock_compiled.a libredis_lock_compiled.a
if ((has_command)); then
  library=libredis_lock_compiled.a
  if [[ -e build/install/redis_lock_compiled_tls.pc ]]; then library=libredis_lock_compiled_tls.a; fi
  follow docs/install.md "The redis-lock command" "$library redis-lock" redis-lock
fi
