# shellcheck shell=bash
# The functions that the cases call.

# submit [OPTION]... TEXT: submits TEXT as a Bash script, and sets $job.
submit() {
  printf '#!/bin/bash\n%s\n' "${@: -1}" >job.sh
  job=$(sbatch --parsable "${@:1:$#-1}" job.sh)
}

# await COMMAND...: repeats the command until it succeeds. The case's time limit ends the wait.
await() {
  local tenths=3
  until "$@"; do
    sleep "$((tenths / 10)).$((tenths % 10))"
    tenths=$((tenths < 20 ? tenths + 1 : 20))
  done
}

is_finished() { [[ -z $(squeue -h -j "$job" -o %i) ]]; }
has_state() { [[ $(squeue -h -t all -j "$job" -o %T | sort -u) == "$1" ]]; }
has_reason() { [[ $(squeue -h -j "$job" -o %r) == "$1" ]]; }

# slurmdbd can learn of a job's end before its start. Until then, the record has no partition.
is_recorded() {
  local records
  records=$(sacct -n -P -j "$job" -o Partition,State)
  [[ $records == [a-z]* && ! $records =~ RUNNING|PENDING ]]
}

# has_records COUNT: slurmdbd learns of an array's tasks one by one, in any order.
has_records() { (($(sacct -n -P -X -j "$job" -o Partition | grep -c .) >= $1)); }

# finish: waits until the job has left the queue.
finish() { await is_finished; }

# batch [OPTION]... TEXT: runs TEXT as a job, and prints the default output files.
batch() {
  submit "$@" || return
  finish
  find . -name "slurm-$job*.out" -print0 | sort -zV | xargs -0r cat
}

# start [OPTION]... TEXT: submits TEXT, and waits until it creates the file `ready`.
start() { submit "$@" && await test -e ready; }

# acct FIELDS [OPTION]...: prints the accounting records of the finished job.
acct() {
  finish
  await is_recorded
  sacct -n -P -j "$job" -o "$@"
}

# show KEY...: prints these fields of `scontrol show job`.
show() {
  local key record
  record=$(scontrol show job "$job")
  for key; do grep -oP "(?<![^ ])$key=\S*" <<<"$record" || echo "$key is missing"; done
}

# vars NAME...: prints the variables on one line, without their prefix SLURM_. Jobs can call it as a program.
vars() {
  local name short line=
  for short; do
    name=SLURM_$short
    [[ -v $name ]] || name=$short
    line+=" $short=${!name-unset}"
  done
  echo "${line# }"
}

# within LEAST MOST SECONDS: prints whether a duration is in a range. Jobs can call it as a program.
within() {
  if (($1 <= $3 && $3 <= $2)); then echo "within $1 to $2 s"; else echo "after $3 s, not $1 to $2 s"; fi
}

# idle: waits until the file `stop` exists, and lets traps run. Jobs can call it as a program.
idle() {
  touch ready
  until [[ -e stop ]]; do sleep 0.5; done
}

# gpus: prints the number of visible GPUs. Jobs can call it as a program.
gpus() { tr , '\n' <<<"${CUDA_VISIBLE_DEVICES-}" | grep -c . || true; }
