#!/bin/bash
# Runs one torchrun per node, with a rendezvous on the first node: torchrun.sbatch PORT PROGRAM
#SBATCH --job-name=torchrun
#SBATCH --nodes=2
#SBATCH --ntasks=2
#SBATCH --gpus-per-task=2
#SBATCH --cpus-per-task=2
set -eu

first=$(scontrol show hostnames "$SLURM_JOB_NODELIST" | head -n 1)
address=$(srun --nodes=1 --ntasks=1 -w "$first" hostname --ip-address)
srun torchrun --nnodes "$SLURM_NNODES" --nproc-per-node 2 \
  --rdzv-backend c10d --rdzv-id "$SLURM_JOB_ID" --rdzv-endpoint "${address%% *}:$1" "$2"
