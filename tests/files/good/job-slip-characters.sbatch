#!/bin/bash
#SBATCH --output=“a.out”
# A “comment” does no harm.
python t.py –lr 1
