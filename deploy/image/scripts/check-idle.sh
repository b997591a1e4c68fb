#!/bin/bash
# Fails unless the cluster confirms that no work is running. Helm runs this before it uninstalls the chart.
# With --pods, only the jobs of rowen-kube count, because external replicas continue to manage all other work.
# Otherwise, ROWEN_TLS contains the CA, because the role of rowen-kube cannot see other work.
# shellcheck source=deploy/image/scripts/common.sh
. "${0%/*}/common.sh"
override='to uninstall anyway, add --no-hooks'

if [[ ${1:-} == --pods ]]; then
  rowen-kube --check-idle || fail "$override"
  exit
fi
rowen cert issue --ca "$ROWEN_TLS" --role operator --name check-idle --out /tmp/tls >/dev/null
export ROWEN_TLS=/tmp/tls
jobs=$(rowen job list --state starting,running,stopping -o json | jq '.jobs | length') ||
  fail "cannot check for running jobs; $override"
((jobs == 0)) || fail "jobs are still running ($jobs); wait for them or cancel them; $override"
gpus=$(rowen node list -o json | jq '[.nodes[] | (.lease != null) as $leased | .gpus[]
  | select($leased or .owner != null or .shares != [])] | length') || fail "cannot check for GPUs in use; $override"
((gpus == 0)) || fail "fillers or leases still use GPUs ($gpus); remove them; $override"
