#!/usr/bin/env bash
# Tests the isolation of jobs on real cgroups, with stand-in device files. Usage: tests/isolation/run.sh [METHOD...]
#
# The methods are v1, v2 and mounts. By default, all are tested, which needs a kernel with both cgroup versions. Needs
# root and cc. ROWEN names the binary, and NVML the fake driver from `cargo build -p rowen-agent --examples`.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
# shellcheck source=tests/needs.sh
. "$here/../needs.sh"
need_namespaces

(($#)) || set -- v1 v2 mounts
status=0
for method in "$@"; do
  echo "== $method"
  timeout --signal KILL 200 unshare --mount --net --ipc --pid --kill-child --mount-proc bash "$here/node.sh" "$method" \
    "${ROWEN:-target/release/rowen}" "${NVML:-target/debug/examples/libnvml.so}" </dev/null || status=1
done
exit $status
