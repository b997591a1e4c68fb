#!/usr/bin/env python3
"""Measures the server CPU time of one page of `GET /v1/jobs` on a cluster that holds many jobs. ROWEN names the binary.

    ROWEN=target/release/rowen dev/benches/pages/run.py [--jobs 100000]

The script measures the first page, a page near the end, and a filter that matches only the last 100 jobs. For
comparison, it measures `rowen job list`, which returns every job. It then times a bulk cancel of 10,000 jobs.
"""

import argparse
import ctypes
import os
import statistics
import sys
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[3]))

from dev.benches.harness import Cluster, figure, print_report, request, start_cluster, submit_held  # noqa: E402

PAGE_JOBS = 100
BULK_JOBS = 10_000
BATCHES = 7
BATCH_REQUESTS = 50


def cpu_ms(cluster: Cluster) -> float:
    """Returns the CPU time of all server threads, including exited ones, with nanosecond resolution."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(cluster.server_pid, ctypes.byref(clock)):
        raise SystemExit(f"cannot read the server's CPU clock: {os.strerror(error)}")
    return time.clock_gettime_ns(clock.value) / 1e6


def last_cursor(cluster: Cluster, jobs: int) -> str:
    """Reads all pages, checks that they contain every job, and returns the cursor of the last full page."""
    seen, cursor, last_full = 0, "", ""
    with closing(cluster.connect()) as connection:
        while True:
            page = request(connection, f"/v1/jobs?limit={PAGE_JOBS}" + (f"&cursor={cursor}" if cursor else ""))
            seen += len(page["jobs"])
            if len(page["jobs"]) == PAGE_JOBS:
                last_full = cursor
            if not page.get("next_cursor") or seen > jobs:
                break
            cursor = str(page["next_cursor"])
    if seen != jobs:
        raise SystemExit(f"the pages contain {seen} jobs instead of {jobs}")
    return last_full


def idle_ms_per_s(cluster: Cluster) -> float:
    """Returns the server's CPU rate without requests. The median ignores a snapshot that is still being written."""
    rates = []
    for _ in range(BATCHES):
        began, before_ms = time.monotonic(), cpu_ms(cluster)
        time.sleep(1)
        rates.append((cpu_ms(cluster) - before_ms) / (time.monotonic() - began))
    return statistics.median(rates)


def server_ms(cluster: Cluster, idle: float, action: Callable[[], object], repeats: int) -> float:
    """Returns the server CPU time of one action, minus the idle rate, as the median of several batches."""
    batches = []
    for _ in range(BATCHES):
        began, before_ms = time.monotonic(), cpu_ms(cluster)
        for _ in range(repeats):
            action()
        used_ms = cpu_ms(cluster) - before_ms - idle * (time.monotonic() - began)
        batches.append(max(used_ms, 0) / repeats)
    return statistics.median(batches)


def page_ms(cluster: Cluster, idle: float, query: str) -> float:
    path = f"/v1/jobs?limit={PAGE_JOBS}{query}"
    with closing(cluster.connect()) as connection:
        if (found := len(request(connection, path)["jobs"])) != PAGE_JOBS:
            raise SystemExit(f"{path} returned {found} jobs instead of {PAGE_JOBS}")
        return server_ms(cluster, idle, partial(request, connection, path), BATCH_REQUESTS)


def cancel_s(cluster: Cluster) -> float:
    """Returns the wall time of the bulk cancel, and checks that no selected job is still active."""
    began = time.monotonic()
    cluster.run("cancel", "--name", "bulk-*")
    seconds = time.monotonic() - began
    with closing(cluster.connect()) as connection:
        if request(connection, "/v1/jobs?limit=1&name=bulk-*")["jobs"]:
            raise SystemExit("some jobs are still active after the bulk cancel")
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=100_000, help="number of jobs [default: 100000, the maximum]")
    args = parser.parse_args()
    if not 2 * PAGE_JOBS <= args.jobs <= 100_000:
        parser.error(f"--jobs must be between {2 * PAGE_JOBS} and 100000")
    bulk = min(BULK_JOBS, args.jobs - PAGE_JOBS)

    with start_cluster("--nodes", "1") as cluster:
        for prefix, jobs in (("bulk", bulk), ("other", args.jobs - bulk - PAGE_JOBS), ("late", PAGE_JOBS)):
            submit_held(cluster, prefix, jobs)
        queries = {
            "first page": "",
            "page near the end": f"&cursor={last_cursor(cluster, args.jobs)}",
            "name filter": "&name=late-*",
        }
        idle = idle_ms_per_s(cluster)
        pages = {name: page_ms(cluster, idle, query) for name, query in queries.items()}
        full = ("full list", server_ms(cluster, idle, partial(cluster.run, "job", "list"), 1))
        figures = [figure("page_cpu", name, used_ms, "ms", full) for name, used_ms in pages.items()]
        figures.append(figure("bulk_cancel", f"{bulk} jobs", cancel_s(cluster), "s"))
    print_report(figures)


if __name__ == "__main__":
    main()
