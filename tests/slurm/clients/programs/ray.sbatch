#!/bin/bash
# Starts a Ray cluster with one background step per node, then runs a driver: ray.sbatch PORT DIRECTORY DRIVER
#SBATCH --job-name=ray
#SBATCH --nodes=2
#SBATCH --tasks-per-node=1
#SBATCH --cpus-per-task=1
#SBATCH --gpus-per-task=1
#SBATCH --mem-per-cpu=4GB
#SBATCH --time=10
set -eu

# Ray must not start unless its tasks can see the file that test_ray.py wrote.
srun sh -c 'ls ~/ray_bootstrap_config.yaml'

mapfile -t hosts < <(scontrol show hostnames "$SLURM_JOB_NODELIST")
# All nodes of the test cluster are this machine. Ray would replace 127.0.0.1 with the machine's network address.
address=127.0.0.2
# With port 0, the kernel chooses the workers' ports. By default, both nodes would use the same range.
options=(--block --min-worker-port 0 --max-worker-port 0 --node-ip-address "$address" --object-store-memory 80000000
  --num-cpus "$SLURM_CPUS_PER_TASK" --num-gpus "$SLURM_GPUS_PER_TASK")

srun --nodes=1 --ntasks=1 -w "${hosts[0]}" \
  ray start --head --port "$1" --temp-dir "$2" --include-dashboard=false --disable-usage-stats "${options[@]}" &
until [[ -e $2/ray_current_cluster ]]; do
  kill -0 $!
  sleep 0.2
done
for host in "${hosts[@]:1}"; do
  srun --nodes=1 --ntasks=1 -w "$host" ray start --address "$address:$1" "${options[@]}" &
done

# The steps are still running when the script exits. If one ends first, the driver would wait for its node forever.
python "$3" "$address" "$1" "$SLURM_JOB_NUM_NODES" &
wait -n
