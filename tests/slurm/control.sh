#!/usr/bin/env bash
# Tests `scontrol update`, requeues at the time limit and mail, on a cluster of one replica and one agent.
#
# Usage: ROWEN=target/debug/rowen tests/slurm/control.sh
# shellcheck disable=SC2016 # the jobs expand their own variables
set -u
rowen=$(realpath "${ROWEN:-target/debug/rowen}")
port=$("$(dirname "$0")/../../dev/testbed/ports.py" $$) || exit
work=$(mktemp -d) && cd "$work" || exit
unset "${!ROWEN@}" "${!SLURM@}" "${!SBATCH@}"
export ROWEN_ADDR=127.0.0.1:$port PATH=$work/bin:$PATH HOME=$work

# The guard ends all processes of the cluster when its input closes.
exec 3> >("$rowen" cluster-guard "$work"; rm -rf "$work")
fail() {
  printf 'FAILED: %s\n' "$1" >&2
  tail -n 40 mail.log serve.log >&2
  exit 1
}
# is VALUE COMMAND...: waits until the command prints the value.
is() {
  for _ in {1..300}; do
    [[ $("${@:2}" 2>&1) == "$1" ]] && return
    sleep 0.1
  done
  fail "${*:2} printed '$("${@:2}" 2>&1)' instead of '$1'"
}
# says TEXT COMMAND...: runs the command once, and looks for the text in its output.
says() {
  local output
  output=$("${@:2}" 2>&1)
  [[ $output == *"$1"* ]] || fail "${*:2} printed '$output' without '$1'"
}
ok() { "$@" || fail "$*"; }
field() { squeue -h -t all -j "$1" -o "$2"; }
submit() { sbatch --parsable --gpus=1 "$@"; }
mail_for() { grep -F "|$1|" mail.log | sed 's/ time [0-9:]\{8\}//'; }
serve() {
  printf '%s\ndata = "%s"\nlisten = "%s"\n' "$1" "$work/data" "$ROWEN_ADDR" >serve.toml
  [[ -e data ]] || ok "$rowen" cluster init --config serve.toml >/dev/null
  "$rowen" serve --config "$work/serve.toml" >>serve.log 2>&1 3>&- &
  server=$!
  is "Slurmctld(primary) at rowen is UP" scontrol ping
}

cat >mail <<END
#!/bin/sh
echo "\$#\$1|\$3|\$2|\$SLURM_JOB_STATE" >>"$work/mail.log"
[ "\$3" != nobody ]
END
chmod +x mail && touch mail.log
echo 'nodes: [{ names: "n[1-2]", gpu: { model: H100, count: 8, memory_mib: 81920 }, cpus: 64, memory_mib: 65536 }]' >fabric.yaml
ok "$rowen" slurm install bin >/dev/null 2>&1
serve ""
ok "$rowen" fabric set fabric.yaml >/dev/null
says "no mail is sent until" submit --test-only --mail-type=END --wrap true
kill "$server" && wait "$server"
serve "mail_program = \"$work/mail\""
"$rowen" agent --server "$ROWEN_ADDR" --node n1 --dir "$work/n1" --addr 127.0.0.1 --simulate-gpus 8 >agent.log 2>&1 3>&- &
mail_warnings() { submit --test-only --mail-type=END --wrap true 2>&1 | grep -c mail; }
is 0 mail_warnings

# A job requeues itself at its time limit. Repeated --mail-type options add up.
cat >long.sbatch <<'END'
#!/bin/bash
#SBATCH --time=10 --mail-type=ALL --mail-user=long@example.org
#SBATCH --mail-type=time_limit,TIME_LIMIT_50
[[ ${SLURM_RESTART_COUNT:-0} == 1 ]] && exit 3
trap 'scontrol requeue "$SLURM_JOB_ID"' TERM
touch started
sleep 100 &
wait
END
long=$(submit long.sbatch)
is started ls started
ok scontrol update "job=$long" TimeLimit-=4
is 6:00 field "$long" %l
says "longer than the reduction" scontrol update "job=$long" TimeLimit=-6
says "already started" scontrol update "job=$long" StartTime=now+60
ok "$rowen" job set "$long" --time-limit 1s >/dev/null
is 1 eval "scontrol show job $long | grep -c Restarts=1"
is FAILED field "$long" %T
title="3-s|long@example.org|Slurm Job_id=$long Name=long.sbatch"
is "$title Began, Queued|RUNNING
$title Reached 50% of time limit, Run|RUNNING
$title Reached time limit, Run|RUNNING
$title Requeued, Run|PENDING
$title Began, Queued|RUNNING
$title Failed, Run, FAILED, ExitCode 3|FAILED" eval "mail_for long@example.org | awk '!(/50%/ && seen++)'"

