#!/bin/bash
#SBATCH -N 2
#SBATCH -G 4
srun python train.py
