#!/usr/bin/env bash
# Tests examples/stripe with Stripe's library, localstripe and three replicas. Needs root.
#
#   ROWEN=target/debug/rowen tests/stripe/run.sh
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/needs.sh
. "$here/../needs.sh"
need_namespaces
venv=$(realpath -m "${ROWEN_CI_CACHE:-/tmp/rowen-ci-cache}")/stripe
[[ -x $venv/bin/pip ]] || python3 -m venv "$venv"
timeout 300 "$venv/bin/pip" install --quiet --disable-pip-version-check localstripe==1.15.10 stripe==17.2.0

export PYTHONPATH=$here/../../python/src:$here/../.. NO_PROXY='*' no_proxy='*'
# localstripe listens on all addresses, so it gets a network that has only the loopback interface.
exec unshare --net --pid --mount-proc --kill-child sh -c 'ip link set lo up && exec "$0" -B "$1"' "$venv/bin/python" "$here/payments.py"
