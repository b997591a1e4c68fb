#!/bin/sh
# A workload that records its GPUs in the journal beside this script, 20 times a second. Run it with busybox.
#
#   work.sh NAME [TICKS]   Continues for TICKS records after SIGTERM [default: 0].
#
# It also exits when the file exit.NAME appears, with the code in that file.
directory=${0%/*} name=$1 ticks=${2:-0} state=running
read -r process </proc/sys/kernel/random/uuid
trap 'state=stopping' TERM
while :; do
  recorded=$state
  read -r now _ </proc/uptime
  echo "$now $name $process $recorded ${ROWEN_GPUS:-}" >>"$directory/journal"
  [ ! -s "$directory/exit.$name" ] || exit "$(cat "$directory/exit.$name")"
  [ "$recorded" = running ] || [ $((ticks -= 1)) -ge 0 ] || exit 143
  usleep 50000
done
