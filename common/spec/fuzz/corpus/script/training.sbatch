#!/bin/bash
#SBATCH --job-name=llama
#SBATCH --partition=research
#SBATCH --nodes=4                # whole nodes
#SBATCH --ntasks-per-node=8
#SBATCH --gres=gpu:h100:8
#SBATCH --cpus-per-task=8
#SBATCH --mem=500G
#SBATCH --time=1-00:00:00
#SBATCH --output=logs/%x-%j.out
#SBATCH --signal=B:TERM@300
#SBATCH --mail-type=END --mail-user=me@example.com
#SBATCH --exclusive

source venv/bin/activate
export HEAD=$(scontrol show hostnames "$SLURM_JOB_NODELIST" | head -n 1)
srun torchrun --nnodes 4 train.py "$@"
