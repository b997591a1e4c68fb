#!/bin/bash
#SBATCH --nodes=$NODES
#SBATCH --gpus=h100:8,a100:8
