#!/usr/bin/env bash
# Runs jobs through the command lines in deploy/containers. Usage: tests/containers/run.sh [--install | RUNTIME...]
#
# By default, tests podman and Apptainer from conda-forge, and enroot if it is on the PATH. Needs root.
# ROWEN names the binary, and NVML the fake driver from `cargo build -p rowen-agent --examples`.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
# shellcheck source=tests/needs.sh
. "$here/../needs.sh"
need_namespaces
runtimes=${ROWEN_CI_CACHE:-/tmp/rowen-ci-cache}/containers

[[ -x $runtimes/bin/podman ]] || conda_create "$runtimes" podman=5.8 apptainer=1.4 crun=1.23
need_packages apache2-utils busybox-static catatonit docker-registry iproute2 libopenmpi-dev uidmap
[[ ${1:-} != --install ]] || exit 0

(($#)) || set -- podman apptainer enroot
export PATH=$runtimes/bin:$PATH
status=0
for runtime in "$@"; do
  if [[ $runtime == enroot ]] && ! command -v enroot >/dev/null; then
    echo "enroot could not be tested, because it is not on the PATH"
    continue
  fi
  for test in ${TESTS:-node steps}; do
    [[ $runtime/$test != apptainer/steps ]] || continue
    timeout --signal KILL 400 unshare --mount --net --ipc --pid --kill-child --mount-proc bash "$here/$test.sh" "$runtime" \
      "${ROWEN:-target/release/rowen}" "${NVML:-target/debug/examples/libnvml.so}" </dev/null || status=1
  done
done
exit $status
