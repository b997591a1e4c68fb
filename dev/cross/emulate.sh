#!/usr/bin/env bash
# Builds Rowen for 64-bit Arm, and runs a job with it under QEMU's user-mode emulation. Usage: dev/cross/emulate.sh
#
# Needs micromamba. The agent starts its own binary again for each task, so the kernel must start the emulator. The
# script registers it in a private user namespace, which needs Linux 6.7.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/needs.sh
. tests/needs.sh
cache=${ROWEN_CI_CACHE:-/tmp/rowen-ci-cache}/cross
rowen=$cache/target/aarch64-unknown-linux-gnu/debug/rowen
qemu=$cache/qemu/bin/qemu-execve-aarch64

if [[ ${1:-} != --inside ]]; then
  private=(unshare --user --map-root-user --mount)
  if ! "${private[@]}" mount -t binfmt_misc none /proc/sys/fs/binfmt_misc; then
    echo "!!! SKIPPED binfmt: this kernel has no binfmt_misc in user namespaces" >&2
    exit 0
  fi
  # Debian 12 has QEMU 7, which rejects the PR_SET_CHILD_SUBREAPER call of the shim.
  [[ -x $qemu ]] || conda_create "$cache/qemu" qemu-execve-aarch64=10
  dev/cross/cargo.sh build --locked --package rowen
  exec "${private[@]}" dev/cross/emulate.sh --inside
fi

# shellcheck source=tests/checks.sh
. tests/checks.sh
work=$(mktemp -d)
sysroot=$(echo "$cache"/rust-*/aarch64-conda-linux-gnu/sysroot)
ln -sf "$cache"/rust-*/lib/gcc/aarch64-conda-linux-gnu/*/libgcc_s.so.1 "$sysroot/lib64"
# Shims start with an empty environment, so QEMU_LD_PREFIX would not reach them.
printf '#!/bin/sh\nexec %q -L %q "$@"\n' "$qemu" "$sysroot" >"$work/qemu"
chmod +x "$work/qemu"
mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
# Byte 18 of an ELF file is its machine type.
printf '%s' ":aarch64:M:18:\\xb7\\x00::$work/qemu:" >/proc/sys/fs/binfmt_misc/register

"$rowen" dev --nodes 2 --data "$work/data" --listen 127.0.0.1:0 --node-lease-ms 60000 --ready-file "$work/ready" &
cluster=$!
trap 'kill $cluster; wait $cluster; rm -rf "$work"' EXIT
await addr cat "$work/ready"
ROWEN_ADDR=$(python3 -c 'import json, sys; print(json.load(sys.stdin)["addr"])' <"$work/ready")
export ROWEN_ADDR

check "the binary is for Arm" 1 "$("$rowen" version -o json | grep -c aarch64)"
# shellcheck disable=SC2016 # The tasks expand the variable.
output=$("$rowen" submit --follow --timeout 1m --workers 2 --gpus 8 -- sh -c 'echo "ran on $ROWEN_NODE"')
check "a job runs on both nodes" 2 "$(grep -c 'ran on node[12]$' <<<"$output")"
((failed == 0))
