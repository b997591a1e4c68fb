#!/usr/bin/env bash
# Runs a command while it locks a file for each of its GPUs, and writes a journal that does not depend on Rowen's state.
# Usage: task.sh DIRECTORY NAME COMMAND...
directory=$1 name=$2
shift 2
for gpu in ${ROWEN_GPUS//,/ }; do
  # The lock lasts until the last process that has inherited it exits.
  exec {lock}>"$directory/$ROWEN_NODE.$gpu.lock"
  if flock -n "$lock"; then event=start; else event=conflict; fi
  echo "$event $name $ROWEN_NODE $gpu $EPOCHREALTIME ${ROWEN_ATTEMPT:-1}" >>"$directory/journal"
done
exec "$@"
