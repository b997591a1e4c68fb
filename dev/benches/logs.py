#!/usr/bin/env python3
"""Compares the CPU time that a log of a million lines costs with two binaries of the same build profile.

The time is that of the task, its shim, the agent, the replica and `rowen logs`. The new binary must also read the logs that
the old one wrote. Usage: ROWEN=NEW dev/benches/logs.py OLD
"""

import resource
import statistics
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from dev.testbed import ROWEN, Cluster, check

LINES, RUNS, LIMIT = 1_000_000, 3, 1.2
PROGRAMS = {"buffered": ["seq", str(LINES)], "line by line": ["stdbuf", "-oL", "seq", str(LINES)]}


def children_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def start(cluster: Cluster) -> None:
    cluster.start("replica", "serve", "--config", "replica.toml")
    cluster.run("cluster", "wait", "--voters", 1)
    gpu = {"model": "H100", "count": 1, "memory_mib": 81920}
    fabric = {"nodes": [{"names": "n1", "gpu": gpu, "cpus": 2, "memory_mib": 4096}]}
    cluster.run("fabric", "set", cluster.write("fabric.json", fabric))
    cluster.start("n1", *cluster.prepare_agent("n1", 1))
    cluster.run("cluster", "wait", "--nodes", 1)


def read(cluster: Cluster) -> None:
    check(cluster.run("logs", 1).split() == [str(line + 1) for line in range(LINES)], "the log is incomplete")


def measure(binary: str, program: list[str], reopens: bool) -> float:
    """Returns the CPU seconds of a new cluster in which one task prints the lines, and one client reads them."""
    with tempfile.TemporaryDirectory(prefix="rowen-logs-") as directory, Cluster(Path(directory)) as cluster:
        cluster.binary, cluster.command_s, before = binary, 300, children_s()
        cluster.prepare_replica("replica", cluster.addresses[0])
        start(cluster)
        cluster.run("submit", "--wait", "--", *program)
        read(cluster)
        cluster.stop()
        seconds = children_s() - before
        if reopens:
            cluster.binary = ROWEN
            start(cluster)
            read(cluster)
        return seconds


def main() -> None:
    ratios = []
    for name, program in PROGRAMS.items():
        pairs = [(measure(sys.argv[1], program, run == 0), measure(ROWEN, program, False)) for run in range(RUNS)]
        old, new = map(statistics.median, zip(*pairs, strict=True))
        ratios.append(new / old)
        print(f"{name}: {old:.2f} s before, {new:.2f} s now, {new / old:.2f} times", flush=True)
    check(max(ratios) <= LIMIT, f"logs cost more than {LIMIT} times as much")


if __name__ == "__main__":
    main()
