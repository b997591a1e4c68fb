#!/usr/bin/env bash
# Counts the instructions that the thread of `rowen bench apply` takes for 1,000 jobs, and fails when
# they are more than a twentieth over the figure in the file `budget` beside this one. Unlike time,
# the count is the same on a busy machine.
#
#   ROWEN=target/release/rowen dev/benches/instructions/run.sh [--update]
#
# ROWEN      a binary of `cargo build --release --config profile.release.package.rowen.strip=false`
# --update   writes the new count into `budget`: after a change that is worth it, or to keep a gain
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
rowen=${ROWEN:-$here/../../../target/release/rowen}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The thread is counted while it is in `carry_out`, wherever the compiler puts that.
valgrind --tool=callgrind --callgrind-out-file="$work/profile" \
  --collect-atstart=no --toggle-collect='*bench::apply::carry_out*' \
  "$rowen" bench apply --jobs 1000 --json >"$work/report" 2>"$work/log" ||
  { cat "$work/report" "$work/log"; exit 1; }
count=$(awk '/Collected :/ { print $4 }' "$work/log")
[[ ${count:-0} -gt 0 ]] || { cat "$work/log"; echo "nothing was counted: is the binary stripped?"; exit 1; }

if [[ ${1:-} == --update ]]; then
  echo "$count" >"$here/budget"
fi
budget=$(<"$here/budget")
echo "$count instructions for 1,000 jobs; the budget is $budget"
if ((count > budget + budget / 20)); then
  echo "That is $(((count - budget) * 100 / budget)) % more. Find out what costs it, or run this with --update and say why."
  exit 1
fi
if ((count < budget - budget / 20)); then
  echo "That is less: run this with --update, so that it stays."
fi
