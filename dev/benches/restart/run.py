#!/usr/bin/env python3
"""Measures how long a training run is down after a failure, with TLS and default settings. Needs root.

  idle     20 failures of five runs. A replacement node is idle.
  busy     20 failures of five runs. Every replacement has a filler or a borrower.
  single   One failure of each kind, without other jobs. A run may fail or restart, so this also measures old releases.
  slurm    A crash and a dead node under Debian's Slurm.

In `idle` and `busy`, other jobs are waiting. These parts fail if a run fails, waits behind a later job, restarts after
a short network loss, or has two attempts at once. Each run has its own cluster and namespaces, and all run at once.

ROWEN names the binary, NVML the stand-in from `cargo build -p rowen-agent --examples`, and TORCH_PYTHON an interpreter
with PyTorch. run.sh installs PyTorch, and then runs this program.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable
from dataclasses import asdict
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[3]))

from dev.benches.harness import Figure, figure, print_report  # noqa: E402
from dev.benches.restart import recovery, slurm  # noqa: E402
from dev.benches.restart.plans import PARTS  # noqa: E402
from dev.benches.restart.recovery import Outcome  # noqa: E402
from dev.testbed import Failure, require_namespaces  # noqa: E402
from dev.testbed.machines import isolate  # noqa: E402


def measure_one(part: str, number: int, directory: Path) -> None:
    """Prints the outcomes of one run as lines of JSON."""
    directory.mkdir(parents=True)
    outcomes: Iterable[Outcome]
    try:
        if part == "slurm":
            outcomes = [slurm.measure(slurm.CASES[number], directory)]
        else:
            outcomes = recovery.measure(PARTS[part][number], directory)
        for outcome in outcomes:
            result = "no restart" if outcome.down_s is None else f"{outcome.down_s:.1f} s"
            result += "" if outcome.after_victim_s is None else f", {outcome.after_victim_s:.1f} s after the last victim"
            print(f"{part} {number}: {outcome.case}: {result} (load {os.getloadavg()[0]:.1f})", file=sys.stderr)
            print(json.dumps(asdict(outcome)), flush=True)
    except Failure as failure:
        sys.exit(f"{part} {number}: FAILED: {failure}")


def measure_all(part: str, directory: Path) -> list[Outcome]:
    runs = []
    for number in range(len(slurm.CASES if part == "slurm" else PARTS[part])):
        words = [sys.executable, __file__, part, "--run", str(number), "--keep", str(directory)]
        runs.append(subprocess.Popen(words, stdout=subprocess.PIPE, text=True))
        time.sleep(3)  # Starting a cluster takes CPU time.
    lines = [line for run in runs for line in run.communicate()[0].splitlines()]
    if failed := sum(run.returncode != 0 for run in runs):
        sys.exit(f"error: {failed} of {len(runs)} runs failed")
    return [Outcome(**json.loads(line)) for line in lines]


def summarize(outcomes: list[Outcome]) -> list[Figure]:
    figures = [figure("failures", "all", len(outcomes), "")]
    for case in sorted({outcome.case for outcome in outcomes}):
        times = [outcome.down_s for outcome in outcomes if outcome.case == case and outcome.down_s is not None]
        figures.append(figure("restarts", case, len(times), ""))
        if times:
            figures.append(figure("time_to_restart_p50", case, statistics.median(times), "s"))
    if delays := [outcome.after_victim_s for outcome in outcomes if outcome.after_victim_s is not None]:
        figures.append(figure("start_after_last_victim_p50", "all", statistics.median(delays), "s"))
        figures.append(figure("start_after_last_victim_max", "all", max(delays), "s"))
    return [*figures, figure("load_average", "5 minutes", os.getloadavg()[1], "")]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", choices=[*PARTS, "slurm"])
    parser.add_argument("--run", type=int, metavar="N", help="measure only this run, from 0, and print no report")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep the clusters' data and logs in this directory")
    parser.add_argument("--install", action="store_true", help="only download Slurm, for the part `slurm`")
    args = parser.parse_args()
    require_namespaces()
    if args.run is not None:
        isolate()
    elif args.part == "slurm":
        slurm.install()
    if args.install:
        return
    # The workers outlive the measurement, and can still create files.
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as temporary:
        directory = (args.keep or Path(temporary)).resolve()
        if args.run is None:
            print_report(summarize(measure_all(args.part, directory)))
        else:
            measure_one(args.part, args.run, directory / f"{args.part}{args.run}")


if __name__ == "__main__":
    main()
