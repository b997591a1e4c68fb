#!/bin/bash
# Runs one Lightning process per GPU: lightning.sbatch PROGRAM [ARGUMENT]...
#SBATCH --job-name=lightning
#SBATCH --nodes=2
#SBATCH --ntasks-per-node=1
#SBATCH --gres=gpu:1
#SBATCH --time=0-00:30:00
#SBATCH --signal=SIGUSR1@90
#SBATCH --open-mode=append

srun python "$@"
