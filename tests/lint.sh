#!/usr/bin/env bash
# Checks the format of all C++ files with clang-format, and their timed waits with
# lint_timed_waits.py. Lints every file of the project that not_linted.txt does not list: C++ with
# clang-tidy, shell scripts with shellcheck, and Python with flake8. mypy checks those Python files
# that are outside tests/ or in tests/mistakes.
#   tests/lint.sh          reports problems, and changes nothing
#   tests/lint.sh --fix    corrects the format
# The script needs no build. On Debian 12, it first installs missing packages (as root, or through
# sudo). .clang-tidy lists the checks, and explains why some are disabled. This script disables a few
# more for the tests or for the library.
set -euo pipefail

cd "$(dirname "$0")/.."
# shellcheck source=tests/support/common.sh
source tests/support/common.sh
cmake/check_toolchain.sh g++
install_missing clang-22 clang-format-22 clang-tidy-22 libhiredis-dev libasio-dev libgtest-dev \
  libgmock-dev catch2 libboost-dev libcli11-dev libcpp-httplib-dev libseccomp-dev libsqlite3-dev \
  libpq-dev libmariadb-dev libssl-dev nlohmann-json3-dev mypy flake8 shellcheck

form=(--dry-run -Werror)
if [[ ${1:-} == --fix ]]; then
  form=(-i)
