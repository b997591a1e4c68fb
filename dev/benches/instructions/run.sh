#!/usr/bin/env bash
# Counts the instructions of each workload of `rowen bench apply`, and fails if one exceeds its row in `budgets` by more
# than 5%. Unlike times, the counts are the same on a busy machine.
#
#   ROWEN=target/release/rowen dev/benches/instructions/run.sh [--update | --limits | --teams]
#
# ROWEN      a binary of `cargo build --release --config profile.release.package.rowen.strip=false`
# --update   lowers each budget to its new count. It never raises one.
# --limits   instead compares a planning cycle with and without limits on jobs, and fails if they add more than 10%.
# --teams    instead compares submissions and a planning cycle in 5 and in 500 teams, and fails if they differ by over 20%.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
rowen=${ROWEN:-$here/../../../target/release/rowen}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# The allocator returns freed memory on a timer, so the cleanup of a workload's setup would sometimes be counted.
export MIMALLOC_PURGE_DELAY=-1

# measure WORKLOAD: sets `count`.
measure() {
  valgrind --tool=callgrind --callgrind-out-file="$work/profile" \
    --collect-atstart=no --toggle-collect='*bench::proc::counted*' \
    "$rowen" bench apply --workload "$1" --json </dev/null >"$work/log" 2>&1 || { cat "$work/log"; exit 1; }
  count=$(awk '/Collected :/ { print $4 }' "$work/log")
  [[ ${count:-0} -gt 0 ]] || { cat "$work/log"; echo "nothing was counted: is the binary stripped?"; exit 1; }
}

if [[ ${1:-} == --limits ]]; then
  measure users
  without=$count
  measure users-with-limits
  echo "$without instructions without limits, and $count with them: $((count * 1000 / without - 1000)) per mille more"
  exit $((count > without + without / 10))
fi

code=0
if [[ ${1:-} == --teams ]]; then
  for what in submit plan; do
    measure "$what-few-teams"
    few=$count
    measure "$what-many-teams"
    echo "$what: $few instructions with 5 teams, and $count with 500: $((count * 100 / few))%"
    ((count <= few + few / 5)) || code=1
  done
  exit "$code"
fi

while read -r name budget; do
  measure "$name"
  echo "$name: $count instructions, $((count * 100 / budget))% of the budget"
  echo "$name $((count < budget ? count : budget))" >>"$work/budgets"
  if ((count > budget + budget / 20)); then
    echo "error: $name exceeds its budget by more than 5%"
    code=1
  elif ((count < budget - budget / 20)); then
    echo "To keep this gain, use --update."
  fi
done <"$here/budgets"
[[ ${1:-} != --update ]] || cp "$work/budgets" "$here/budgets"
exit "$code"
