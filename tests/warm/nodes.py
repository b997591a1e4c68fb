"""Runs one replica and real agents with TLS on loopback. Each node has one simulated GPU, and blocks have 8 nodes."""

import base64
import contextlib
import json
import os
import re
import signal
import sys
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2]))
from dev import testbed


def block(node: str) -> int:
    return int(node[1:]) // 8


class Cluster(testbed.Cluster):
    command_s, wait_s = 90, 120

    def __init__(self, directory: Path, hub: str) -> None:
        env = {"PATH": os.environ["PATH"], "HOME": str(directory), "HF_ENDPOINT": hub, "NO_COLOR": "1"}
        super().__init__(directory, tls=True, env=env)
        self.nodes: list[str] = []
        self.results = directory / "results"
        self.results.mkdir()
        self.results.chmod(0o777)
        directory.chmod(0o755)

    def start_all(self, count: int, *flags: str) -> None:
        self.nodes = [f"n{number}" for number in range(count)]
        (self.directory / "key").touch(0o600)
        (self.directory / "key").write_bytes(base64.b64encode(os.urandom(32)))
        self.prepare_replica("server", self.addresses[0], 'secret_key = "key"\n[timing]\nnode_lease_ms = 30000\n')
        self.serve()
        machine = {"gpu": {"model": "H100", "count": 1, "memory_mib": 81920}, "cpus": 8, "memory_mib": 65536}
        fabric = {
            "site": "lab",
            "spines": "spine",
            "leafs": [{"names": f"leaf{leaf}", "spines": "spine"} for leaf in set(map(block, self.nodes))],
            "nodes": [{"names": node, "rack": "r", "leafs": f"leaf{block(node)}", **machine} for node in self.nodes],
        }
        self.run("fabric", "set", self.write("spec.json", fabric))
        for node in self.nodes:
            self.start(node, *self.prepare_agent(node, 1), *flags)
        self.until("all agents are connected", lambda: self.logged("server").count("agent attached") >= count)

    def serve(self) -> None:
        self.log("server").unlink(missing_ok=True)  # Waits must not find the lines of an earlier process.
        self.start("server", "serve", "--config", "server.toml")
        self.until("the replica leads", lambda: "now the leader" in self.logged("server"))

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
        self.run("filler", "deploy", self.write("spec.json", spec | keys))

    def take_results(self, count: int, seconds: int = 120) -> dict[str, str]:
        self.until(f"{count} instances have run", lambda: len(list(self.results.glob("*.done"))) >= count, seconds)
        found = {}
        for path in self.results.glob("*.done"):
            found[path.name.split(".")[0]] = path.read_text().strip()
            path.unlink()
        return found

    def submit(self, command: str, **keys: Any) -> str:
        spec = {"name": "job", "resources": {"gpus": 1}, "notice": "1s", "command": command}
        return str(self.json("submit", self.write("spec.json", spec | keys))["id"])

    def logged(self, name: str) -> str:
        return self.log(name).read_text()

    def peers_of(self, node: str) -> list[str]:
        return re.findall(r"fetching from a peer.*peer\W+(n\d+)", self.logged(node))

    def stop(self) -> None:
        for name in list(self.processes):
            self.kill(name)
        for path in self.directory.glob("n*/tasks/*/status.json"):
            status = json.loads(path.read_text())
            for process in status["processes"] if status["phase"] == "running" else []:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process["pid"], signal.SIGKILL)
