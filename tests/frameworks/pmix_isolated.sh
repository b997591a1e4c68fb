#!/usr/bin/env bash
# Runs test_pmix.py on a cluster whose agents use --cpusets and --private-shm. run.sh calls this. Arguments select cases.
set -euo pipefail
if [[ ! -w /sys/fs/cgroup/cpuset/cpuset.cpus ]]; then
  echo '!!! SKIPPED cpusets: the cpuset controller of cgroup v1 is not available' >&2
  exit 0
fi
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/frameworks/common.sh
. "$here/common.sh"
trap finish EXIT
export ROWEN_AGENT_CPUSETS=true ROWEN_AGENT_PRIVATE_SHM=true
start_dev
PYTHON=python3 python3 -B "$here/test_pmix.py" "$@"
