# Functions that unpack packages and systems of other Debian releases, without installing anything
# on this machine. Source this file.

# Prints the Debian mirror that this machine uses, however it is configured: apt says where it would fetch the index of
# "main" from. With the argument -security, prints the mirror of the security updates.
debian_mirror() {
  local codename
  codename=$(. /etc/os-release && echo "${VERSION_CODENAME:-}")
  apt-get update --print-uris |
    sed -nE "s#^'(.*)/dists/($codename|stable)${1-}/main/binary-.*#\\1#p" | sed -n 1p | grep . || {
    echo "$0: apt has no source for \"$codename${1-} main\" that would say which Debian mirror to use" >&2
    return 1
  }
}

# make_system <suite> <folder> [<command>...]: makes a minimal Debian in which no package starts a service. The command
# runs debootstrap. Needs common.sh, too.
make_system() {
  local suite=$1 system=$2 mirror
  shift 2
  mirror=$(debian_mirror) || return
  logged debootstrap "$@" debootstrap --variant=minbase "$suite" "$system" "$mirror" || return
  printf '#!/bin/sh\nexit 101\n' >"$system/usr/sbin/policy-rc.d"
  chmod +x "$system/usr/sbin/policy-rc.d"
  # Debian's installer writes this file, but debootstrap does not.
  [[ -e $system/etc/hosts ]] || echo "127.0.0.1 localhost" >"$system/etc/hosts"
}

# lend_programs <prefix> <name>...: mounts a folder of this machine into $system, read-only and at the same path, and adds
# it to the array `mounts`. Puts the named programs of this machine's PATH into the system's /usr/local/bin.
lend_programs() {
  local prefix=$1 name program
  shift
  if [[ $prefix == /usr || $prefix == /usr/local ]]; then
    echo "$1 in $prefix cannot be lent: it must be installed in a folder of its own" >&2
    return 1
  fi
  mkdir -p "$system$prefix"
  mount --bind -o ro "$prefix" "$system$prefix" || return
  mounts+=("$system$prefix")
  for name in "$@"; do
    program=$(realpath "$(type -P "$name")")
    rm -f "$system/usr/local/bin/$name"
    if [[ $program == "$prefix"/* ]]; then
      ln -s "$program" "$system/usr/local/bin/$name"
    elif [[ $program != /usr/bin/* ]]; then
      cp "$program" "$system/usr/local/bin/$name"  # a script that calls the lent program
    fi
  done
}

# Lends this machine's CMake to $system.
lend_cmake() {
  local cmake
  cmake=$(realpath "$(type -P cmake)")
  lend_programs "${cmake%/bin/cmake}" cmake cpack ctest
}

# Lends this machine's g++ to $system, and puts its libraries into the path of the system's dynamic linker.
lend_gcc() {
  local libgcc
  libgcc=$(realpath "$(g++ -print-libgcc-file-name)")
  lend_programs "${libgcc%/lib*/gcc/*}" g++ c++ gcc cc || return
  dirname "$(realpath "$(g++ -print-file-name=libstdc++.so)")" >"$system/etc/ld.so.conf.d/00-toolchain.conf"
  chroot "$system" ldconfig
}

# make_private_apt <folder> <type> "<suite>..." <package>...
#
# Sets `private_apt` to an apt-get that reads the suites (type deb or deb-src), for the architectures of the packages too
# (<name>:<architecture>). It has lists and a cache of its own in <folder>, and the mirror that this machine uses already.
# The system's apt configuration stays as it is.
make_private_apt() {
  local apt=$1 type=$2 suites=$3 mirror suite package architectures
  shift 3
  mirror=$(debian_mirror) || return
  architectures=$(dpkg --print-architecture)
  for package in "$@"; do
    if [[ $package == *:* ]]; then
      architectures+=,${package#*:}
    fi
  done
  rm -rf "$apt"
  mkdir -p "$apt"/{lists/partial,cache/archives/partial,downloads}
  : >"$apt/status"
  for suite in $suites; do
    echo "$type [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $suite main"
  done >"$apt/sources.list"
  private_apt=(apt-get -q
    -o "Dir::Etc::SourceList=$apt/sources.list" -o "Dir::Etc::SourceParts=/dev/null"
    -o "Dir::State::Lists=$apt/lists" -o "Dir::State::Status=$apt/status"
    -o "Dir::Cache=$apt/cache"
    -o "APT::Sandbox::User=$(id -un)"
    -o "APT::Architectures=$architectures")
  "${private_apt[@]}" update
}

# unpack_debian <folder> "<suite>..." <package>...
#
# Downloads the packages (<name>, <name>/<suite> or <name>:<architecture>) and unpacks them under <folder>/root. Does
# nothing where the same has been unpacked before.
unpack_debian() {
  local folder=$1 suites=$2 root package wanted private_apt
  shift 2
  mkdir -p "$folder"
  folder=$(cd "$folder" && pwd)
  root=$folder/root
  wanted="$suites: $*"
  if [[ -e $root/.complete && $(<"$root/.complete") == "$wanted" ]]; then
    return
  fi
  make_private_apt "$folder/apt" deb "$suites" "$@" || return
  rm -rf "$root"
  mkdir -p "$root"
  (cd "$folder/apt/downloads" && "${private_apt[@]}" download "$@") || return
  for package in "$folder"/apt/downloads/*.deb; do
    dpkg -x "$package" "$root" || return
  done
  echo "$wanted" >"$root/.complete"
}

# unpack_compiler <folder> <package>...
#
# Unpacks a cross compiler of Debian 14 (forky) under <folder>/root. Its programs need a newer C library than this machine
# may have, so their libraries are unpacked too, and patchelf makes the programs load those.
unpack_compiler() {
  local folder=$1 root libraries loader program
  shift
  unpack_debian "$folder" forky "$@" binutils-common libc6 libgcc-s1 libgmp10 libisl23 libjansson4 libmpc3 libmpfr6 \
    libsframe3 libstdc++6 libzstd1 zlib1g || return
  root=$(cd "$folder/root" && pwd)
  [[ ! -e $root/.patched ]] || return 0
  libraries=$root/usr/lib/$(g++ -print-multiarch)
  loader=$(find "$libraries" -type f -name 'ld-linux*.so.*')
  while read -r program; do
    patchelf --print-interpreter "$program" &>/dev/null || continue  # a script
    patchelf --set-interpreter "$loader" --force-rpath --set-rpath "$libraries" "$program" || return
  done < <(find "$root/usr" -type f -executable -not -name '*.so*')
  touch "$root/.patched"
}

# unpack_debian_source <folder> <suite> <package>: unpacks its source into <folder>/source, unless it is there.
unpack_debian_source() {
  local folder=$1 private_apt
  [[ ! -e $folder/source ]] || return 0
  mkdir -p "$folder"
  folder=$(cd "$folder" && pwd)
  make_private_apt "$folder/apt" deb-src "$2" || return
  (cd "$folder/apt/downloads" && "${private_apt[@]}" source "$3") || return
  mv "$folder"/apt/downloads/*/ "$folder/source"
}
