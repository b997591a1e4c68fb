# shellcheck shell=bash
# Sourced by the scripts that write fixtures. Copies the binary in $1 to a temporary directory, and changes to it.
work=$(mktemp -d)
rowen=$work/rowen # Commands are stored, so they should not name the caller's directories.
cp "$1" "$rowen"
cd "$work" || exit
export ROWEN_ADDR=${ROWEN_ADDR:-127.0.0.1:7077}
trap 'jobs -p | xargs -r kill -KILL; wait; rm -rf "$work"' EXIT

wait_until() {
  local deadline=$((SECONDS + 300))
  until "$@" >/dev/null 2>&1; do
    if ((SECONDS > deadline)); then
      tail ./*.log >&2
      echo "timed out: $*" >&2
      exit 1
    fi
    sleep 0.3
  done
}
prints() { "$rowen" -o json "${@:2}" | grep -E "$1"; }
ok() { "$rowen" "$@" </dev/null >/dev/null; }
# Exit code 3 means that the job has to wait.
submit() { ok submit "$@" || (($? == 3)); }
declare -A pids
# start NAME COMMAND...
start() {
  env -i PATH=/usr/bin:/bin "${@:2}" >>"$1.log" 2>&1 &
  pids[$1]=$!
}
stop() { kill "${pids[$1]}" && wait "${pids[$1]}"; }
