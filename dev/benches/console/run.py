#!/usr/bin/env python3
"""Measures the console's pages on a large cluster, and the effect of open tabs on commits. ROWEN names the binary.

    ROWEN=target/release/rowen dev/benches/console/run.py [--gpus 131072] [--jobs 100000] [--tabs 200]

The script reports the median time and the size of each page, and the commit latency with and without open tabs. Rounds
with and without tabs alternate.

The cluster has one replica, without TLS. Every node is up, and running jobs occupy about 90% of the GPUs. One percent
of the jobs wait for GPUs, and the remaining jobs are held. There are 20 queues, a lease, a reservation, faulty GPUs,
500 buyers with keys, and a filler on up to a sixteenth of the nodes.

Only one node has a real agent, which runs a job with a log. The other nodes register and report their tasks as running,
but start no processes and send no heartbeats. A tab is an event stream that is read without a browser.
Each tab has its own URL, so that tabs cannot share a rendered page.
"""

import argparse
import json
import math
import multiprocessing
import selectors
import socket
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import count, cycle
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any
from urllib.parse import quote

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[3]))

from dev.benches.console.agents import GPUS, synchronize  # noqa: E402
from dev.benches.harness import (  # noqa: E402
    Cluster,
    Figure,
    fetch,
    figure,
    print_report,
    request,
    start_cluster,
    submit_all,
    submit_held,
)

PAGE_REQUESTS = 21
# A slow page gets fewer requests.
PAGE_TIME_MS = 10_000
BLOCK_NODES = 32
POD_BLOCKS = 16
GANG_NODES = 4
QUEUES = 20
BUYERS = 500
COMMIT_PAUSE_S = 0.002
# A tab's first update follows its connection by one second.
WARM_UP_S = 2
HOUR_MS = 3_600_000


