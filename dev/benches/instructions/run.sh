#!/usr/bin/env bash
# Counts the instructions of each workload of `rowen bench apply`, and fails if one exceeds its row in `budgets` by more
# than 5%. Unlike times, the counts are the same on a busy machine.
#
#   ROWEN=target/release/rowen dev/benches/instructions/run.sh [--update]
#
# ROWEN      a binary of `cargo build --release --config profile.release.package.rowen.strip=false`
# --update   lowers each budget to its new count. It never raises one.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
rowen=${ROWEN:-$here/../../../target/release/rowen}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

code=0
while read -r name budget; do
  valgrind --tool=callgrind --callgrind-out-file="$work/profile" \
    --collect-atstart=no --toggle-collect='*bench::proc::counted*' \
    "$rowen" bench apply --workload "$name" --json </dev/null >"$work/log" 2>&1 || { cat "$work/log"; exit 1; }
  count=$(awk '/Collected :/ { print $4 }' "$work/log")
  [[ ${count:-0} -gt 0 ]] || { cat "$work/log"; echo "nothing was counted: is the binary stripped?"; exit 1; }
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
