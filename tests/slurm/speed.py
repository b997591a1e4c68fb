#!/usr/bin/env python3
"""Measures `sbatch` and `squeue` beside Slurm's own, and fails if Rowen is slower.

    ROWEN=target/release/rowen tests/slurm/speed.py

All jobs are held. Slurm's controller runs without authentication and accounting, which only makes it faster.
"""

import json
import statistics
import subprocess
import sys
import time

import clusters
from clusters import Cluster, Nodes

NODES = Nodes("gpu", 64)
CALLS = 1_000
ROUNDS = 10
LISTINGS = 11
SCRIPT = "#!/bin/sh\n#SBATCH --hold --partition=gpu --nodes=2 --gres=gpu:8 --time=60\nsrun true\n"


def submit_s(cluster: Cluster) -> float:
    (cluster.directory / "job.sh").write_text(SCRIPT)
    loop = f'for i in $(seq {CALLS}); do "$0" job.sh >/dev/null || exit; done'
    began = time.monotonic()
    subprocess.run(["sh", "-c", loop, cluster.commands / "sbatch"], env=cluster.env, cwd=cluster.directory, check=True)
    return time.monotonic() - began


def list_s(cluster: Cluster) -> float:
    began = time.monotonic()
    lines = cluster.output("squeue", "-h").count("\n")
    if lines != CALLS * ROUNDS:
        sys.exit(f"squeue listed {lines} jobs")
    return time.monotonic() - began


def main() -> None:
    with clusters.slurm([NODES]) as slurm, clusters.rowen([NODES], ["gpu"]) as rowen:
        figures = {}
        for name, measure, runs in (("1,000 sbatch calls", submit_s, ROUNDS), ("squeue, 10,000 jobs", list_s, LISTINGS)):
            pairs = [(measure(slurm), measure(rowen)) for _ in range(runs)]
            theirs, ours = (statistics.median(side) for side in zip(*pairs, strict=True))
            figures[name] = {"slurm_s": round(theirs, 3), "rowen_s": round(ours, 3), "ratio": round(ours / theirs, 2)}
    print(json.dumps(figures, indent=2))
    sys.exit(any(figure["ratio"] > 1 for figure in figures.values()))


if __name__ == "__main__":
    main()