def fabric(nodes: int) -> str:
    """Blocks of 4 racks and 8 leaf switches, in pods of 4 spine switches. Short names keep it in one log entry."""
    blocks = range(math.ceil(nodes / BLOCK_NODES))
    leafs = [{"names": f"l{block}-[0-7]", "spines": f"s{block // POD_BLOCKS}-[0-3]"} for block in blocks]
    gpu = {"model": "H100", "count": GPUS, "memory_mib": 81_559}
    racks = [
        {"names": f"n[{first}-{min(first + 8, nodes) - 1}]", "rack": f"r{first // 8}", "gpu": gpu}
        | {"leafs": leafs[first // BLOCK_NODES]["names"], "cpus": 192, "memory_mib": 2_097_152}
        for first in range(0, nodes, 8)
    ]
    spines = ",".join(sorted({leaf["spines"] for leaf in leafs}))
    return json.dumps({"site": "lab", "spines": spines, "leafs": leafs, "nodes": racks})


def gang(name: str, workers: int, number: int = 0) -> dict[str, object]:
    placement = {"workers": workers, "resources": {"gpus": GPUS}, "queue": f"team{number % QUEUES}"}
    return {"name": f"{name}-{number}", "command": ["sleep", "1d"], "time_limit": f"{2 + number % 40}h"} | placement


def synchronize_all(cluster: Cluster, nodes: int) -> None:
    with ThreadPoolExecutor(64) as pool:
        list(pool.map(partial(synchronize, cluster.addr), (f"n{node}" for node in range(1, nodes))))


def start_jobs(cluster: Cluster, nodes: int, jobs: int) -> dict[str, int]:
    """Submits `jobs` jobs, and returns the IDs of some of them."""
    script = "seq 1000; exec sleep 1d"
    ids = {"log": int(cluster.run("submit", "--parsable", "--nodes", "n0", "-g", "8", "--", "sh", "-c", script))}
    cluster.wait_for(str(ids["log"]), "running")
    gangs, waiting = (nodes * 9 // 10 - nodes // 8) // GANG_NODES, jobs // 100

    def call(path: str, body: object = None) -> Any:
        # The server would close a shared connection during the long steps.
        with closing(cluster.connect()) as connection:
            return request(connection, path, body)

    def submit(job: object) -> int:
        return int(call("/v1/jobs", job)["id"])

    ids["largest"] = submit(gang("largest", nodes // 8))
    submit_all(cluster, [gang("train", GANG_NODES, number) for number in range(gangs)])
    cluster.until("all jobs are placed", lambda: not call("/v1/jobs?limit=1&state=queued")["jobs"], 600, 0.2)
    synchronize_all(cluster, nodes)
    cluster.wait_for(str(ids["largest"]), "running")
    add_sales(cluster, nodes)
    ids["waiting"] = submit(gang("next", nodes // 4))
    submit_all(cluster, [gang("later", nodes // 4, number) for number in range(waiting)])
    ids["held"] = submit({"name": "probe", "command": ["true"], "hold": True})
    submit_held(cluster, "held", jobs - gangs - waiting - len(ids))
    return ids


def add_sales(cluster: Cluster, nodes: int) -> None:
    cluster.run("price", "set", "H100", "--kind", "on-demand", "--per-gpu-hour", "3")
    cluster.run("market", "set", "--forecast", "false")
    cluster.run("buyer", "set", "acme", "--credit", "10000")
    with closing(cluster.connect()) as connection:
        offer = request(connection, "/v1/quotes", {"gpus": GPUS, "duration": "4h"})["quote"]
        request(connection, "/v1/leases", offer["body"] | {"tenant": "acme"})
        for number in range(BUYERS):
            name = f"buyer{number}"
            fetch(connection, f"/v1/buyers/{name}", {"credit_micros": 10**9}, "PATCH")
            request(connection, f"/v1/buyers/{name}/corrections", {"amount_micros": number + 1, "reason": "setup"})
            request(connection, "/v1/keys", {"name": "app", "tenant": name})
            request(connection, f"/v1/buyers/{name}/invitations", {})
        filler = {"name": "chat", "command": ["sleep", "1d"], "resources": {"gpus": GPUS}, "value_per_gpu_hour": 1}
        served = {"serve": {"model": "chat", "engine": "vllm"}, "instances": {"min": 0, "max": nodes // 16}}
        request(connection, "/v1/fillers", filler | served)
    cluster.run("model", "price", "chat", "--input", "1", "--output", "2")
    cluster.run("calendar", "reserve", "repair", "--nodes", f"n{nodes - 1}", "--start", "+3d", "--for", "4h")


def populate(cluster: Cluster, nodes: int, jobs: int) -> dict[str, int]:
    (cluster.directory / "fabric.json").write_text(fabric(nodes))
    cluster.run("fabric", "set", str(cluster.directory / "fabric.json"))
    synchronize_all(cluster, nodes)
    cluster.run("fabric", "health", "set", "down", *(f"gpu:n{node}/3" for node in range(7, nodes, 256)))
    for number in range(QUEUES):
        cluster.run("queue", "set", f"team{number}", "--weight", str(1 + number % 4))
    return start_jobs(cluster, nodes, jobs)


def live_pages(ids: dict[str, int]) -> list[str]:
    zoomed = [f"fleet?level={level}&node=n1" for level in ("site", "pod", "block")]
    searches = ["jobs?q=no-such-name", "jobs?user=nobody", "jobs?state=running", "jobs?state=queued"]
    jobs = [f"jobs/{ids[name]}" for name in ("log", "largest", "waiting")]
    others = ["nodes/n1", "health", "queues", "timeline", "models", "market", "leases/1"]
    others += ["idle", "reservations", "prices", "buyers/acme", "earnings", "tokens", "batches", "keys/1"]
    others += ["model?name=chat", "fillers/chat"]
    return ["", "fleet", *zoomed, f"{zoomed[-1]}&color=owner", "jobs", *searches, *jobs, *others]


def other_pages(ids: dict[str, int]) -> list[str]:
    forms = [f"new-{kind}" for kind in ("queue", "reservation", "check", "buyer", "token", "key")]
    edits = [f"{name}/edit" for name in ("queues/team1", "buyers/acme", "keys/1")]
    jobs = [f"jobs/{ids['log']}/search?q=1", f"jobs/{ids['largest']}/terminal"]
    sales = ["playground", "prices/gpu", "prices/model", "buyers/acme/adjust", "leases/1/extend", "leases/1/keys"]
    return [*forms, *edits, *jobs, *sales, "health/rules", "fillers/chat/scale", "runbooks/a-replica-is-gone"]


def previews(nodes: int) -> dict[str, str]:
    """The fields of the forms that run the planner. A changed field also sends its previous value."""
    return {
        "queues/team1/edit": "weight=9&was-weight=2",
        "new-reservation": "name=swap&nodes=n9&start=%2B4d&for=1h",
        "fillers/chat/scale": f"max=1&was-max={nodes // 16}",
        "leases/1/end": "",
        "keys/1/revoke": "",
    }


def measure_page(cluster: Cluster, path: str, form: bytes | None = None) -> list[Figure]:
    times_ms: list[float] = []
    size = 0
    with closing(cluster.connect()) as connection:
        while len(times_ms) < PAGE_REQUESTS and sum(times_ms) < PAGE_TIME_MS:
            began = time.monotonic()
            size = max(size, len(fetch(connection, f"/console/{path}", form)))
            times_ms.append((time.monotonic() - began) * 1000)
    case = f"{path} preview" if form else path or "overview"
    return [figure("page_time", case, statistics.median(times_ms), "ms"), figure("page_size", case, size / 1000, "KB")]


def read_tabs(addr: str, pages: list[str], parent: Connection) -> None:
    """Reads one event stream for each page until the parent sends a message, and replies with the number of updates."""
    host, port = addr.split(":")
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        for tab, page in enumerate(pages):
            target = quote(f"/console/{page}{'&' if '?' in page else '?'}tab={tab}", safe="")
            stream = stack.enter_context(socket.create_connection((host, int(port)), timeout=60))
            stream.sendall(f"GET /console/events?page={target} HTTP/1.1\r\nHost: {addr}\r\n\r\n".encode())
            if (status := stream.recv(12, socket.MSG_WAITALL)) != b"HTTP/1.1 200":
                raise SystemExit(f"cannot open a tab on {page}: {status!r}")
            selector.register(stream, selectors.EVENT_READ, stream)
        selector.register(parent, selectors.EVENT_READ)
        parent.send("ready")
        updates = 0
        while True:
            for key, _ in selector.select():
                if key.data is None:
                    return parent.send(updates)
                data = key.data.recv(1 << 20)
                if not data or b"event: reload" in data:
                    raise SystemExit("the server closed a tab's event stream")
                updates += data.count(b"event: page")


@contextmanager
def open_tabs(cluster: Cluster, pages: list[str], updates: list[int]) -> Iterator[None]:
    """The tabs have their own process, so that they do not hold the interpreter lock during a timed commit."""
    own, other = multiprocessing.Pipe()
    reader = multiprocessing.Process(target=read_tabs, args=(cluster.addr, pages, other), daemon=True)
    reader.start()
    other.close()
    own.recv()
    yield
    own.send("stop")
    updates.append(own.recv())
    reader.join()


def commit_times_ms(cluster: Cluster, job: int, seconds: float) -> list[float]:
    """Changes a held job's priority, one request at a time."""
    time.sleep(WARM_UP_S)
    times_ms, deadline = [], time.monotonic() + seconds
    with closing(cluster.connect()) as connection:
        for number in count():
            if (began := time.monotonic()) > deadline:
                break
            fetch(connection, f"/v1/jobs/{job}", {"priority": 1 + number % 40}, "PATCH")
            times_ms.append((time.monotonic() - began) * 1000)
            time.sleep(COMMIT_PAUSE_S)
    return times_ms


def p99(times_ms: list[float]) -> float:
    return statistics.quantiles(times_ms, n=100, method="inclusive")[98]


def parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gpus", type=int, default=131_072, help="number of GPUs [default: 131072]")
    parser.add_argument("--jobs", type=int, default=100_000, help="number of jobs [default: 100000, the maximum]")
    parser.add_argument("--tabs", type=int, default=200, help="number of open tabs [default: 200]")
    parser.add_argument("--rounds", type=int, default=6, help="rounds with tabs, and also without [default: 6]")
    parser.add_argument("--seconds", type=float, default=15, help="duration of a round [default: 15]")
    args = parser.parse_args()
    if args.gpus <= 0 or args.gpus % (BLOCK_NODES * GPUS):
        parser.error(f"--gpus must be a positive multiple of {BLOCK_NODES * GPUS}")
    if not args.gpus // 16 <= args.jobs <= 100_000:
        parser.error(f"--jobs must be between {args.gpus // 16} and 100000")
    if min(args.tabs, args.rounds, args.seconds) < 1:
        parser.error("--tabs, --rounds and --seconds must be at least 1")
    return args


def main() -> None:
    args = parse_args()
    with ExitStack() as stack:
        first_node = Path(stack.enter_context(tempfile.TemporaryDirectory()), "fabric.json")
        first_node.write_text(fabric(1))
        timing = ["--node-lease-ms", str(HOUR_MS), "--heartbeat-ms", str(HOUR_MS // 4)]
        cluster = stack.enter_context(start_cluster("--fabric", str(first_node), *timing))
        ids = populate(cluster, args.gpus // GPUS, args.jobs)
        live = live_pages(ids)
        paths = [*live, "submit", "nodes/n1/drain", "quote?gpus=8", "invoice?buyer=acme", *other_pages(ids)]
        figures = [result for path in paths for result in measure_page(cluster, path)]
        for path, fields in previews(args.gpus // GPUS).items():
            figures += measure_page(cluster, path, f"{fields}&preview=on".encode())
        tabs = [page for page, _ in zip(cycle(live), range(args.tabs))]
        closed: list[float] = []
        opened: list[float] = []
        updates: list[int] = []
        for _ in range(args.rounds):
            closed += commit_times_ms(cluster, ids["held"], args.seconds)
            with open_tabs(cluster, tabs, updates):
                opened += commit_times_ms(cluster, ids["held"], args.seconds)
        status = cluster.json("status")

    if 0 in updates:
        raise SystemExit(f"the tabs received no update in a round; updates by round: {updates}")
    case = f"{args.tabs} tabs"
    figures += [
        figure("commit_p50", case, statistics.median(opened), "ms", ("no tabs", statistics.median(closed))),
        figure("commit_p99", case, p99(opened), "ms", ("no tabs", p99(closed))),
        figure("tab_updates", case, statistics.median(updates), "per round"),
        *(figure(name, f"{args.gpus} GPUs", status[name], "jobs") for name in ("jobs_running", "jobs_queued")),
    ]
    print_report(figures)


if __name__ == "__main__":
    main()
