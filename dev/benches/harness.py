"""Runs `rowen dev` for a benchmark, sends requests to it, and prints the report. ROWEN names the binary."""

import http.client
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

ROWEN = str(Path(os.environ.get("ROWEN", "target/release/rowen")).resolve())
ENV = {name: value for name, value in os.environ.items() if not name.startswith("ROWEN_")}
# Concurrent submissions share disk syncs.
SUBMITTERS = 16

Figure = dict[str, object]


@dataclass(frozen=True)
class Cluster:
    addr: str
    server_pid: int
    directory: Path

    def connect(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(self.addr, timeout=60)

    def start(self, *words: str) -> "subprocess.Popen[str]":
        env = ENV | {"ROWEN_ADDR": self.addr}
        return subprocess.Popen([ROWEN, *words], env=env, text=True, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)

    def rowen(self, *words: str) -> str:
        with self.start(*words) as process:
            output = process.communicate(timeout=600)[0]
        if process.returncode not in (0, 3):
            raise SystemExit(f"rowen {' '.join(words)} exited with code {process.returncode}")
        return output.strip()

    def wait_for(self, job: str, state: str) -> None:
        deadline = time.monotonic() + 600
        while (now := json.loads(self.rowen("job", "show", job, "-o", "json"))["state"]) != state:
            if now in ("failed", "cancelled") or time.monotonic() > deadline:
                raise SystemExit(f"job {job} is {now} instead of {state}")
            time.sleep(0.05)


@contextmanager
def start_cluster(*options: str, port: int = 0) -> Iterator[Cluster]:
    """Runs `rowen dev` with these options. Port 0 selects a free port."""
    with socket.create_server(("127.0.0.1", port)) as free:
        listen = f"127.0.0.1:{free.getsockname()[1]}"
    with tempfile.TemporaryDirectory() as directory:
        ready = Path(directory, "ready")
        words = ["dev", "--listen", listen, "--data", f"{directory}/dev", "--ready-file", str(ready), *options]
        with subprocess.Popen([ROWEN, *words], env=ENV | {"ROWEN_ADDR": listen}, stdout=subprocess.DEVNULL) as dev:
            try:
                while not ready.exists():
                    if dev.poll() is not None:
                        raise SystemExit("rowen dev exited before the cluster was ready")
                    time.sleep(0.1)
                started = json.loads(ready.read_text())
                yield Cluster(started["addr"], started["server_pid"], Path(directory))
            finally:
                dev.terminate()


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
