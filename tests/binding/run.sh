#!/usr/bin/env bash
# Tests `rowen agent --cpusets` on this kernel's cpuset controller. Usage: tests/binding/run.sh
#
# Needs root and CPUs 0 and 1. ROWEN names the binary. A stand-in for sysfs puts GPU 0 near CPU 1, and GPU 1 near CPU 0.
# tests/systemd covers cgroup v2, and tests/containers the container runtimes.
# shellcheck disable=SC2016 # The tasks expand their own variables.
set -eu
# shellcheck source=tests/needs.sh
. "$(dirname "$0")/../needs.sh"
if (($$ != 1)); then
  need_namespaces
  ROWEN=$(realpath "${ROWEN:-target/release/rowen}") exec timeout --signal KILL 200 \
    unshare --mount --net --pid --kill-child --mount-proc bash "$(realpath "$0")" </dev/null
fi
if [[ ! -w /sys/fs/cgroup/cpuset/cpuset.cpus ]]; then
  echo '!!! SKIPPED cpusets: the cpuset controller of cgroup v1 is not available' >&2
  exit 0
fi
# shellcheck source=tests/checks.sh
. "$(dirname "$0")/../checks.sh"
ip link set lo up
mount -t tmpfs -o mode=755 none /run
work=/run/test
mkdir -p $work/bin
cd $work
ln -s "$ROWEN" bin/rowen
ln -s "$ROWEN" bin/srun
export PATH=$work/bin:$PATH HOME=$work TMPDIR=$work
trap '(($? == 0)) || tail -n 20 $work/agent.log' EXIT

put() { mkdir -p "$(dirname "sys/$1")" && echo "$2" >"sys/$1"; }
put devices/system/node/online 0-1
mkdir -p sys/{bus/pci/devices,class/infiniband}
for gpu in 0 1; do
  numa=$((1 - gpu)) bridge=devices/pci0000:${gpu}0/0000:${gpu}0:01.0/0000:${gpu}5:00.0
  put devices/system/node/node$numa/cpulist $numa
  put $bridge/0000:0$((gpu + 1)):00.0/numa_node $numa
  put $bridge/0000:a$gpu:00.0/numa_node $numa
  ln -s $work/sys/$bridge/0000:* sys/bus/pci/devices/
  put class/infiniband/mlx5_$gpu/ports/1/link_layer InfiniBand
  put class/infiniband/mlx5_$gpu/ports/1/state '4: ACTIVE'
  put class/infiniband/mlx5_$gpu/ports/1/rate '400 Gb/sec (4X NDR)'
  ln -s $work/sys/$bridge/0000:a$gpu:00.0 sys/class/infiniband/mlx5_$gpu/device
done

# start_agent [FLAG]...: replaces the agent.
start_agent() {
  [[ -z ${agent:-} ]] || { kill "$agent"; wait "$agent"; }
  rowen agent --server "$ROWEN_ADDR" --node n1 --dir $work/agent --addr 127.0.0.1 --simulate-gpus 2 --sysfs $work/sys \
    --task-user nobody "$@" >>agent.log 2>&1 &
  agent=$!
  await '"up"' rowen node show n1 -o json
}
# Prints a process's GPUs, CPUs and adapters.
printf '#!/bin/sh\necho "$ROWEN_GPUS/$(sed -n "s/^Cpus_allowed_list:.//p" /proc/self/status)/$ROWEN_ADAPTERS"\n' >bin/where
chmod +x bin/where
run() { rowen submit --follow "$@" 2>/dev/null | xargs; }
step() { srun --jobid "$job" --label "$@" 2>&1 | sort | cut -d ' ' -f 2- | xargs; }
hold() { job=$(rowen submit -o json "$@" -- sh -c 'where; exec sleep 150' | sed -n 's/.*"id": "\?\([0-9]*\).*/\1/p' | head -n 1) && await / rowen logs "$job"; }
cancel() { rowen cancel "$job" >/dev/null && await '"state": "cancelled"' rowen job show "$job" -o json; }
one=(--set resources.cpus=1)

start_replica plain
ROWEN_AGENT_CPUSETS=true start_agent
hold --gpus 1 "${one[@]}"
check "a task runs near its GPU" 0/1/mlx5_0:1 "$(rowen logs "$job")"
check "a session has the same CPUs" 0/1/mlx5_0:1 "$(rowen exec "$job" -- where)"
check "a task cannot leave its cpuset" 1 "$(rowen exec "$job" -- taskset -c 0 true 2>&1 | grep -c 'Invalid argument')"
check "a step cannot name other CPUs" 1 "$(step --cpu-bind=map_cpu:0 where | grep -c 'allocated CPUs are: 0x2')"
check "a task without a request shares the CPUs near its GPU" 1/0/mlx5_1:1 "$(run --gpus 1 -- where)"
cancel

hold --gpus 0 "${one[@]}"
check "a task without GPUs takes the first CPU" /0/ "$(rowen logs "$job")"
start_agent --cpusets
check "a restarted agent avoids the CPUs of running tasks" /1/ "$(run --gpus 0 "${one[@]}" -- where)"
cancel
check "a finished task releases its CPUs" /0/ "$(run --gpus 0 "${one[@]}" -- where)"
check "a job keeps its own HOME" /run "$(run --gpus 0 --env HOME=/run -- printenv HOME)"

hold --gpus 2
both=mlx5_0:1,mlx5_1:1
check "a step's tasks follow their GPUs" "0/1/mlx5_0:1 1/0/mlx5_1:1" "$(step -n 2 --gpus-per-task=1 where)"
check "--cpu-bind=none" "0/0-1/mlx5_0:1 1/0-1/mlx5_1:1" "$(step -n 2 --gpus-per-task=1 --cpu-bind=none where)"
check "--cpu-bind=cores" "0,1/1/$both 0,1/0/$both" "$(step -n 2 --cpu-bind=cores where)"
check "--gpu-bind=closest" "1/0/mlx5_1:1 0/1/mlx5_0:1" "$(step -n 2 --cpu-bind=map_cpu:0,1 --gpu-bind=closest where)"
check "--gpu-bind=map_gpu" "1/0/mlx5_1:1 1/0/mlx5_1:1" "$(step -n 2 --gpu-bind=map_gpu:1 where)"
check "SLURM_CPU_BIND" "0x1,0x2 0x1,0x2" "$(SLURM_CPU_BIND=mask_cpu:1,2 step -n 2 printenv SLURM_CPU_BIND_LIST)"
check "--cpu-bind=verbose" 1 "$(step -n 1 --cpu-bind=v,map_cpu:1 true | grep -c 'cpu-bind=MASK - n1, task 0 0 \[[0-9]*\]: mask 0x2 set')"
check "an invalid value is a warning" 1 "$(step -n 1 --cpu-bind=corez true | grep -c 'ignored: corez is not')"
srun --jobid "$job" -n 1 --overlap --cpu-bind=cores sh -c 'where; exec sleep 150' >first 2>&1 &
await / cat first
check "concurrent steps use different cores" "0,1/1/$both 0,1/0/$both" "$(cat first) $(step -n 1 --overlap --cpu-bind=cores where)"
cancel
wait $! || true
check "no cpuset remains" "" "$(find /sys/fs/cgroup/cpuset -name "rowen-tasks-$(printf %x-%x "$(stat -c %d agent)" "$(stat -c %i agent)")")"

start_agent
hold --gpus 1 "${one[@]}"
check "without --cpusets, nothing is bound" "0/0-1/mlx5_0:1" "$(step -n 1 --cpu-bind=cores where)"
cancel
summarize
