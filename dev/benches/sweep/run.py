#!/usr/bin/env python3
"""Measures a sweep of 10,000 tasks, 500 at once, on `rowen dev --nodes 64`. ROWEN names the binary.

`rowen queue` is timed meanwhile, and on the empty cluster before and after. The run fails if the submission takes a
second, if `rowen queue` takes twice as long, or if a node lease runs out before the cancel. TASK_S is how many seconds a
task lasts. With short tasks the run measures how fast the machine starts processes for all 64 nodes.
"""

import json
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

ROWEN = os.environ.get("ROWEN", "target/release/rowen")
TASK_S = os.environ.get("TASK_S", "120")


@contextmanager
def cluster() -> Iterator[tuple[str, Path]]:
    """Runs a cluster and gives its address and the folder of its logs."""
    with tempfile.TemporaryDirectory() as folder:
        ready = Path(folder, "ready")
        words = ["dev", "--nodes", "64", "--data", f"{folder}/dev", "--ready-file", str(ready)]
        with subprocess.Popen([ROWEN, *words], stdout=subprocess.DEVNULL) as dev:
            try:
                while not ready.exists():
                    if dev.poll() is not None:
                        raise SystemExit("rowen dev has ended")
                    time.sleep(0.1)
                yield json.loads(ready.read_text())["addr"], Path(folder, "dev/logs")
            finally:
                dev.terminate()


def rowen(addr: str, *words: str) -> tuple[float, str]:
    """Returns how many milliseconds a command took, and what it printed."""
    began = time.monotonic()
    printed = subprocess.check_output([ROWEN, *words], env={"ROWEN_ADDR": addr}, text=True, timeout=60)
    return (time.monotonic() - began) * 1000, printed


def seconds_until(addr: str, state: str, tasks: int) -> float:
    """Waits until so many tasks of the sweep are in a state."""
    began = time.monotonic()
    while json.loads(rowen(addr, "job", "show", "sweep", "-o", "json")[1])["array"][state] != tasks:
        if time.monotonic() - began > 300:
            raise SystemExit(f"{tasks} tasks are never {state}")
        time.sleep(0.1)
    return time.monotonic() - began


def queue_ms(addr: str, seconds: int) -> list[float]:
    """Times `rowen queue` five times a second."""
    times, until = [], time.monotonic() + seconds
    while time.monotonic() < until:
        times.append(rowen(addr, "queue")[0])
        time.sleep(0.2)
    return times


def nodes_cut_off(logs: Path) -> int:
    return sum("the node lease expired because" in log.read_text() for log in logs.iterdir())


def main() -> None:
    with cluster() as (addr, logs):
        empty = queue_ms(addr, 8)
        submit_ms, _ = rowen(addr, "submit", "--name", "sweep", "--array", "1-10000%500", "--", "sleep", TASK_S)
        print(f"submitted in {submit_ms:.0f} ms; 500 tasks have GPUs {seconds_until(addr, 'running', 500):.1f} s later")
        busy_ms = statistics.median(queue_ms(addr, 45))
        print(rowen(addr, "queue")[1], end="")
        cut_off = nodes_cut_off(logs)
        cancel_ms, _ = rowen(addr, "cancel", "sweep")
        print(f"cancelled in {cancel_ms:.0f} ms; the last task has ended {seconds_until(addr, 'running', 0):.1f} s later")
        empty_ms = statistics.median(empty + queue_ms(addr, 8))
        print(f"rowen queue: {busy_ms:.1f} ms, on the empty cluster {empty_ms:.1f} ms: {busy_ms / empty_ms:.2f} times")
        print(f"nodes whose node lease ran out: {cut_off} before the cancel, {nodes_cut_off(logs)} in all")
        if submit_ms >= 1000 or busy_ms > 2 * empty_ms or cut_off:
            raise SystemExit("a bar was missed")


if __name__ == "__main__":
    main()
