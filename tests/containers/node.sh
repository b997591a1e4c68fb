#!/usr/bin/env bash
# Tests one runtime on a node with two fake GPUs.
# shellcheck disable=SC2016 # The tasks expand their own variables.
set -eu
here=$(dirname "$(realpath "$0")")
# shellcheck source=tests/containers/machine.sh
. "$here/machine.sh"
starts=0
mpicc -o $work/bin/ranks "$here/../frameworks/programs/mpi_ranks.c"
if [[ $runtime == enroot ]]; then
  printf '#!/bin/sh\nENROOT_DATA_PATH=%s ENROOT_RUNTIME_PATH=/run/user/$(id -u) exec %s "$@"\n' $work "$(command -v enroot)" >wrapper
  install wrapper bin/enroot
fi
mkdir -m 777 "$project" open
echo node >"$project/file"
echo group | install -m 640 -g lab /dev/stdin "$project/shared"
gpu='{"uuid": "GPU-#", "pci": "00000000:0#:00.0", "minor": #, "memory_mib": [81559, 4]}'
echo "{\"gpus\": [${gpu//\#/0}, ${gpu//\#/1}]}" >answers

start_replica tls
ROWEN_TOKEN=$(rowen token create ann --role submitter --user ann 2>/dev/null)
export ROWEN_TOKEN
cd "$project"

# start_agent USER: replaces the agent.
start_agent() {
  [[ -z ${agent:-} ]] || { kill "$agent"; wait "$agent"; }
  NVML_ANSWERS=$work/answers LD_LIBRARY_PATH=$work/bin rowen agent --server "$ROWEN_ADDR" --node n1 --tls $work/n1 \
    --dir $work/agent --addr 127.0.0.1 --ib-ports none --cpusets --container-runtime "$runtime" --task-user "$1" --private-shm \
    >>$work/agent.log 2>&1 &
  agent=$!
  await '"up"' rowen node show n1 -o json
  await "^$((++starts))\$" grep -c 'isolating GPUs' $work/agent.log
}
submit() { rowen submit --gpus 1 --container "$image" --set notice=30s "$@"; }
# run SCRIPT [FLAG]...: prints the job's standard output on one line.
run() { submit --follow "${@:2}" -- sh -c "$1" 2>>$work/stderr | paste -s -d ' '; }
trap '(($? == 0)) || tail -n 30 $work/{stderr,agent.log,agent/tasks/j1-*/stderr.log}' EXIT
gpus='for gpu in 0 1; do head -c 1 /dev/nvidia$gpu 2>&1 | grep -q "No such device" && { [ $gpu = $ROWEN_GPUS ] && echo own || echo other; }; done; true'

start_agent '{user}'
submit -- sh -c 'trap "echo usr1" USR1; trap "echo term; left=1" TERM; touch /dev/shm/first; echo up
  until [ "$left" ]; do [ -e $ROWEN_NOTICE_FILE ] || sleep 0.1; done; sleep 1; echo saved' >/dev/null
await '^up' rowen logs 1
check "a second task of the user opens only its own GPU" own "$(run "$gpus")"
check "a session enters the image" "image own" "$(rowen exec 1 -- sh -c "cat /etc/inside; $gpus" 2>>$work/stderr | xargs)"
check "a session shares the task's /dev/shm" /dev/shm/first "$(rowen exec 1 -- ls /dev/shm/first 2>>$work/stderr)"
check "a second task has its own /dev/shm" own "$(run 'test -e /dev/shm/first || echo own')"
check "the task stays in its cgroup" 1 "$(grep -c -m 1 j1-a1-r0 "/proc/$(pgrep -o -f '^(/bin/)?sh -c trap')/cgroup")"
rowen job signal 1 USR1 >/dev/null
await '^usr1' rowen logs 1
rowen cancel 1 >/dev/null
await '"state": "cancelled"' rowen job show 1 -o json
check "signals arrive once, with time to save" "up usr1 term saved" "$(rowen logs 1 2>/dev/null | xargs)"
check "image, directory, user and groups" "image node group 4001 $project" "$(run 'cat /etc/inside file shared; id -u; pwd')"
check "variables are not evaluated" '$HOME, "a"  b' "$(run 'echo "$WORDS"' --env 'WORDS=$HOME, "a"  b')"
tmpdir='touch "$TMPDIR/file" && test "$TMPDIR" = "$ROWEN_TMPDIR" && echo writable'
check "TMPDIR" writable "$(run "$tmpdir")"
check "the container has the task's cpuset" 1 "$(run nproc --set resources.cpus=1)"
check "network devices" open "$(run ': </dev/infiniband/uverbs0 && echo open')"
check "one IMEX channel" channelN "$(run 'ls /dev/nvidia-caps-imex-channels' | sed 's/[1-9][0-9]*$/N/')"
check "the exit code is reported" 7 "$(submit --wait -o json -- sh -c 'exit 7' 2>/dev/null | sed -n 's/.*"exit_code": \([0-9]*\).*/\1/p' | head -n 1)"
check "a missing program is named" 1 "$(submit --wait -o json -- absent 2>&1 | grep -c -m 1 "container: $runtime")"
ln -s rowen $work/bin/srun
check "requested mounts" "rw ro" "$(srun --gpus 1 --container-image "${reference:-$image}" --container-mounts $work/open:/a,$work/open:/b:ro \
  sh -c 'touch /a/new && echo rw; test -e /b/new && ! touch /b/new && echo ro' 2>>$work/stderr | xargs)"
# The image borrows the node's libraries. Each rank has its own container.
check "Open MPI" "2 ranks on 1 nodes: 3" "$(OMPI_MCA_pml=ob1 OMPI_MCA_btl_tcp_if_include=lo OMPI_MCA_mpi_yield_when_idle=1 \
  srun --mpi=pmix --nodes 1 --ntasks 2 --gpus 1 --container-image "${reference:-$image}" \
  --container-mounts $work/bin:/mpi:ro,/usr/lib:/usr/lib:ro,/lib:/lib:ro,/lib64:/lib64:ro /mpi/ranks 2>>$work/stderr | uniq)"

[[ $runtime != enroot ]] || chown -R rowen-default $work/image
cd $work/open
start_agent 'rowen-{tenant}'
check "a system user's TMPDIR" writable "$(run "$tmpdir")"
check "a system user" "4002 own" "$(run "id -u; $gpus")"
if [[ $runtime != enroot ]]; then
  check "a system user's home holds 100 MiB" yes "$(run 'dd if=/dev/zero of="$HOME/model" bs=1M count=100 && echo yes')"
fi
if [[ $runtime == podman ]]; then
  start_agent ''
  check "root" "0 own" "$(run "id -u; $gpus")"
fi
summarize
