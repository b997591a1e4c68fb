#!/usr/bin/env bash
# Runs rehearse.py with PyTorch for CPUs.
#
#   ROWEN=target/debug/rowen tests/gpu/rehearse.sh [CASE...]
set -euo pipefail

# shellcheck source=tests/frameworks/common.sh
. "$(dirname "$0")/../frameworks/common.sh"
trap finish EXIT
command -v micromamba >/dev/null || skip_suite micromamba "needs micromamba"
need_namespaces
conda roles
# PyTorch's rendezvous listens on all interfaces, so the cluster gets only a loopback interface.
PYTHON=$(python_of roles) unshare --net sh -c 'ip link set lo up && exec python3 -B "$@"' sh "$root/tests/gpu/rehearse.py" "$@"
