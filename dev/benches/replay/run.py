#!/usr/bin/env python3
"""Measures the CPU time of `rowen sim sacct` for 100,000 jobs on 4,096 GPUs with a backlog. ROWEN names the binary.

The script generates a month of accounting records, in which 200 users submit more work to three partitions than the
cluster can run. It also replays the first quarter of the jobs, to show how the CPU time grows.
"""

import argparse
import heapq
import json
import math
import random
import resource
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[3]))

from dev.benches.harness import figure, print_report  # noqa: E402
from dev.testbed import ROWEN, clean_env  # noqa: E402

HOUR_S = 3600
START_S = 1_772_000_000
NODE_GPUS = 8
# The share of the jobs, by their number of GPUs.
SIZES = {1: 0.45, 2: 0.12, 4: 0.13, 8: 0.2, 16: 0.05, 32: 0.03, 64: 0.015, 128: 0.004, 256: 0.001}
LIMITS_H = [1, 2, 4, 8, 12, 24, 48, 72]
USERS = 200
# Run times are log-normal with these parameters, so their mean is about five hours.
MEDIAN_RUN_S, RUN_SIGMA = 1.7 * HOUR_S, 1.6


def export(count: int, nodes: int, load: float) -> Iterator[str]:
    """The lines of `sacct -P` for a cluster that starts jobs in the order of their submission."""
    draw = random.Random(1)
    free = nodes * NODE_GPUS
    sizes = [min(gpus, free) for gpus in draw.choices(list(SIZES), list(SIZES.values()), k=count)]
    runs_s = [min(math.ceil(draw.lognormvariate(math.log(MEDIAN_RUN_S), RUN_SIGMA)), 72 * HOUR_S) for _ in sizes]
    users = draw.choices(range(USERS), [1 / rank for rank in range(1, USERS + 1)], k=count)
    gap_s = sum(gpus * run_s for gpus, run_s in zip(sizes, runs_s, strict=True)) / (count * free * load)
    submit_s, start_s = float(START_S), START_S
    running: list[tuple[int, int]] = []
    yield "JobID|User|Partition|Submit|Start|ElapsedRaw|TimelimitRaw|AllocTRES"
    for job, (gpus, run_s, user) in enumerate(zip(sizes, runs_s, users, strict=True), 1):
        submit_s += draw.expovariate(1 / gap_s)
        start_s = max(start_s, int(submit_s))
        while free < gpus:
            end_s, released = heapq.heappop(running)
            start_s, free = max(start_s, end_s), free + released
        free -= gpus
        heapq.heappush(running, (start_s + run_s, gpus))
        wanted_s = run_s * draw.uniform(1, 4)
        limit_h = next((hours for hours in LIMITS_H if hours * HOUR_S >= wanted_s), LIMITS_H[-1])
        tres = f"gres/gpu={gpus},node={math.ceil(gpus / NODE_GPUS)}"
        yield f"{job}|user{user}|part{user % 3}|{int(submit_s)}|{start_s}|{run_s}|{limit_h * 60}|{tres}"


def replay(count: int, nodes: int, load: float) -> tuple[float, dict[str, float]]:
    """Returns the CPU time in seconds, and the figures of the replay without fillers or leases."""
    text = "\n".join(export(count, nodes, load))
    command = [ROWEN, "sim", "sacct", "-", "--nodes", str(nodes), "--gpus", str(NODE_GPUS), "--json"]
    before_s = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    output = subprocess.run(command, input=text, env=clean_env(), text=True, stdout=subprocess.PIPE, check=True).stdout
    cpu_s = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before_s
    figures = {one["name"]: one["value"] for one in json.loads(output)["figures"] if not one.get("case")}
    if figures["jobs"] != count:
        raise SystemExit(f"{figures['jobs']:.0f} of {count} jobs were replayed")
    return cpu_s, figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=100_000, help="number of jobs [default: %(default)s]")
    parser.add_argument("--nodes", type=int, default=512, help="number of nodes with 8 GPUs [default: %(default)s]")
    parser.add_argument("--load", type=float, default=1.1, help="submitted work / capacity [default: %(default)s]")
    parser.add_argument("--export", action="store_true", help="print the export instead of replaying it")
    args = parser.parse_args()
    if args.export:
        print("\n".join(export(args.jobs, args.nodes, args.load)))
        return
    quarter_s, _ = replay(args.jobs // 4, args.nodes, args.load)
    cpu_s, result = replay(args.jobs, args.nodes, args.load)
    case = f"{args.jobs} jobs"
    print_report(
        [
            figure("cpu", case, cpu_s, "s"),
            figure("cpu_per_job", case, 1000 * cpu_s / args.jobs, "ms", ("a quarter", 4000 * quarter_s / args.jobs)),
            figure("wait_mean", case, result["wait_mean"] / HOUR_S, "h"),
            figure("used", case, 100 * result["used_by_jobs"] / (result["used_by_jobs"] + result["idle"]), "%"),
        ]
    )


if __name__ == "__main__":
    main()