elif (($# > 0)); then
  echo "usage: tests/lint.sh [--fix]" >&2
  exit 64
fi

# Prints the files of the project, including those that are not committed yet.
project_files() {
  if [[ -e .git ]] && git rev-parse 2>/dev/null; then
    git -c core.quotePath=false ls-files --cached --others --exclude-standard
  else
    find . \( -path ./build -o -name .git \) -prune -o -type f -printf '%P\n'
  fi
}

# language_of <file>: prints c++, python, shell or nothing, by the file's name or its first line.
language_of() {
  local first_line=
  [[ -f $1 ]] || return 0
  read -r -n 100 first_line <"$1" || true
  if [[ $1 =~ \.([ch]|[chit]pp|cc|hh|[ch]xx|inl)$ ]]; then
    echo c++
  elif [[ $1 == *.py || $first_line == '#!'*python* ]]; then
    echo python
  elif [[ $1 =~ \.(ba)?sh$ || $first_line =~ ^#!.*[/\ ](ba|da)?sh($|\ ) ]]; then
    echo shell
  fi
}

cxx_files=() sources=() scripts=() modules=() typed_modules=()
while read -r file; do
  language=$(language_of "$file")
  if [[ $language == c++ ]]; then cxx_files+=("$file"); fi
  if [[ -z $language ]] || grep -qxF "$file" tests/not_linted.txt; then continue; fi
  case $language:$file in
    c++:include/redis_lock/*.hpp | c++:tests/mistakes/listener.cpp | c++:tests/mistakes/switches.hpp) ;;  # see below
    c++:*) sources+=("$file") ;;
    shell:*) scripts+=("$file") ;;
    python:tests/mistakes/*) modules+=("$file") typed_modules+=("$file") ;;
    python:tests/*) modules+=("$file") ;;
    python:*) modules+=("$file") typed_modules+=("$file") ;;
  esac
done < <(project_files)

heading "clang-format"
clang-format-22 "${form[@]}" "${cxx_files[@]}"
echo "clean"

heading "timed waits"
tests/lint_timed_waits.py "${cxx_files[@]}"
echo "clean"

heading "shellcheck"
shellcheck --external-sources --source-path=SCRIPTDIR "${scripts[@]}"
echo "clean"

# Debian's modules belong to Debian's interpreter, which need not be the first python3 on the PATH.
heading "mypy and flake8"
/usr/bin/python3 -m mypy --strict --no-error-summary --cache-dir=/dev/null --scripts-are-modules \
  "${typed_modules[@]}"
/usr/bin/python3 -m flake8 --max-line-length=100 "${modules[@]}"
echo "clean"

folder=$(mktemp -d)
trap 'rm -r "$folder"' EXIT

# tidy <argument>...: runs clang-tidy. Its error output is shown only after a failure, because it
# otherwise only counts the warnings in third-party headers.
tidy() {
  local counts=$folder/counts.$BASHPID
  clang-tidy-22 --quiet --config-file=.clang-tidy --warnings-as-errors='*' \
    --extra-arg=-std=c++23 --extra-arg="$(libstdcxx_option)" "$@" 2>"$counts" || {
    cat "$counts" >&2
    return 1
  }
}

# The files outside include/ see the library as system headers, which the checks skip. Parsing those
# and GoogleMock would still take most of the time, so they are precompiled. A text that needs
# neither does without the precompiled header, which takes seconds to read.
with_library=(-isystem include -DREDIS_LOCK_SEPARATE_COMPILATION)
precompile() {
  printf '#include <%s>\n' gmock/gmock.h filesystem fstream future random redis_lock/redis_lock.hpp \
    redis_lock/detail/client/client_state.hpp >"$folder/shared.hpp"
  tests/support/clang++ -std=c++23 "${with_library[@]}" -DREDIS_LOCK_TLS -fpch-instantiate-templates \
    -c "$folder/shared.hpp" -o "$folder/shared.pch"
}

mapfile -t path_macros < <(grep -rhoE --include=CMakeLists.txt '[A-Z_]+=\\?"' tests | sed 's/\(.*\)=.*/-D\1=""/' | sort -u)

# tidy_text <checks> <text> <file>...: checks a text that contains or includes these files of one
# folder, and reports findings only in them. <checks> changes the list in .clang-tidy. If a file
# names REDIS_LOCK_TLS, the text is also checked without that macro. The macros through which CMake
# passes paths to the tests get empty values.
tidy_text() {
  local checks=$1 text=$2 IFS='|' arguments precompiled=()
  shift 2
  if [[ $1 == tests/* ]]; then  # these checks give only noise in tests
    checks+=,-concurrency-mt-unsafe,-cert-err33-c,-modernize-avoid-c-arrays,-modernize-use-nodiscard
    checks+=,-modernize-use-ranges,-modernize-use-std-print
  fi
  arguments=(--checks="$checks" --header-filter="($*)$" "$text" -- -xc++
    -iquote "${1%/*}" -Itests "${with_library[@]}" "${path_macros[@]}"
    -isystem /usr/include/postgresql -isystem /usr/include/mariadb)
  if grep -qE '^#include (<redis_lock/|<g(test|mock)/|")' "$text"; then
    precompiled=(-include-pch "$folder/shared.pch")
  fi
  tidy "${arguments[@]}" -DREDIS_LOCK_TLS "${precompiled[@]}" || return
  if grep -q REDIS_LOCK_TLS "$@"; then tidy "${arguments[@]}"; fi
}

# tidy_together <file>...: checks files of one folder as one text, because most of the time goes
# into the headers that they share. Each file alone then gets only the few checks that cannot judge
# it as part of a larger text, if it has what they look at: a using-declaration, a namespace alias or
# an #if. If the text fails, each file gets all checks, which gives the right line numbers.
tidy_together() {
  local checks='-clang-analyzer-*' joined=$folder/joined_$BASHPID.cpp alone=("$@") file status=0
  if (($# > 1)); then
    for file in "$@"; do
      if [[ $file == *.hpp ]]; then echo "#include \"${file##*/}\""; else cat "$file"; fi
    done >"$joined"
    if tidy_text "$checks" "$joined" "$@" &>/dev/null; then
      checks='-*,misc-unused-alias-decls,misc-unused-using-decls,readability-redundant-preprocessor'
      mapfile -t alone < <(grep -lE '\busing [^=]*::[^=]*$|\bnamespace \w+ =|^ *# *if' "$@")
    else
      echo "The files of ${1%/*} have a finding, or define the same name. Checking each alone."
    fi
  fi
  for file in "${alone[@]}"; do tidy_text "$checks" "$file" "$file" || status=$?; done
  return $status
}

# Checks the library's headers. They avoid some range algorithms, because each user's file pays for
# the concepts of each further type of container.
tidy_library() {
  local checks=--checks=-modernize-use-ranges status=0
  # One file includes every header, so that shared includes are parsed only once. Two headers are left
  # out: src.hpp needs REDIS_LOCK_SEPARATE_COMPILATION, and boost_asio.hpp conflicts with asio.hpp.
  (cd include && find . -name '*.hpp' ! -path ./redis_lock/src.hpp ! -path ./redis_lock/boost_asio.hpp |
    sort | sed 's|^\./\(.*\)|#include <\1>|') >"$folder/every_header.cpp" || return
  tidy "$checks" --header-filter='include/redis_lock/|tests/mistakes/' "$folder/every_header.cpp" \
    tests/mistakes/listener.cpp -- -Iinclude -DREDIS_LOCK_TLS || status=$?
  # Only the headers that name REDIS_LOCK_TLS have other code without that macro.
  grep -rl REDIS_LOCK_TLS include | sort |
    sed 's|^include/\(.*\)|#include <\1>|' >"$folder/without_tls.cpp" || return
  tidy "$checks" "$folder/without_tls.cpp" -- -Iinclude || status=$?
  return $status
}

# in_background <command>...: waits for a free processor, and starts the command. A file in
# $unfinished stands for the command until it has succeeded.
unfinished=$folder/unfinished
mkdir "$unfinished"
in_background() {
  local mark
  mark=$(mktemp -p "$unfinished")
  while (($(jobs -pr | wc -l) >= $(nproc))); do wait -n || true; done
  { "$@" && rm "$mark"; } &
}

# The files *_test.cpp and *.hpp of a folder form one group, and each other file its own.
heading "clang-tidy"
declare -A files_of
for file in "${sources[@]}"; do
  group=$file
  if [[ $file == *_test.cpp || $file == *.hpp ]]; then group=${file%/*}; fi
  files_of[$group]+=$file$'\n'
done
in_background tidy_library
precompile
for group in "${files_of[@]}"; do
  mapfile -t files < <(printf %s "$group")
  in_background tidy_together "${files[@]}"
done
wait
[[ -z $(ls "$unfinished") ]]
echo "clean"