# A job whose parent has failed is revived, with other settings.
child=$(submit -d "afterok:$long" -J $'a`id`\nBcc: x' --mail-type=INVALID_DEPEND,END --mail-user=child --wrap true)
is DependencyNeverSatisfied field "$child" %r
held=$(submit -J wait --begin=now+1hour --wrap true)
ok scontrol update "job=$child" "Dependency=afterok:$held" Nice=300 "Comment=second try" ExcNodeList=n2
is "Dependency 300 second try n2 47" field "$child" '%r %y %k %x %Q'
says circular scontrol update "job=$held" "Dependency=afterany:$child"
ok scontrol hold name=wait
ok scontrol update "job=$held" StartTime=now
is JobHeldUser field "$held" %r
says "no pending job" scontrol release name=
ok scontrol release jobname=wait
title="3-s|child|Slurm Job_id=$child Name=a_id__Bcc:_x"
is "$title Invalid dependency|PENDING
$title Ended, Run, COMPLETED, ExitCode 0|COMPLETED" mail_for child

# Canceling a parent together with an older child does not start the child.
older=$(submit --begin=now+1hour --wrap true) newer=$(submit --hold --wrap true)
ok scontrol update "job=$older" "Dependency=afterany:$newer" StartTime=now
ok scancel "$newer" "$older"
is "CANCELLED|None" sacct -nXP -j "$older" -o State,Start

# An array has one summary, unless it asks for the mail of each task.
whole=$(submit -J all -a 1-3 --mail-type=BEGIN,FAIL --mail-user=whole --wrap 'exit $((SLURM_ARRAY_TASK_ID == 2))')
submit -a 1-3 --mail-type=END,ARRAY_TASKS --mail-user=each --wrap true >/dev/null
title="3-s|whole|Slurm Array Summary Job_id=${whole}_* ($whole) Name=all"
is "$title Began|RUNNING
$title Failed, Mixed, ExitCode [0-1]|FAILED" mail_for whole
is 3 grep -c '|each|Slurm Array Task' mail.log
says "is not valid, so no mail" submit --test-only --mail-type=END --mail-user=-oQ/tmp --wrap true

# A failing address does not delay other mail: one at a time, these messages would take 60 seconds.
failing=$(submit -a 1-20 --mail-type=END,ARRAY_TASKS --mail-user=nobody --wrap true)
is "" squeue -h -j "$failing"
submit --mail-type=BEGIN --mail-user=next --wrap true >/dev/null
is 1 grep -c '|next|' mail.log

# A requeued job that is canceled while it waits has no run time, and its earlier attempt has a record of its own.
again=$(submit -J again --mail-type=END --mail-user=again --wrap 'sleep 100')
is RUNNING field "$again" %T
ok scontrol requeuehold "$again"
is JobHeldUser field "$again" %r
ok scancel "$again"
is "CANCELLED|None|00:00:00" sacct -nXP -j "$again" -o State,Start,Elapsed
is $'REQUEUED|0\nCANCELLED|1' sacct -DnXP -j "$again" -o State,Restarts
is 1 grep -c 'Name=again Ended, Run time 00:00:00, CANCELLED' mail.log
says "$(date +%s | cut -c1-5)" env SLURM_TIME_FORMAT=%s sacct -nXP -j "$again" -o End

# A changed array task is shown and selected on its own. Satisfied dependencies are not listed.
array=$(submit -J old -a 0-2 -t 20 -d "afterany:$again,afterany:$(submit --hold --wrap true)" --wrap true)
is 1 eval "field $array %E | tr , '\n' | wc -l"
ok scontrol update "job=${array}_1" JobName=keep TimeLimit=7
ok scancel -n old
is "${array}_1 keep 7:00" squeue -h -j "$array" -o '%i %j %l'
says "node zz" scontrol update "job=$array" ExcNodeList=zz

# The default columns come from outlines of the jobs, and a comment needs the whole jobs.
running=$(submit -J 'two words' -A lab --qos=high -t 5 --wrap 'sleep 100')
is RUNNING field "$running" %T
columns='%a %A %D %F %i %j %K %l %N %p %P %q %Q %r %R %S %t %T %u %V'
is "$(squeue -o "$columns|%k" | cut -d'|' -f1)" squeue -o "$columns"

# A buyer's jobs go to its leased nodes, to which the default partition's settings do not apply.
ok "$rowen" queue set default --max-time 1h --default-cpus-per-gpu 8 >/dev/null
ok "$rowen" buyer set acme --credit 10 >/dev/null
token=$("$rowen" token create acme --role buyer --tenant acme 2>/dev/null)
as_buyer() { ROWEN_TOKEN=$token "$@"; }
ok as_buyer submit -t 600 --wrap true >/dev/null
ok as_buyer submit -t 600 -p @leased --wrap true >/dev/null
is $'@leased 10:00:00 1\n@leased 10:00:00 1' as_buyer squeue -h -o '%P %l %C'
is @leased as_buyer sinfo -h -o %R

says "Nice=" scontrol top "$long"
says "rowen exec" scontrol listpids "$long"
echo ok
