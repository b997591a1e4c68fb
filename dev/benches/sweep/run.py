#!/usr/bin/env python3
"""Measures an array of 10,000 tasks, 500 at a time, on `rowen dev --nodes 64`. ROWEN names the binary.

The script times `rowen queue` while the array runs, and on the empty cluster before and after. It also counts the nodes
whose heartbeat timeout expired. TASK_S is the duration of a task in seconds [default: 120]. With short tasks, the run
measures how fast the machine starts processes for all 64 nodes.
"""

import os
import statistics
import sys
import time
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[3]))

from dev.benches.harness import Cluster, figure, print_report, start_cluster  # noqa: E402

TASK_S = os.environ.get("TASK_S", "120")


def command_ms(cluster: Cluster, *words: str) -> float:
    began = time.monotonic()
    cluster.run(*words)
    return (time.monotonic() - began) * 1000


def seconds_until_running(cluster: Cluster, tasks: int) -> float:
    """Waits until exactly this many tasks of the array are running."""
    began = time.monotonic()
    running = lambda: cluster.json("job", "show", "sweep")["array"]["running"]
    cluster.until(f"{tasks} tasks are running", lambda: running() == tasks, 300, 0.1)
    return time.monotonic() - began


def queue_ms(cluster: Cluster, seconds: int) -> list[float]:
    """Times `rowen queue` five times a second."""
    times, until = [], time.monotonic() + seconds
    while time.monotonic() < until:
        times.append(command_ms(cluster, "queue"))
        time.sleep(0.2)
    return times


def timed_out_nodes(cluster: Cluster) -> int:
    logs = (cluster.directory / "data/logs").iterdir()
    return sum("the node lease expired because" in log.read_text() for log in logs)


def main() -> None:
    with start_cluster("--nodes", "64") as cluster:
        empty = queue_ms(cluster, 8)
        submit = ["submit", "--name", "sweep", "--array", "1-10000%500", "--", "sleep", TASK_S]
        figures = [
            figure("submit", "10000 tasks", command_ms(cluster, *submit), "ms"),
            figure("start", "500 tasks", seconds_until_running(cluster, 500), "s"),
        ]
        busy_ms = statistics.median(queue_ms(cluster, 45))
        figures += [
            figure("timed_out_nodes", "before the cancel", timed_out_nodes(cluster), "nodes"),
            figure("cancel", "10000 tasks", command_ms(cluster, "cancel", "sweep"), "ms"),
            figure("stop", "500 tasks", seconds_until_running(cluster, 0), "s"),
            figure("timed_out_nodes", "after the cancel", timed_out_nodes(cluster), "nodes"),
        ]
        empty_ms = statistics.median(empty + queue_ms(cluster, 8))
        figures.append(figure("queue", "500 tasks", busy_ms, "ms", ("empty cluster", empty_ms)))
    print_report(figures)


if __name__ == "__main__":
    main()
