#!/usr/bin/env python3
"""Measures `sbatch` and `squeue` beside Slurm's own.

    ROWEN=target/release/rowen tests/slurm/speed.py

All jobs are held. Slurm's controller runs without authentication and accounting, which only makes it faster.
"""

import statistics
import subprocess
import sys
import time
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import clusters
from clusters import Cluster, Nodes

from dev.benches.harness import figure, print_report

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
        figures = []
        for name, case, measure, runs in (
            ("sbatch", f"{CALLS} calls", submit_s, ROUNDS),
            ("squeue", f"{CALLS * ROUNDS} jobs", list_s, LISTINGS),
        ):
            pairs = [(measure(slurm), measure(rowen)) for _ in range(runs)]
            theirs, ours = (statistics.median(side) for side in zip(*pairs, strict=True))
            figures.append(figure(name, case, ours, "s", ("Slurm", theirs)))
    print_report(figures)


if __name__ == "__main__":
    main()
