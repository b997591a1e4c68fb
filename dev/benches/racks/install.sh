#!/usr/bin/env bash
# Unpacks Debian 13's Slurm 24.11 into a chroot, and builds the virtual clock and the client for it.
# Usage: dev/benches/racks/install.sh [DIRECTORY]    (default: $ROWEN_CI_CACHE/racks-slurm)
#
# Needs root, gcc, and Debian 12 or later on x86-64. It installs no package on the host, and starts no service.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
root=$(realpath --canonicalize-missing "${1:-${ROWEN_CI_CACHE:-/tmp/rowen-ci-cache}/racks-slurm}")
plugins=/usr/lib/x86_64-linux-gnu/slurm-wlm

# Creates the files that the packages' installation scripts would create.
configure() {
  mkdir -p dev tmp
  for directory in bin lib lib64; do
    ln -sfn "usr/$directory" "$directory"
  done
  ln -sfn slurmctld-wlm usr/sbin/slurmctld
  [[ -e dev/null ]] || mknod dev/null c 1 3
  [[ -e dev/urandom ]] || mknod dev/urandom c 1 9
  echo root:x:0:0::/:/bin/sh >etc/passwd
  echo root:x:0: >etc/group
  # slurmctld listens on the address of the host name.
  echo "127.0.0.1 localhost $(hostname)" >etc/hosts
  echo "hosts: files" >etc/nsswitch.conf
  # Slurm checks that its power-saving and mail programs are executable, but never runs them here.
  install /dev/null usr/bin/true
}

build() {
  gcc -O2 -Wall -shared -fPIC -o clock.so "$here/clock.c"
  # With libslurm instead of libslurmfull, the plugin cred/none lacks a symbol.
  gcc -O2 -Wall -I usr/include -o client "$here/client.c" -L ".$plugins" -lslurmfull \
    "-Wl,--allow-shlib-undefined,-rpath,$plugins"
}

((EUID == 0)) || { echo "error: $0 creates a chroot; run it as root" >&2; exit 1; }
mkdir -p "$root"
cd "$root"
[[ -e unpacked ]] || "$here/../../testbed/unpack_debian_13.sh" . slurmctld libslurm-dev
configure
build
