#!/usr/bin/env bash
# Checks the model of the witness protocol with Spin. The model must be safe, and unsafe without any one of its rules.
set -euo pipefail
model=$(realpath "$(dirname "$0")/witnesses.pml")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

# search [FLAG]: searches all states, and prints Spin's report.
search() {
  spin "$@" -a "$model" >/dev/null
  cc -O1 -w -DSAFETY -o pan pan.c
  ./pan -m1000000 -n
}

report=$(search)
if [[ $report != *"errors: 0"* || $report == *"max search depth too small"* || $report == *"not completed"* ]]; then
  echo "$report"
  exit 1
fi
echo "safe: $(grep -o '[0-9]* states, stored' <<<"$report")"

grep -o 'BUG_[A-Z][A-Z_]*' "$model" | sort -u | while read -r bug; do
  if [[ $(search "-D$bug") != *"assertion violated"* ]]; then
    echo "error: the model is still safe with $bug"
    exit 1
  fi
  echo "caught: $bug"
done
