#!/usr/bin/env bash
# SkyPilot lists the GPUs, launches a task on two nodes, cancels another, and releases the nodes. run.sh calls this.
# shellcheck disable=SC2016 # The jobs expand their own variables.
# shellcheck disable=SC2119 # The agents need no flags.
set -eu
# shellcheck source=tests/slurm/clients/ssh/cluster.sh
. "$(dirname "$0")/cluster.sh"
trap '(($? == 0)) || tail -n 60 $work/{commands.log,gpu?.log,ann/.sky_provision/*.out} ~/sky_logs/*/provision.log' EXIT

prepare_machine
start_cluster
export SKYPILOT_DISABLE_USAGE_COLLECTION=1 SKYPILOT_USER_ID=0123abcd
# By default, the API server starts workers for all of the machine's cores and memory.
export SKYPILOT_POD_CPU_CORE_LIMIT=1 SKYPILOT_POD_MEMORY_GB_LIMIT=4
export PATH=$PATH:$TOOL/bin

# Local copies replace SkyPilot's downloads: its list of GPU names, and uv, Python and wheels for the nodes.
export PIP_NO_INDEX=1 PIP_FIND_LINKS=$TOOL/wheels
mkdir -p ~/.sky/catalogs/v8/common ~/.slurm
printf 'AcceleratorName,Clouds\nH100,"[]"\n' >~/.sky/catalogs/v8/common/accelerators.csv
printf 'GPU,MemoryGB,Manufacturer\nH100,80,NVIDIA\n' >~/.sky/catalogs/v8/common/metadata.csv
mkdir -p ann/.sky_clusters/test-$SKYPILOT_USER_ID/.local/bin
ln -s "$TOOL/bin/uv" ann/.sky_clusters/test-$SKYPILOT_USER_ID/.local/bin/
ln -s "$TOOL/bin/python3.10" /usr/local/bin/
start_sshd SKYPILOT_DISABLE_USAGE_COLLECTION=1 UV_OFFLINE=1 UV_FIND_LINKS="$TOOL/wheels"

check "a job shows its own node" "NodeName=gpu2 Gres=gpu:h100:8 Partitions=default" \
  "$(login "srun -Q -w gpu2 -G 1 sh -c 'scontrol show node \$SLURMD_NODENAME'" |
    grep -oE '\b(NodeName|Gres|Partitions)=\S+' | paste -s -d ' ')"
check "a job cannot show an idle node" 1 "$(login srun -Q -w gpu2 -G 1 scontrol show node gpu1 2>&1 | grep -c read-cluster)"
check "a job shows its nodes by their addresses" "NodeName=gpu1 NodeName=gpu2" \
  "$(login "srun -Q -N 2 -G 2 sh -c 'scontrol show node \$SLURM_JOB_NODELIST'" | grep -oE '^NodeName=\S+' | sort -u | paste -s -d ' ')"
check "a step has the job's variables even if srun has none" 1 \
  "$(login "srun -Q -G 1 sh -c 'id=\$SLURM_JOB_ID; unset SLURM_JOB_ID SLURM_JOB_NUM_NODES
    srun --overlap --jobid=\$id printenv SLURM_JOB_NUM_NODES'")"
check "scontrol show topology lists the switch" "SwitchName=leaf1 Level=0 LinkSpeed=1 Nodes=gpu[1-2]" \
  "$(login scontrol show topology gpu1)"
check "an empty job ID lists no job" 0 "$(login "squeue -h -t all -j '' 2>/dev/null"; echo $?)"
check "the state of an unknown job is empty" 0 "$(login squeue -h --only-job-state -j 99 -o %T; echo $?)"
check "memory is a scheduled resource" 1 "$(login scontrol show config | grep -c '^SelectTypeParameters .*MEMORY')"

((failed == 0))

echo 'allowed_clouds: [slurm]' >~/.sky/config.yaml
cat >~/.slurm/config <<CONFIG
Host rowen
  HostName 127.0.0.1
  Port $ssh_port
  User ann
  IdentityFile $work/key
CONFIG
cat >task.yaml <<'TASK'
num_nodes: 2
resources: {infra: slurm, accelerators: "H100:2", cpus: 2, memory: 4}
setup: touch ~/ready.$(hostname)
run: |
  test -e ~/ready.$(hostname) && echo "result $SKYPILOT_NODE_RANK $(hostname) $(id -un) $CUDA_VISIBLE_DEVICES"
TASK
free_gpus() { logged sky gpus list --infra slurm | grep -m 1 -oE '[0-9]+ of [0-9]+ free'; }
steps() { login scontrol -o show step "$job" | grep -oP ' Name=\K(batch|sky-\S+)' | paste -s -d ' '; }

check "sky check enables the cluster" 1 "$(logged sky check slurm | grep -m 1 -c 'Slurm: enabled')"
check "sky gpus list shows the GPUs" "16 of 16 free" "$(free_gpus)"
check "sky launch runs a task on two nodes" \
  "result 0 gpu1 ann SIM-gpu1-0,SIM-gpu1-1 result 1 gpu2 ann SIM-gpu2-0,SIM-gpu2-1" \
  "$(logged sky launch --yes --cluster test task.yaml | grep -oE 'result [0-9].*' | sort | paste -s -d ' ')"
((failed == 0))
job=$(login squeue --me -h -o %i)
check "sky gpus list counts the allocation" "12 of 16 free" "$(free_gpus)"
check "ssh enters a node through srun" gpu2 "$(logged ssh test-worker1 hostname | tail -n 1)"

logged sky exec --detach-run test --gpus H100:1 sleep 600 >/dev/null
await 'sky-2' steps
check "scontrol show step names SkyPilot's steps" "batch sky-skylet-keeper sky-2" "$(steps)"
logged sky cancel --yes test 2 >/dev/null
await '^batch sky-skylet-keeper$' steps
check "sky status finds the allocation" 1 "$(logged sky status --refresh test | grep -c '^test .* UP ')"

logged sky down --yes test >/dev/null
check "sky down releases the nodes" "" "$(login squeue -h)"
check "a finished job has no steps" "Job step $job not found" "$(login scontrol show step "$job")"
summarize
