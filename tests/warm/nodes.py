"""Runs one replica and real agents with TLS on loopback. Each node has one simulated GPU, and blocks have 8 nodes."""

import base64
import contextlib
import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

ROWEN = str(Path(os.environ.get("ROWEN", "target/debug/rowen")).resolve())


def until(what: str, condition: Callable[[], Any], seconds: int = 120) -> Any:
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.25)
    return result


def block(node: str) -> int:
    return int(node[1:]) // 8


class Cluster:
    def __init__(self, directory: Path, port: int, hub: str) -> None:
        self.directory, self.address = directory, f"127.0.0.1:{port}"
        self.processes: dict[str, subprocess.Popen] = {}
        self.nodes: list[str] = []
        self.env = {
            "PATH": os.environ["PATH"],
            "HOME": str(directory),
            "ROWEN_ADDR": self.address,
            "ROWEN_TLS": str(directory / "tls/operator"),
            "HF_ENDPOINT": hub,
            "NO_COLOR": "1",
        }
        self.results = directory / "results"
        self.results.mkdir()
        self.results.chmod(0o777)
        directory.chmod(0o755)

    def start(self, count: int, *flags: str) -> None:
        self.nodes = [f"n{number}" for number in range(count)]
        config = f'data = "data"\nlisten = "{self.address}"\ntls = "tls"\nsecret_key = "key"\n'
        config += "[timing]\nnode_lease_ms = 30000\n"
        (self.directory / "key").touch(0o600)
        (self.directory / "key").write_bytes(base64.b64encode(os.urandom(32)))
        (self.directory / "server.toml").write_text(config)
        self.run("cluster", "init", "--config", "server.toml")
        self.serve()
        machine = {"gpu": {"model": "H100", "count": 1, "memory_mib": 81920}, "cpus": 8, "memory_mib": 65536}
        fabric = {
            "site": "lab",
            "spines": "spine",
            "leafs": [{"names": f"leaf{leaf}", "spines": "spine"} for leaf in set(map(block, self.nodes))],
            "nodes": [{"names": node, "rack": "r", "leafs": f"leaf{block(node)}", **machine} for node in self.nodes],
        }
        self.run("fabric", "set", self.file(fabric))
        for node in self.nodes:
            self.run("cert", "issue", "--ca", "tls", "--role", "agent", "--name", node, "--out", f"{node}.tls")
            own = ["--node", node, "--tls", f"{node}.tls", "--dir", node, "--addr", "127.0.0.1"]
            self.spawn(node, "agent", "--server", self.address, *own, "--simulate-gpus", "1", "--no-cgroup", *flags)
        until("all agents are connected", lambda: self.log("server").count("agent attached") >= count)

    def serve(self) -> None:
        self.spawn("server", "serve", "--config", "server.toml")
        until("the replica leads", lambda: "now the leader" in self.log("server"))

    def spawn(self, name: str, *words: str) -> None:
        with open(self.directory / f"{name}.log", "w") as log:
            self.processes[name] = subprocess.Popen(
                [ROWEN, *words], cwd=self.directory, env=self.env, stdout=log, stderr=log
            )

    def run(self, *words: str, stdin: str = "") -> str:
        done = subprocess.run(
            [ROWEN, *words], cwd=self.directory, env=self.env, input=stdin, capture_output=True, text=True, timeout=90
        )
        assert done.returncode == 0, f"rowen {' '.join(words)}: {done.stdout}{done.stderr}"
        return done.stdout

    def file(self, content: dict) -> str:
        (self.directory / "spec.json").write_text(json.dumps(content))
        return "spec.json"

    def deploy(self, instances: int, command: str, **keys: Any) -> None:
        """Deploys a filler whose instances each write the output of `command` to a file in `results`."""
        result = f"{self.results}/$ROWEN_NODE.$$"
        spec = {
            "name": "model",
            "resources": {"gpus": 1},
            "instances": {"min": 0, "max": instances},
            "value_per_gpu_hour": 1,
            **{"warm_up": "1s", "settle": "0s", "notice": "1s", "withdraw": "0s"},
            "command": f"({command}) > {result} && mv {result} {result}.done && "
            "touch $ROWEN_TASK_DIR/ready && exec sleep 900",
        }
        self.run("filler", "deploy", self.file(spec | keys))

    def take_results(self, count: int, seconds: int = 120) -> dict[str, str]:
        until(f"{count} instances have run", lambda: len(list(self.results.glob("*.done"))) >= count, seconds)
        found = {}
        for path in self.results.glob("*.done"):
            found[path.name.split(".")[0]] = path.read_text().strip()
            path.unlink()
        return found

    def submit(self, command: str, **keys: Any) -> str:
        spec = {"name": "job", "resources": {"gpus": 1}, "notice": "1s", "command": command}
        return str(json.loads(self.run("submit", self.file(spec | keys), "-o", "json"))["id"])

    def log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text()

    def peers_of(self, node: str) -> list[str]:
        return re.findall(r"fetching from a peer.*peer\W+(n\d+)", self.log(node))

    def kill(self, name: str) -> None:
        self.processes[name].kill()
        self.processes.pop(name).wait()

    def stop(self) -> None:
        for name in list(self.processes):
            self.kill(name)
        for path in self.directory.glob("n*/tasks/*/status.json"):
            status = json.loads(path.read_text())
            for process in status["processes"] if status["phase"] == "running" else []:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process["pid"], signal.SIGKILL)
