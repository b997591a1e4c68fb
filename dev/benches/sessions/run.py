#!/usr/bin/env python3
"""Measures `rowen exec`, `rowen step` and `rowen cp` on a local cluster. ROWEN names the binary.

    ROWEN=target/release/rowen dev/benches/sessions/run.py

Each figure has its bound from the same run: a command that only asks the cluster, a gang of the step's size, and the
heartbeats of the idle cluster.
"""

import os
import statistics
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[3]))

from dev.benches.harness import Cluster, Figure, figure, print_report, start_cluster  # noqa: E402
from dev.testbed import ROWEN  # noqa: E402

NODES = 8
RUNS = 51
STEPS = 1_000
COPY_BYTES = 2 * 10**9
HEARTBEAT_MS = 300


def memory_mib(cluster: Cluster) -> float:
    return int(Path(f"/proc/{cluster.server_pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE") / 2**20


def first_byte_ms(cluster: Cluster, *words: str) -> float:
    began = time.monotonic()
    command = [ROWEN, *words]
    with subprocess.Popen(command, env=cluster.env, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
        if process.stdout is None or not process.stdout.read(1):
            raise SystemExit(f"rowen {words[0]} printed nothing")
        took_ms = (time.monotonic() - began) * 1000
        process.communicate()
    return took_ms


def start_ms(cluster: Cluster, launch: Callable[[list[str]], object]) -> float:
    """Returns the time from the start of the client until the last process has started."""
    stamps = cluster.directory / "stamps"
    stamps.write_text("")
    began_ns = time.time_ns()
    launch(["--", "sh", "-c", f"date +%s%N >>{stamps}"])
    started_ns = [int(stamp) for stamp in stamps.read_text().split()]
    if len(started_ns) != NODES:
        raise SystemExit(f"{len(started_ns)} of {NODES} processes started")
    return (max(started_ns) - began_ns) / 1e6


def longest_heartbeat_gap_ms(cluster: Cluster, action: Callable[[], object]) -> float:
    """Returns the longest time between two answered heartbeats of any agent, each of which renews its lease file."""
    files = list(cluster.directory.glob("data/nodes/*/lease"))
    done, gaps = threading.Event(), []

    def watch() -> None:
        seen: dict[Path, tuple[int, float]] = {}
        while not done.wait(0.01):
            for file in files:
                (expiry,), now = struct.unpack_from("<Q", file.read_bytes()), time.monotonic()
                before, since = seen.setdefault(file, (expiry, now))
                gaps.append((now - since) * 1000)
                if expiry != before:
                    seen[file] = (expiry, now)

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        action()
    finally:
        done.set()
        watcher.join()
    return max(gaps)


def measure_starts(cluster: Cluster, job: str) -> list[Figure]:
    def gang(command: list[str]) -> None:
        cluster.wait_for(cluster.run("submit", "--parsable", "-n", str(NODES), "-g", "8", *command), "completed")

    def step(command: list[str]) -> None:
        cluster.run("step", "--job", job, *command)

    samples = [
        (
            first_byte_ms(cluster, "exec", job, "--", "echo"),
            first_byte_ms(cluster, "why", job),
            start_ms(cluster, step),
            start_ms(cluster, gang),
        )
        for _ in range(RUNS)
    ]
    exec_ms, why_ms, step_ms, gang_ms = (statistics.median(column) for column in zip(*samples))
    return [
        figure("exec_first_byte", "echo", exec_ms, "ms", ("rowen why", why_ms)),
        figure("step_start", f"{NODES} nodes", step_ms, "ms", ("gang", gang_ms)),
    ]


def measure_loop(cluster: Cluster) -> list[Figure]:
    loop = f"for n in $(seq {STEPS}); do rowen step -- true; done"
    began, before_mib = time.monotonic(), memory_mib(cluster)
    cluster.wait_for(cluster.run("submit", "--parsable", "--batch", "--", "sh", "-ec", loop), "completed")
    each_ms = (time.monotonic() - began) * 1000 / STEPS
    return [
        figure("step_time", f"{STEPS} steps", each_ms, "ms"),
        figure("replica_memory", f"{STEPS} steps", memory_mib(cluster), "MiB", ("before", before_mib)),
    ]


def measure_copy(cluster: Cluster, job: str) -> list[Figure]:
    source = cluster.directory / "source"
    with source.open("wb") as file:
        file.truncate(COPY_BYTES)
    idle_ms = longest_heartbeat_gap_ms(cluster, lambda: time.sleep(5))
    figures = []
    for name, words in (("upload", (str(source), f"{job}:/dev/null")), ("download", (f"{job}:{source}", "/dev/null"))):
        began = time.monotonic()
        gap_ms = longest_heartbeat_gap_ms(cluster, lambda: cluster.run("cp", *words))  # noqa: B023
        rate = COPY_BYTES / 1e6 / (time.monotonic() - began)
        figures.append(figure("copy_rate", name, rate, "MB/s"))
        figures.append(figure("heartbeat_gap", name, gap_ms, "ms", ("idle", idle_ms)))
    return figures


def main() -> None:
    timing = ["--heartbeat-ms", str(HEARTBEAT_MS), "--node-lease-ms", "10000"]
    with start_cluster("--nodes", str(2 * NODES), *timing) as cluster:
        job = cluster.run("submit", "--parsable", "--batch", "-n", str(NODES), "-g", "8", "--", "sleep", "1d")
        cluster.wait_for(job, "running")
        figures = measure_starts(cluster, job) + measure_copy(cluster, job) + measure_loop(cluster)
    print_report(figures)


if __name__ == "__main__":
    main()
