#!/bin/bash
#SBATCH -N 2
#SBATCH -G 4
python train.py
