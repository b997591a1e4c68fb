"""Sums the numbers of all MPI ranks, counted from 1. With an argument, rank 3 aborts instead."""

import signal
import sys

from mpi4py import MPI

world = MPI.COMM_WORLD
if sys.argv[1:] and world.rank == 3:
    world.Abort(7)
    # MPICH returns after it has asked the launcher to end the job.
    signal.pause()
total = world.allreduce(world.rank + 1)
print(f"mpi {world.size}: {total}")
