#!/usr/bin/env bash
# Runs the examples in examples/roles with real torchft and Ray.
#
#   ROWEN=target/debug/rowen tests/frameworks/roles.sh [--install | CASE...]
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/frameworks/common.sh
. "$here/common.sh"
trap finish EXIT
export PYTHONDONTWRITEBYTECODE=1

if [[ -z ${ROWEN_ISOLATED:-} ]]; then
  conda roles
  [[ ${1:-} != --install ]] && command -v micromamba >/dev/null || exit 0
  need_namespaces
  # torchft listens on all interfaces, and Ray looks for cloud metadata services, so they get only a loopback interface.
  ROWEN_ISOLATED=1 unshare --net --uts "$0" "$@"
else
  ip link set lo up
  hostname localhost
  start_dev
  PYTHON=$(python_of roles) python3 "$here/test_roles.py" "$@"
fi
