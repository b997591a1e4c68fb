"""Runs three replicas, the agents and a gateway with TLS, and finds the processes of their tasks."""

import ctypes
import json
import os
import shutil
import signal
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from settings import HEARTBEAT_TIMEOUT, NODE_GPUS, NODES, REPLICAS, TIMEOUT

PROGRAM = os.environ.get("ROWEN", "target/release/rowen")
ROWEN = os.path.abspath(shutil.which(PROGRAM) or PROGRAM)
PR_SET_PDEATHSIG = 1
PRCTL = ctypes.CDLL(None).prctl
# The exit code of a job that was accepted but must wait.
EXIT_PENDING = 3


class Failure(Exception):
    """Rowen did not do what was requested, and the run cannot continue."""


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


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [bound.getsockname()[1] for bound in sockets]


def spawn(command: list[str], env: dict[str, str], log: Path) -> subprocess.Popen[bytes]:
    """Starts a process that is killed if this program dies. Call it only from the main thread."""
    with log.open("a") as output:
        follow_parent = lambda: PRCTL(PR_SET_PDEATHSIG, signal.SIGKILL)
        return subprocess.Popen(
            command, env=env, cwd=log.parent, stdout=output, stderr=output, preexec_fn=follow_parent
        )


def tasks_under(directory: Path) -> list[Process]:
    """Returns the shims and engines that have a path below the directory as an argument."""
    found = []
    for entry in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            arguments = os.fsdecode((entry / "cmdline").read_bytes()).split("\0")[1:]
            if any(word.startswith(f"{directory}/") for word in arguments) and arguments[0] in ("shim", "--model"):
                found.append(Process(int(entry.name), arguments))
    return found


class Cluster:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.replicas = {f"replica{n}": f"127.0.0.1:{port}" for n, port in enumerate(free_ports(REPLICAS), 1)}
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("ROWEN_")}
        self.env["ROWEN_ADDR"] = ",".join(self.replicas.values())
        self.operator_env = self.env | {"ROWEN_TLS": str(directory / "replica1/tls/operator")}
        self.daemons: dict[str, subprocess.Popen[bytes]] = {}
        self.commands: dict[str, tuple[str, ...]] = {}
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
        self.rowen("fabric", "set", self.write("fabric.yaml", fabric))
        for node in (f"node{n}" for n in range(1, NODES + 1)):
            flags = ["--server", self.env["ROWEN_ADDR"], "--node", node, "--tls", self.certificate("agent", node)]
            flags += ["--dir", str(self.directory / node / "agent"), "--addr", "127.0.0.1"]
            self.start(node, "agent", *flags, "--simulate-gpus", str(NODE_GPUS), "--no-cgroup")
        self.until("all nodes are up", self.all_nodes_are_up)
        metrics = f"127.0.0.1:{free_ports(1)[0]}"
        flags = ["--listen", "127.0.0.1:0", "--metrics-listen", metrics, "--data-dir", "gateway/data"]
        self.start("gateway", "--tls", self.certificate("gateway", "gateway"), "gateway", *flags)
        address_file = self.directory / "gateway/data/address"
        self.until("the gateway listens", address_file.exists)
        self.url, self.metrics_url = address_file.read_text().strip(), f"http://{metrics}/metrics"

    def start_replica(self, name: str, address: str) -> None:
        config = f"{name}.toml"
        (self.directory / name).mkdir()
        (self.directory / config).write_text(
            f'data = "{name}/data"\nlisten = "{address}"\ntls = "{name}/tls"\npublic_endpoints = true\n'
            f"[timing]\nnode_lease_ms = {HEARTBEAT_TIMEOUT * 1000}\nheartbeat_ms = 300\nkill_ms = 500\n"
        )
        if not self.daemons:
            self.rowen("cluster", "init", "--config", config, env=self.env)
        else:
            self.certificate("replica", name)
            self.rowen("cluster", "join", "--config", config, "--peer", self.replicas["replica1"], env=self.env)
        self.start(name, "serve", "--config", config)
        self.until(f"{name} is a voter", lambda: self.roles().get(name) in ("leader", "voter"))

    def certificate(self, role: str, name: str) -> str:
        out = f"{name}/tls"
        self.rowen("cert", "issue", "--ca", "replica1/tls", "--role", role, "--name", name, "--out", out, env=self.env)
        return out

    def start(self, name: str, *arguments: str) -> None:
        """Starts a daemon. Without arguments, restarts it with the previous ones."""
        command = self.commands.setdefault(name, arguments)
        self.daemons[name] = spawn([ROWEN, *command], self.env, self.directory / f"{name}.log")

    def kill(self, name: str) -> None:
        daemon = self.daemons.pop(name)
        daemon.kill()
        daemon.wait()

    def until(self, what: str, condition: Callable[[], object], interval: float = 0.5) -> None:
        deadline = time.monotonic() + TIMEOUT
        while not condition():
            for name, daemon in self.daemons.items():
                if daemon.poll() is not None:
                    raise Failure(f"{name} exited: {(self.directory / f'{name}.log').read_text()[-1000:]}")
            if time.monotonic() > deadline:
                raise Failure(f"timed out after {TIMEOUT} s waiting until {what}")
            time.sleep(interval)

    def write(self, name: str, content: object) -> str:
        (self.directory / name).write_text(json.dumps(content, indent=2))
        return name

    def rowen(self, *arguments: str, env: dict[str, str] | None = None) -> str:
        """Runs a command as the operator, and returns its output."""
        command, env = [ROWEN, *arguments], env or self.operator_env
        try:
            done = subprocess.run(command, env=env, cwd=self.directory, capture_output=True, text=True, timeout=60)
        except subprocess.TimeoutExpired as error:
            raise Failure(f"`rowen {' '.join(arguments)}` timed out") from error
        if done.returncode not in (0, EXIT_PENDING):
            raise Failure(f"`rowen {' '.join(arguments)}` exited with {done.returncode}: {done.stderr.strip()}")
        return done.stdout

    def query(self, *arguments: str) -> Any:
        return json.loads(self.rowen(*arguments, "-o", "json"))

    def roles(self) -> dict[str, str]:
        """Returns the Raft role of each replica, or nothing while the cluster has no leader."""
        names = {address: name for name, address in self.replicas.items()}
        with suppress(Failure):
            return {names[replica["addr"]]: replica["role"] for replica in self.query("cluster", "status")["replicas"]}
        return {}

    def leader(self) -> str | None:
        return next((name for name, role in self.roles().items() if role == "leader"), None)

    def all_nodes_are_up(self) -> bool:
        return all(node["state"] == "up" for node in self.query("node", "list")["nodes"])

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
        for name in list(cluster.daemons):
            cluster.kill(name)
        # A shim stops its task on SIGTERM, or else when the heartbeat timeout expires.
        for task in tasks_under(directory):
            task.signal(signal.SIGTERM if task.arguments[0] == "shim" else signal.SIGKILL)
        deadline = time.monotonic() + 2 * HEARTBEAT_TIMEOUT
        while tasks_under(directory) and time.monotonic() < deadline:
            time.sleep(0.1)
