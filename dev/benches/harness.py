"""Runs `rowen dev` for a benchmark, sends requests to it, and prints the report. ROWEN names the binary."""

import http.client
import json
import sys
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from dev import testbed
from dev.testbed import ACCEPTED, check

# Concurrent submissions share disk syncs.
SUBMITTERS = 16

Figure = dict[str, object]


class Cluster(testbed.Cluster):
    command_s = wait_s = stop_s = 600
    good = ACCEPTED
    addr: str
    server_pid: int

    def connect(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(self.addr, timeout=60)

    def wait_for(self, job: str, state: str) -> None:
        def has_state() -> bool:
            now = self.json("job", "show", job)["state"]
            check(now == state or now not in ("failed", "cancelled"), f"job {job} is {now} instead of {state}")
            return bool(now == state)

        self.until(f"job {job} is {state}", has_state, pause_s=0.05)


@contextmanager
def start_cluster(*options: str) -> Iterator[Cluster]:
    """Runs `rowen dev` with these options."""
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory)) as cluster:
        ready = cluster.start_dev(*options)
        cluster.addr, cluster.server_pid = ready["addr"], ready["server_pid"]
        yield cluster


def fetch(connection: http.client.HTTPConnection, path: str, body: object = None, method: str = "POST") -> bytes:
    """Sends a GET request, or a `method` request with JSON or the bytes of a form. Returns the response's body."""
    if body is None:
        connection.request("GET", path)
    elif isinstance(body, bytes):
        connection.request(method, path, body, {"Sec-Fetch-Site": "same-origin"})
    else:
        connection.request(method, path, json.dumps(body).encode(), {"Content-Type": "application/json"})
    response = connection.getresponse()
    content = response.read()
    if not 200 <= response.status < 300:
        raise SystemExit(f"{path}: HTTP {response.status}: {content.decode(errors='replace')[:1500]}")
    return content


def request(connection: http.client.HTTPConnection, path: str, body: object = None) -> Any:
    """Like `fetch`, but parses the response as JSON."""
    return json.loads(fetch(connection, path, body))


def submit_all(cluster: Cluster, jobs: Sequence[object]) -> None:
    """Submits jobs in no particular order."""

    def submit_share(first: int) -> None:
        with closing(cluster.connect()) as connection:
            for job in jobs[first::SUBMITTERS]:
                fetch(connection, "/v1/jobs", job)

    with ThreadPoolExecutor(SUBMITTERS) as pool:
        list(pool.map(submit_share, range(SUBMITTERS)))


def submit_held(cluster: Cluster, prefix: str, jobs: int) -> None:
    """Submits held jobs named PREFIX-N. An array would be cheaper, but it is listed as a single job."""
    submit_all(cluster, [{"name": f"{prefix}-{number}", "command": ["true"], "hold": True} for number in range(jobs)])


def figure(name: str, case: str, value: float, unit: str, peer: tuple[str, float] | None = None) -> Figure:
    """Prints a result to standard error, and returns it in the form of `rowen bench --json`."""
    beside = f"; {peer[0]}: {peer[1]:.2f}" if peer else ""
    print(f"{name} ({case}): {value:.2f} {unit}{beside}", file=sys.stderr, flush=True)
    result: Figure = {"name": name, "case": case, "value": value, "unit": unit}
    return result | {"peer": peer[0], "peer_value": peer[1]} if peer else result


def print_report(figures: Sequence[Figure]) -> None:
    """Prints the report that `compare.py` reads. A script that finds a wrong result exits with an error instead."""
    print(json.dumps({"figures": figures, "ok": True}))
