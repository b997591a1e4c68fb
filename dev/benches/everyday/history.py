"""Gives an installation simulated nodes, teams, finished jobs and a queue."""

import http.client
import json
import ssl
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass

from dev.benches.everyday.installation import NODE, USER, Installation
from dev.testbed import check

# To save time, only this many of the finished jobs have run. The others were canceled while they were held.
RUN_JOBS = 2_000
# The held jobs that are submitted and then canceled together.
WAVE_JOBS = 49_000
SUBMITTERS = 16


@dataclass
class Size:
    # A multiple of 8.
    nodes: int
    teams: int
    users: int
    finished_jobs: int
    active_jobs: int


class Api:
    """One TLS connection to the REST API and the console."""

    def __init__(self, cluster: Installation, token: str) -> None:
        context = ssl.create_default_context(cafile=cluster.directory / "ca/ca.crt")
        # The certificate names the replica's role, and not its address.
        context.check_hostname = False
        self.connection = http.client.HTTPSConnection(cluster.addresses[0], context=context, timeout=600)
        self.headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}

    def close(self) -> None:
        self.connection.close()

    def send(self, path: str, body: object = None) -> bytes:
        method, text = ("GET", None) if body is None else ("POST", json.dumps(body))
        self.connection.request(method, path, text, self.headers)
        response = self.connection.getresponse()
        content = response.read()
        check(200 <= response.status < 300, f"{path}: HTTP {response.status}: {content[:1000]!r}")
        return content


def fabric(size: Size) -> dict[str, object]:
    """The node of the real agent, and racks of the nodes that `rowen bench agents` simulates."""
    machine = {"gpu": {"model": "H100", "count": 8, "memory_mib": 81_559}, "cpus": 192, "memory_mib": 2_097_152}
    racks = [
        machine | {"names": f"gpu-[{first:05}-{first + 7:05}]", "rack": f"r{first // 8}", "leafs": f"l{first // 32}"}
        for first in range(0, size.nodes, 8)
    ]
    leafs = [{"names": f"l[0-{size.nodes // 32}]", "spines": "s[0-3]"}]
    return {"spines": "s[0-3]", "leafs": leafs, "nodes": [NODE | {"rack": "r", "leafs": "l0"}, *racks]}


@contextmanager
def _simulated_agents(cluster: Installation, size: Size) -> Iterator[None]:
    setup = {"servers": cluster.addresses, "nodes": size.nodes, "sites": 1, "authority": f"{cluster.directory}/tls"}
    # The agents stop when their input ends. Their reports are not needed, but must go to a pipe.
    words = ["sh", "-c", '"$0" bench agents | cat >/dev/null', cluster.binary]
    with subprocess.Popen(words, stdin=subprocess.PIPE, text=True, env=cluster.server_env()) as agents:
        print(json.dumps({"Start": [setup, 0]}), file=agents.stdin, flush=True)
        cluster.run("cluster", "wait", "--nodes", size.nodes + 1, "--timeout", "5m")
        yield


@contextmanager
def populated(cluster: Installation, size: Size) -> Iterator[str]:
    """Yields the token of the ordinary user, who owns an equal part of the jobs."""
    users = [USER, *(f"user{number}" for number in range(1, size.users))]
    tokens = [cluster.create_token(user) for user in users]
    for team in range(size.teams):
        cluster.run("team", "set", f"team{team}", "--members", users[team % size.users], "--limit", 8 * size.nodes)

    def submit(name: str, jobs: int, **settings: object) -> None:
        def as_user(user: int) -> None:
            teams = range(user, size.teams, size.users)
            with closing(Api(cluster, tokens[user])) as api:
                for number in range(jobs // size.users):
                    job = {"name": name, "team": f"team{teams[number % len(teams)]}", "command": ["train"]}
                    api.send("/v1/jobs", job | {"resources": {"gpus": 1, "gpu_model": "H100"}} | settings)

        with ThreadPoolExecutor(SUBMITTERS) as pool:
            list(pool.map(as_user, range(size.users)))

    def has_no_job(query: str = "") -> bool:
        with closing(Api(cluster, tokens[0])) as api:
            return not json.loads(api.send(f"/v1/jobs?limit=1{query}"))["jobs"]

    def cancel_all() -> None:
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda user: cluster.run("cancel", "--user", user), users))
        cluster.until("the jobs have ended", has_no_job)

    for left in range(size.finished_jobs - RUN_JOBS, 0, -WAVE_JOBS):
        submit("wave", min(WAVE_JOBS, left), hold=True)
        cancel_all()
    with _simulated_agents(cluster, size):
        submit("wave", min(RUN_JOBS, size.finished_jobs))
        cluster.until("the jobs have started", lambda: has_no_job("&state=queued"))
        cancel_all()
        gang = {"workers": 2, "resources": {"gpus": 8, "gpu_model": "H100"}, "time_limit": "8h"}
        submit("train", size.active_jobs // 2, **gang)
        submit("later", size.active_jobs // 2, hold=True)
        yield tokens[0]
