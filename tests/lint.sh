#!/usr/bin/env bash
# Checks the format of all C++ files with clang-format, and all headers with clang-tidy. It also
# checks the runner in tests/mistakes with clang-tidy, mypy and flake8:
#   tests/lint.sh          reports problems, and changes nothing
#   tests/lint.sh --fix    corrects the format
# The script needs no build. On Debian 12, it first installs missing packages (as root, or through
# sudo). .clang-tidy lists the checks, and explains why some are disabled.
#
# The results depend on the version of the tools. If the expected version is missing, the script
# says so and exits with status 77, which CTest reports as skipped.
set -euo pipefail

cd "$(dirname "$0")/.."
version=14  # Debian 12
source tests/support/common.sh
install_missing clang-format clang-tidy libhiredis-dev libasio-dev libgtest-dev mypy flake8

# of_version <program>: prints the command that runs the expected version of the program.
of_version() {
  local name
  for name in "$1-$version" "$1"; do
    if "$name" --version 2>/dev/null | grep -q "version $version\."; then
      echo "$name"
      return
    fi
  done
  echo "Skipped: the form of this project is that of $1 $version, and here is $("$1" --version | grep version)" >&2
  return 77
}
clang_format=$(of_version clang-format)
clang_tidy=$(of_version clang-tidy)

form=(--dry-run -Werror)
if [[ ${1:-} == --fix ]]; then
  form=(-i)
elif (($# > 0)); then
  echo "usage: tests/lint.sh [--fix]" >&2
  exit 64
fi
heading "clang-format"
find include tests examples tools \( -name '*.hpp' -o -name '*.cpp' \) -print0 | xargs -0 "$clang_format" "${form[@]}"
echo "clean"

# One file includes every header, so that shared includes are parsed only once. C++20 enables the
# overloads with std::stop_token. Two headers are left out: src.hpp needs
# REDIS_LOCK_SEPARATE_COMPILATION, and boost_asio.hpp conflicts with asio.hpp.
heading "clang-tidy"
folder=$(mktemp -d)
trap 'rm -r "$folder"' EXIT
(cd include && find . -name '*.hpp' ! -name src.hpp ! -name boost_asio.hpp | sort | sed 's|^\./\(.*\)|#include <\1>|') >"$folder/every_header.cpp"
if ! "$clang_tidy" --quiet --config-file=.clang-tidy --warnings-as-errors='*' \
  --header-filter='include/redis_lock/|tests/mistakes/' "$folder/every_header.cpp" tests/mistakes/listener.cpp \
  -- -std=c++20 -Iinclude 2>"$folder/counts"; then
  cat "$folder/counts" >&2
  exit 1
fi
echo "clean"  # the file "counts" only counts warnings in third-party headers

# Debian's modules belong to Debian's interpreter, which need not be the first python3 on the PATH.
heading "mypy and flake8"
/usr/bin/python3 -m mypy --strict --no-error-summary --cache-dir=/dev/null tests/mistakes
/usr/bin/python3 -m flake8 --max-line-length=100 tests/mistakes
echo "clean"
