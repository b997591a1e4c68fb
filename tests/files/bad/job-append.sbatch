#!/bin/bash
#SBATCH --output=train.log
#SBATCH --open-mode=append
python train.py
