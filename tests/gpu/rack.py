#!/usr/bin/env python3
"""Tests NVLink domains, GPU cordons and GPU resets on a replica and four agents that use the NVML stand-in.

ROWEN names the binary, and NVML the stand-in from `cargo build -p rowen-agent --examples`. PORT overrides the port.
"""

import json
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

ROWEN = Path(os.environ.get("ROWEN", "target/debug/rowen")).resolve()
NVML = Path(os.environ.get("NVML", "target/debug/examples/libnvml.so")).resolve(strict=True)
RACKS = {"n1": 1, "n2": 2, "n3": 1, "n4": 2}


def wait(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.5)
    print(f"ok: {what}", flush=True)


class Cluster:
    """The processes of the test, which run in the current directory."""

    def __init__(self) -> None:
        with socket.create_server(("127.0.0.1", int(os.environ.get("PORT", "0")))) as listener:
            self.addr = f"127.0.0.1:{listener.getsockname()[1]}"
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.token = ""

    def run(self, line: str, *args: str) -> str:
        environment = os.environ | {"ROWEN_ADDR": self.addr, "ROWEN_TLS": "replica/tls/operator"}
        return subprocess.run([ROWEN, *line.split(), *args], env=environment, capture_output=True, text=True).stdout

    def start(self, name: str, line: str, **variables: str) -> None:
        environment = os.environ | {"ROWEN_ADDR": self.addr} | variables
        with open(f"{name}.log", "a") as log:
            self.processes[name] = subprocess.Popen([ROWEN, *line.split()], env=environment, stdout=log, stderr=log)

    def start_agent(self, node: str) -> None:
        self.start(node, f"agent --node {node} --dir {node} --addr 127.0.0.1 --no-cgroup", ROWEN_JOIN_TOKEN=self.token,
                   LD_LIBRARY_PATH=os.getcwd(), NVML_ANSWERS=str(Path(f"{node}.json").resolve()))

    def stop(self, name: str) -> None:
        process = self.processes.pop(name)
        process.terminate()
        process.wait()

    def monitors(self, node: str) -> list[str]:
        """The process IDs of an agent's GPU monitors."""
        command = ["pgrep", "-P", str(self.processes[node].pid), "-f", "probe-gpus watch"]
        return subprocess.run(command, capture_output=True, text=True).stdout.split()


def set_driver(node: str, clique: int = 1, state: int = 3, action: int = 0) -> None:
    fabric = {"cluster_uuid": [RACKS[node]] * 16, "clique": clique, "state": state}
    gpu = {"uuid": f"GPU-{node}", "pci": "00000000:01:00.0", "memory_mib": [1024, 0], "fabric": fabric,
           "fields": {"230": action}}
    Path("new").write_text(json.dumps({"gpus": [gpu]}))
    Path("new").rename(f"{node}.json")


def racks_join_without_a_fabric_file(cluster: Cluster) -> None:
    set_driver("n1", state=2)
    cluster.start_agent("n1")
    wait("an unregistered node cannot join", cluster.processes["n1"].poll)
    assert "registration is in progress" in Path("n1.log").read_text()
    for node in RACKS:
        set_driver(node)
        cluster.start_agent(node)
    wait("all nodes join", lambda: cluster.run("node list -o json").count('"up"') >= 4)
    job = {"name": "rack", "workers": 2, "resources": {"gpus": 1}, "topology": {"required": "nvlink"},
           "command": ["sh", "-c", f"touch {os.getcwd()}/on-$ROWEN_NODE; sleep 300"]}
    Path("job.json").write_text(json.dumps(job))
    cluster.run("submit job.json")
    wait("a job starts on two nodes", lambda: len(list(Path().glob("on-*"))) == 2)
    assert len({RACKS[path.name[3:]] for path in Path().glob("on-*")}) == 1
    assert "NVLink" not in cluster.run("status")


def a_cordon_spares_the_job_until_the_fault_is_worse(cluster: Cluster, node: str) -> None:
    cluster.stop(node)
    set_driver(node, state=2)
    cluster.start_agent(node)
    wait("a restarted agent reports the reason", lambda: "in progress" in cluster.run("fabric health list"))
    set_driver(node, action=4)
    wait("the reason changes", lambda: "tasks have finished" in cluster.run("fabric health list"))
    assert "is down" not in cluster.run("job show 1")
    assert "tasks have finished" in cluster.run(f"node show {node}").partition("HEALTH")[2]
    set_driver(node, action=1)
    wait("a worse fault stops the job", lambda: "is down" in cluster.run("job show 1"))
    cluster.run("cancel 1")


def the_monitor_pauses_for_a_reset(cluster: Cluster, node: str) -> None:
    cluster.run(f"node drain {node} --reason reset")
    wait("the monitor pauses on a drained node", lambda: not cluster.monitors(node))
    set_driver(node)
    cluster.run(f"node test {node}")
    wait("the node passes its test", lambda: "test-passed" in cluster.run(f"node history {node}"))
    [monitor] = cluster.monitors(node)
    Path("monitor").write_text(monitor)
    cluster.run(f"node repair {node} --reason reset")
    wait("the node is repaired", lambda: cluster.run(f"node history {node}").count("test-passed") == 2)
    assert Path("repairs").read_text() == "detached\n"


def a_changed_partition_is_reported(cluster: Cluster) -> None:
    set_driver("n4", clique=2)
    wait("the status names the partition", lambda: "0202.2 on n4" in cluster.run("status"))


def main() -> None:
    Path("libnvidia-ml.so.1").symlink_to(NVML)
    Path("replica").mkdir()
    here, cluster = os.getcwd(), Cluster()
    repair = f"if test -e /proc/$(cat {here}/monitor); then echo attached; else echo detached; fi >> {here}/repairs"
    try:
        cluster.start("replica", f"serve --dir replica --listen {cluster.addr} --bootstrap")
        wait("the replica leads", lambda: "leader" in cluster.run("cluster status"))
        cluster.stop("replica")
        config = {"listen": cluster.addr, "data": f"{here}/replica/data", "tls": f"{here}/replica/tls",
                  "join_tokens": True, "repair": repair}
        Path("serve.toml").write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in config.items()))
        cluster.start("replica", "serve --config serve.toml")
        wait("the replica leads again", lambda: "leader" in cluster.run("cluster status"))
        cluster.token = cluster.run("join-token create").strip()
        racks_join_without_a_fabric_file(cluster)
        node = next(Path().glob("on-*")).name[3:]
        a_cordon_spares_the_job_until_the_fault_is_worse(cluster, node)
        the_monitor_pauses_for_a_reset(cluster, node)
        a_changed_partition_is_reported(cluster)
    except BaseException:
        print(cluster.run("status"), cluster.run("job show 1"), cluster.run("fabric health list"))
        for log in Path().glob("*.log"):
            print(log, *log.read_text().splitlines()[-8:], sep="\n  ")
        raise
    finally:
        cluster.run("cancel 1")
        for name in reversed(list(cluster.processes)):
            cluster.stop(name)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        main()
