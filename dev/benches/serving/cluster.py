"""Runs three replicas, the agents and a gateway with TLS, and finds the processes of their tasks."""

import os
import signal
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from settings import HEARTBEAT_TIMEOUT, NODE_GPUS, NODES, REPLICAS, TIMEOUT

from dev import testbed
from dev.testbed import ACCEPTED, Failure, free_address, wait


@dataclass(frozen=True)
class Process:
    pid: int
    arguments: list[str]

    def signal(self, number: int) -> None:
        with suppress(ProcessLookupError):
            os.kill(self.pid, number)


@dataclass(frozen=True)
class Engine:
    process: Process
    node: str
    revision: int


def tasks_under(directory: Path) -> list[Process]:
    """Returns the shims and engines that have a path below the directory as an argument."""
    found = []
    for entry in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            arguments = os.fsdecode((entry / "cmdline").read_bytes()).split("\0")[1:]
            if any(word.startswith(f"{directory}/") for word in arguments) and arguments[0] in ("shim", "--model"):
                found.append(Process(int(entry.name), arguments))
    return found


class Cluster(testbed.Cluster):
    wait_s, good = TIMEOUT, ACCEPTED

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, [free_address() for _ in range(REPLICAS)], tls=True)
        self.replicas = {f"replica{n}": address for n, address in enumerate(self.addresses, 1)}
        self.url = self.metrics_url = ""

    def start_all(self) -> None:
        for name, address in self.replicas.items():
            self.start_replica(name, address)
        nodes = {"names": f"node[1-{NODES}]", "rack": "rack1", "leafs": "leaf1", "cpus": 16, "memory_mib": 65536}
        nodes["gpu"] = {"model": "H100", "count": NODE_GPUS, "memory_mib": 81920}
        fabric = {
            "site": "lab",
            "spines": "spine1",
            "leafs": [{"names": "leaf1", "spines": "spine1"}],
            "nodes": [nodes],
        }
        self.run("fabric", "set", self.write("fabric.yaml", fabric))
        for node in (f"node{n}" for n in range(1, NODES + 1)):
            self.start(node, *self.prepare_agent(node, NODE_GPUS))
        self.until("all nodes are up", self.all_nodes_are_up)
        metrics = free_address()
        flags = ["--listen", "127.0.0.1:0", "--metrics-listen", metrics, "--data-dir", "gateway/data"]
        self.start("gateway", "--tls", self.certificate("gateway", "gateway"), "gateway", *flags)
        address_file = self.directory / "gateway/data/address"
        self.until("the gateway listens", address_file.exists)
        self.url, self.metrics_url = address_file.read_text().strip(), f"http://{metrics}/metrics"

    def start_replica(self, name: str, address: str) -> None:
        timing = f"[timing]\nnode_lease_ms = {HEARTBEAT_TIMEOUT * 1000}\nheartbeat_ms = 300\nkill_ms = 500\n"
        self.start(name, *self.prepare_replica(name, address, f"public_endpoints = true\n{timing}"))
        self.until(f"{name} is a voter", lambda: self.roles().get(name) in ("leader", "voter"))

    def roles(self) -> dict[str, str]:
        """Returns the Raft role of each replica, or nothing while the cluster has no leader."""
        names = {address: name for name, address in self.replicas.items()}
        with suppress(Failure):
            return {names[replica["addr"]]: replica["role"] for replica in self.json("cluster", "status")["replicas"]}
        return {}

    def leader(self) -> str | None:
        return next((name for name, role in self.roles().items() if role == "leader"), None)

    def all_nodes_are_up(self) -> bool:
        return all(node["state"] == "up" for node in self.json("node", "list")["nodes"])

    def gateway_metrics(self) -> str:
        with urllib.request.urlopen(self.metrics_url, timeout=10) as response:
            return str(response.read().decode())

    def counter(self, name: str) -> int:
        """Returns the sum of a gateway counter over all of its labels."""
        samples = [line for line in self.gateway_metrics().splitlines() if line.startswith((f"{name} ", f"{name}{{"))]
        return sum(int(float(sample.rpartition(" ")[2])) for sample in samples)

    def tasks_of(self, node: str) -> list[Process]:
        return tasks_under(self.directory / node)

    def engines(self) -> dict[int, Engine]:
        """Returns the running engines by instance ID."""
        found = {}
        for task in tasks_under(self.directory):
            if task.arguments[0] == "--model":
                # A process that is exiting has no environment.
                with suppress(OSError, KeyError):
                    pairs = os.fsdecode(Path(f"/proc/{task.pid}/environ").read_bytes()).split("\0")
                    env = dict(pair.split("=", 1) for pair in pairs if "=" in pair)
                    found[int(env["ROWEN_INSTANCE"])] = Engine(task, env["ROWEN_NODE"], int(env["REVISION"]))
        return found


@contextmanager
def running(directory: Path) -> Iterator[Cluster]:
    cluster = Cluster(directory)
    try:
        cluster.start_all()
        yield cluster
    finally:
        for name in list(cluster.processes):
            cluster.kill(name)
        # A shim stops its task on SIGTERM, or else when the heartbeat timeout expires.
        for task in tasks_under(directory):
            task.signal(signal.SIGTERM if task.arguments[0] == "shim" else signal.SIGKILL)
        with suppress(Failure):
            wait("the tasks to stop", lambda: not tasks_under(directory), 2 * HEARTBEAT_TIMEOUT, 0.1)
