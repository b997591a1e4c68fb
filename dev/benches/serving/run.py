#!/usr/bin/env python3
"""Serves SmolLM2 by llama.cpp's server under `rowen dev` through faults drawn from a seed. ROWEN names the binary.

It exits 1 if a request is lost outside an engine that it has killed or stopped, or if fewer than `min` instances are
ready while GPUs are to be had. `terms.py` has the times that Rowen is held to, and `judge.py` has the excuses.
"""

import argparse
import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

# The imports below are to leave no files in the repository.
sys.dont_write_bytecode = True

import report  # noqa: E402
from callers import calling, watching  # noqa: E402
from cluster import Broken, running  # noqa: E402
from install import Installed, Missing, install  # noqa: E402
from judge import ANSWERED, Verdict, judge  # noqa: E402
from record import Record  # noqa: E402
from scenes import play  # noqa: E402
from service import Service  # noqa: E402


def serve(folder: Path, installed: Installed, record: Record, seed: int, minutes: float) -> Verdict:
    """Runs the cluster, the clients and the faults, and judges what happened."""
    start, failure = None, None
    with ExitStack() as stack:
        try:
            cluster = stack.enter_context(running(folder))
            stack.callback(report.save_views, cluster)
            service = Service(cluster, record, installed)
            service.wanted = service.deploy()
            stack.enter_context(watching(cluster.addr, record))
            service.settle()
            start = record.now()
            stack.enter_context(calling(seed, record))
            play(service, seed, minutes * 60)
        except Broken as error:
            failure = str(error)
        end = record.now()
    verdict = judge(record, start or end, end)
    if failure or not verdict.fates[ANSWERED]:
        verdict.breaches.append((end, failure or "no request was answered"))
    return verdict


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=30, help="no fault begins after this time (default: 30)")
    parser.add_argument("--seed", type=int, default=1, help="the faults are drawn from it (default: 1)")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    try:
        installed = install()
    except Missing as missing:
        print(f"!!! SKIPPED serving: {missing}")
        return 0
    record = Record()
    with tempfile.TemporaryDirectory(prefix="rowen-serving-") as name:
        folder = Path(name).resolve()
        verdict = serve(folder, installed, record, args.seed, args.minutes)
        print(f"\nseed {args.seed}, {record.now() / 60:.1f} minutes")
        report.print_counts(record, verdict)
        if not verdict.breaches:
            print("every promise was kept")
            return 0
        print()
        report.print_breaches(record, verdict)
        print(f"diary.txt, story.txt, show.txt and the logs are in {report.keep(folder, record, verdict)}")
        return 1


if __name__ == "__main__":
    sys.exit(main())
