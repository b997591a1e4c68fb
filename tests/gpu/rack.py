#!/usr/bin/env python3
"""Tests NVLink domains, GPU cordons and GPU resets on a replica and four agents that use the NVML stand-in.

ROWEN names the binary, and NVML the stand-in from `cargo build -p rowen-agent --examples`.
"""

import json
import os
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from dev import testbed

NVML = Path(os.environ.get("NVML", "target/debug/examples/libnvml.so")).resolve(strict=True)
RACKS = {"n1": 1, "n2": 2, "n3": 1, "n4": 2}


def wait(what: str, condition: Callable[[], object]) -> None:
    testbed.wait(what, condition, 120, 0.5)
    print(f"ok: {what}", flush=True)


class Cluster(testbed.Cluster):
    """The processes of the test, which run in the current directory."""

    token = ""

    def ask(self, line: str) -> str:
        """Returns the output of a command, which may fail."""
        return self.run(*line.split(), env=self.env | {"ROWEN_TLS": "replica/tls/operator"}, good=None)

    def start_agent(self, node: str) -> None:
        driver = {"LD_LIBRARY_PATH": os.getcwd(), "NVML_ANSWERS": str(self.directory / f"{node}.json")}
        flags = ["--node", node, "--dir", node, "--addr", "127.0.0.1", "--no-cgroup"]
        self.start(node, "agent", *flags, ROWEN_JOIN_TOKEN=self.token, **driver)

    def monitors(self, node: str) -> list[str]:
        """The process IDs of an agent's GPU monitors."""
        return testbed.output("pgrep", "-P", self.processes[node].pid, "-f", "probe-gpus watch", good=(0, 1)).split()


def set_driver(node: str, clique: int = 1, state: int = 3, action: int = 0, hangs: bool = False) -> None:
    fabric = {"cluster_uuid": [RACKS[node]] * 16, "clique": clique, "state": state}
    gpu = {"uuid": f"GPU-{node}", "pci": "00000000:01:00.0", "memory_mib": [1024, 0], "fabric": fabric,
           "fields": {"230": action}}
    Path("new").write_text(json.dumps({"gpus": [gpu], "hangs": hangs}))
    Path("new").rename(f"{node}.json")


def racks_join_without_a_fabric_file(cluster: Cluster) -> None:
    set_driver("n1", state=2)
    cluster.start_agent("n1")
    wait("an unregistered node cannot join", cluster.processes["n1"].poll)
    assert "registration is in progress" in Path("n1.log").read_text()
    for node in RACKS:
        set_driver(node)
        cluster.start_agent(node)
    wait("all nodes join", lambda: cluster.ask("node list -o json").count('"up"') >= 4)
    job = {"name": "rack", "workers": 2, "resources": {"gpus": 1}, "topology": {"required": "nvlink"},
           "command": ["sh", "-c", f"touch {os.getcwd()}/on-$ROWEN_NODE; sleep 300"]}
    Path("job.json").write_text(json.dumps(job))
    cluster.ask("submit job.json")
    wait("a job starts on two nodes", lambda: len(list(Path().glob("on-*"))) == 2)
    assert len({RACKS[path.name[3:]] for path in Path().glob("on-*")}) == 1
    assert "NVLink" not in cluster.ask("status")


def a_cordon_spares_the_job_until_the_fault_is_worse(cluster: Cluster, node: str) -> None:
    cluster.terminate(node)
    set_driver(node, state=2)
    cluster.start_agent(node)
    wait("a restarted agent reports the reason", lambda: "in progress" in cluster.ask("fabric health list"))
    set_driver(node, action=4)
    wait("the reason changes", lambda: "tasks have finished" in cluster.ask("fabric health list"))
    assert "is down" not in cluster.ask("job show 1")
    assert "tasks have finished" in cluster.ask(f"node show {node}").partition("HEALTH")[2]
    set_driver(node, action=1)
    wait("a worse fault stops the job", lambda: "is down" in cluster.ask("job show 1"))
    cluster.ask("cancel 1")


def the_monitor_pauses_for_a_reset(cluster: Cluster, node: str) -> None:
    cluster.ask(f"node drain {node} --reason reset")
    wait("the monitor pauses on a drained node", lambda: not cluster.monitors(node))
    set_driver(node)
    cluster.ask(f"node test {node}")
    wait("the node passes its test", lambda: "test-passed" in cluster.ask(f"node history {node}"))
    [monitor] = cluster.monitors(node)
    Path("monitor").write_text(monitor)
    cluster.ask(f"node repair {node} --reason reset")
    wait("the node is repaired", lambda: cluster.ask(f"node history {node}").count("test-passed") == 2)
    assert Path("repairs").read_text() == "detached\n"


def a_changed_partition_is_reported(cluster: Cluster) -> None:
    set_driver("n4", clique=2)
    wait("the status names the partition", lambda: "0202.2 on n4" in cluster.ask("status"))


def a_hung_driver_cordons_its_node(cluster: Cluster, node: str) -> None:
    set_driver(node, hangs=True)
    testbed.wait("the status names the cause", lambda: "has not answered for 90 s" in cluster.ask("status"), 95, 1)
    job = cluster.ask(f"submit --parsable --gpus 1 --nodes {node} -- true")
    assert json.loads(cluster.ask(f"job show {job} -o json"))["state"] == "queued"
    set_driver(node)
    wait("the job runs when the driver answers", lambda: json.loads(cluster.ask(f"job show {job} -o json"))["state"] == "completed")


def main() -> None:
    Path("libnvidia-ml.so.1").symlink_to(NVML)
    Path("replica").mkdir()
    here, cluster = os.getcwd(), Cluster(Path.cwd())
    repair = f"if test -e /proc/$(cat {here}/monitor); then echo attached; else echo detached; fi >> {here}/repairs"
    try:
        cluster.start("replica", "serve", "--dir", "replica", "--listen", cluster.addresses[0], "--bootstrap")
        wait("the replica leads", lambda: "leader" in cluster.ask("cluster status"))
        cluster.terminate("replica")
        config = {"listen": cluster.addresses[0], "data": f"{here}/replica/data", "tls": f"{here}/replica/tls",
                  "join_tokens": True, "repair": repair}
        Path("serve.toml").write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in config.items()))
        cluster.start("replica", "serve", "--config", "serve.toml")
        wait("the replica leads again", lambda: "leader" in cluster.ask("cluster status"))
        cluster.token = cluster.ask("join-token create")
        racks_join_without_a_fabric_file(cluster)
        node = next(Path().glob("on-*")).name[3:]
        a_cordon_spares_the_job_until_the_fault_is_worse(cluster, node)
        the_monitor_pauses_for_a_reset(cluster, node)
        a_changed_partition_is_reported(cluster)
        a_hung_driver_cordons_its_node(cluster, next(other for other in ("n1", "n2") if other != node))
    except BaseException:
        print(cluster.ask("status"), cluster.ask("job show 1"), cluster.ask("fabric health list"))
        for log in Path().glob("*.log"):
            print(log, *log.read_text().splitlines()[-8:], sep="\n  ")
        raise
    finally:
        cluster.ask("cancel 1")
        cluster.stop()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        main()
