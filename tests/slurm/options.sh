#!/usr/bin/env bash
# Checks that options and input variables of sbatch, srun and salloc have their effect on running tasks, or a warning.
#
#   ROWEN=target/release/rowen tests/slurm/options.sh
#
# shellcheck disable=SC2016 # The tasks expand the variables in single quotes.
set -uo pipefail

rowen=$(realpath "${ROWEN:-$(dirname "$0")/../../target/release/rowen}")
port=$("$(dirname "$0")/../../dev/testbed/ports.py" $$) || exit
work=$(mktemp -d)
failures=0
trap 'kill "$dev"; wait "$dev"; rm -rf "$work"' EXIT
cd "$work" || exit

# check NAME EXPECTED COMMAND...: compares the command's output and errors, with lines joined by `|`, to a pattern.
check() {
  local found
  found=$("${@:3}" 2>&1 </dev/null | paste -sd'|')
  # shellcheck disable=SC2053
  [[ $found == $2 ]] && return
  echo "FAILED $1: expected '$2', found '$found'"
  failures=$((failures + 1))
}

eventually() {
  for _ in $(seq 300); do "$@" 2>/dev/null && return; sleep 0.1; done
  echo "never true: $*"
  return 1
}

# batch SCRIPT [OPTIONS...]: runs a script, and prints its output.
batch() {
  rm -f batch.out
  sbatch --quiet --wait --output=batch.out "${@:2}" --wrap "$1" && cat batch.out
}

cat >fabric.yaml <<'END'
site: east
leafs: [{ names: "leaf[1-2]" }]
nodes:
  - { names: "node[1-2]", leafs: leaf1, gpu: { model: H100, count: 2, memory_mib: 81559 }, cpus: 8, memory_mib: 8192 }
  - { names: node3, site: west, leafs: leaf2, gpu: { model: H100, count: 2, memory_mib: 81559 }, cpus: 8, memory_mib: 8192 }
END
unset ROWEN_TLS ROWEN_TOKEN PYTHONUNBUFFERED
ROWEN_ADDR=127.0.0.1:$port
export ROWEN_ADDR PATH=$work/bin:$PATH
# The agents cannot open more than 2,000 files.
(ulimit -n 2000 && exec "$rowen" dev --data data --fabric fabric.yaml --listen "$ROWEN_ADDR" --ready-file ready \
  --node-lease-ms 20000) >dev.log 2>&1 &
dev=$!
eventually test -s ready || { cat dev.log; exit 1; }
"$rowen" slurm install bin &>/dev/null

limits() (
  ulimit -Sn 500 && ulimit -Sl 32 && umask 077
  batch 'ulimit -Sn; [ $(ulimit -Sl) -gt 32 ] && echo locked; umask; printenv ROWEN_LIMITS
    ulimit -Sn 600; ulimit -Sl 16
    srun sh -c "ulimit -Sn; [ \$(ulimit -Sl) -gt 32 ] && echo locked; printenv ROWEN_LIMITS; true"
    srun --export=NONE --propagate=MEMLOCK sh -c "ulimit -Sn; ulimit -Sl"'
  stat -c %a batch.out
  batch 'ulimit -Sn' --propagate=NONE
  srun sh -c 'ulimit -Sn'
  salloc --quiet sh -c 'ulimit -Sn 400; srun sh -c "ulimit -Sn"'
  ulimit -Sn 3000
  batch 'ulimit -Sn; ulimit -Hn'
  batch true --propagate=NOFILE
)
check limits '500|locked|0077|600|locked|2000|16|600|2000|500|400|2000|2000|*NOFILE*hard limit of 2000' limits
check 'unknown limit' '*"STAK" is not a limit*' sbatch --propagate=STAK --wrap true

job=$(salloc --no-shell --nodes=2 --gpus-per-node=1 2>&1 | grep -o '[0-9]*$' | tail -1)
step() { srun --jobid="$job" --nodes=1 "$@"; }

head -c 1000000 /dev/urandom >random
unbuffered() {
  step --unbuffered cat <random >copy && cmp copy random
  SLURM_UNBUFFEREDIO=1 step python3 -c 'import os; print("line"); os._exit(0)'
}
check unbuffered line unbuffered

busy() {
  step sh -c 'touch busy; until [ -e free ]; do sleep 0.1; done' &
  eventually test -e busy
  SLURM_EXIT_IMMEDIATE=9 step --nodes=2 --immediate true
  echo $?
  touch free
  wait
  step --immediate=30 echo free
}
check immediate '*Requested nodes are busy|9|free' busy

# interrupt COUNT OPTIONS...: sends SIGINT to srun COUNT times, and then lets the task exit.
interrupt() {
  rm -f up over said
  set -m # Without job control, a background process would ignore SIGINT.
  srun "${@:2}" sh -c 'trap "echo interrupted; exit 3" INT; touch up; until [ -e over ]; do sleep 0.1; done' 2>said &
  set +m
  eventually test -e up
  kill -INT $!
  if [[ $1 == 2 ]]; then
    sleep 0.2
    kill -INT $!
  elif [[ $* != *-X* && $* != *--quit* ]]; then
    eventually grep 'running' said
    touch over
  fi
  wait $!
  echo $?
}
check 'one Ctrl-C' '*StepId=*.0 tasks on node?: running|0' interrupt 1
check 'two Ctrl-C' '*130' interrupt 2 --jobid="$job" --nodes=1
check --disable-status 'interrupted|3' interrupt 1 -X
check --quit-on-interrupt '*130' interrupt 1 --quit-on-interrupt --jobid="$job" --nodes=1

check 'warnings of a step' 'srun: warning: these options are ignored: SLURM_HINT, --mem' \
  env SLURM_HINT=nomultithread srun --jobid="$job" --mem=1G true
scancel "$job"

check 'variables outside a job' 'srun: warning: these options are ignored: --switches|?: none|?: none' \
  env SLURM_NTASKS=2 SLURM_LABELIO=1 SLURM_CPU_BIND=none srun --switches=1 --mem=1G printenv SLURM_CPU_BIND
check --preserve-env 2 batch 'srun -E -n 1 printenv SLURM_NTASKS' --ntasks=2
check 'exit code of errors' '*set by SLURM_TASK_PROLOG)|7' sh -c 'SLURM_EXIT_ERROR=7 SLURM_TASK_PROLOG=a srun true; echo $?'
check salloc '/|*revoked.|138' sh -c \
  'salloc -Q -D / -KUSR1 sh -c "pwd; scancel \$SLURM_JOB_ID; exec sleep 30"; echo $?'
check pyxis '*--container-image*' sh -c 'srun --help | grep -F "[pyxis]"'

names() {
  sbatch --quiet --hold --job-name='run (a)' --wrap true
  timeout 30 sbatch --quiet --wait --job-name='run [a]' --dependency=singleton --wrap true && echo ran
  sbatch --quiet --job-name='run (a)' --dependency=singleton --wrap true
  squeue --noheader --name='run (a)' --format=%r --sort=i
}
check singleton 'ran|JobHeldUser|Dependency' names
check 'two sites' 'sbatch: warning: the job can never start*' sbatch --quiet --nodes=3 --gpus-per-node=1 --wrap true

echo "$failures checks failed"
((failures == 0))
