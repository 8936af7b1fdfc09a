#!/usr/bin/env bash
# module_test.sh <GNU or Clang> <compiler command>...: std::scoped_lock acquires locks in order, also
# in a file that includes none of our headers, and only imports a module whose type has a lock.
# Only our specialisation calls lock_in_order(). The standard class calls std::lock().
set -euo pipefail

for_module=(-fmodules) for_importer=(-fmodules)
if [[ $1 == Clang ]]; then
  for_module=(-fmodule-output=bank.pcm -x c++-module) for_importer=(-fmodule-file=bank=bank.pcm)
fi
compile=("${@:2}")
folder=$(mktemp -d)
trap 'rm -r "$folder"' EXIT
cd "$folder"

cat >bank.cpp <<'END'
module;
#include <redis_lock/lock.hpp>
export module bank;
export struct Account {
  redis_lock::Lock lock;
};
END
cat >transfer.cpp <<'END'
#include <mutex>
import bank;
void transfer(Account& from, Account& to) { const std::scoped_lock both{from.lock, to.lock}; }
END
"${compile[@]}" "${for_module[@]}" -c bank.cpp
"${compile[@]}" "${for_importer[@]}" -c transfer.cpp
nm --demangle transfer.o | grep 'redis_lock::detail::lock_in_order(' || {
  echo "The importer has got the standard std::scoped_lock"
  exit 1
}
