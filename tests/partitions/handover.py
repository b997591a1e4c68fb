#!/usr/bin/env python3
"""Tests when a leader hands over, and that a wrong system clock cannot advance the cluster clock.

Usage: ROWEN=target/debug/rowen tests/partitions/handover.py

The test needs root, a loop device and faketime. It uses the cluster of run.py without witnesses, so a handover that comes
after the heartbeat timeout stops the job.
"""

import signal
import subprocess
import tempfile
import time
from pathlib import Path

from run import NODES, Cluster, address, isolate

from dev.testbed import ROWEN, wait


class Plain(Cluster):
    """A cluster without a gateway. The data directory of c1 is a file system that can be frozen."""

    def __init__(self, work: Path) -> None:
        self.disk = work / "disk"
        self.disk.mkdir()
        image = str(work / "disk.img")
        for command in (
            ["truncate", "-s", "256M", image],
            ["mkfs.ext4", "-q", image],
            ["mount", "-o", "loop", image, str(self.disk)],
        ):
            subprocess.run(command, check=True)
        (self.disk / "data").mkdir()
        (work / "c1").symlink_to(self.disk / "data")
        (work / "c1.log").symlink_to(self.disk / "c1.log")
        super().__init__(work)
        self.run("cluster", "set-timing", "--witnesses", "off")
        time.sleep(3)

    def host_model(self) -> None:
        pass

    def settle(self) -> None:
        wait(
            "all nodes",
            lambda: [node["state"] for node in self.json("node", "list").get("nodes", [])] == ["up"] * len(NODES),
            60,
        )

    def leader(self) -> str | None:
        replicas = self.json("cluster", "status").get("replicas", [])
        return next((f"c{replica['id']}" for replica in replicas if replica["role"] == "leader"), None)

    def lead(self, host: str) -> None:
        self.run("cluster", "transfer-leader", "--to", host[1:])
        wait(f"{host} to lead", lambda: self.leader() == host, 30)
        time.sleep(3)

    def problems(self, *flags: str) -> set[str]:
        return {problem["kind"] for problem in self.json("status", *flags).get("problem_details", [])}

    def get(self, host: str, path: str) -> str:
        tls = self.env["ROWEN_TLS"]
        keys = ["--cacert", f"{tls}/ca.crt", "--cert", f"{tls}/tls.crt", "--key", f"{tls}/tls.key"]
        target = ["--resolve", f"replica.rowen:7077:{address(host)}", f"https://replica.rowen:7077{path}"]
        command = ["curl", "-sS", "--noproxy", "*", "-m", "5", *keys, *target]
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def survives(cluster: Plain, begun: float) -> str:
    wait("another leader", lambda: cluster.leader() not in (None, "c1"), 30)
    seconds = time.monotonic() - begun
    term = cluster.json("cluster", "status")["term"]
    time.sleep(max(0, begun + 16 - time.monotonic()))
    job = cluster.job("train")
    assert (job["state"], job["attempt"], cluster.starts("train")) == ("running", 1, len(NODES)), job
    assert cluster.json("cluster", "status")["term"] == term, "the leadership moved again"
    return f"another replica led after {seconds:.1f} s, and the job kept running"


def isolated(cluster: Plain) -> str:
    cluster.lead("c1")
    cluster.cut(["c1"], NODES[:7])
    result = survives(cluster, time.monotonic())
    assert "leader_isolated" in cluster.problems()
    cluster.heal()
    wait("the problem to end", lambda: "leader_isolated" not in cluster.problems(), 60)
    return result


def isolated_minority(cluster: Plain) -> str:
    cluster.lead("c1")
    cluster.cut(["c1"], NODES[:2])
    result = survives(cluster, time.monotonic())
    cluster.heal()
    wait("the problem to end", lambda: "leader_isolated" not in cluster.problems(), 60)
    return result


def stalled(cluster: Plain) -> str:
    cluster.lead("c1")
    subprocess.run(["fsfreeze", "-f", cluster.disk], check=True)
    try:
        result = survives(cluster, time.monotonic())
        assert "replica_disk_stalled" in cluster.problems()
        assert "replica_disk_stalled" in cluster.problems("--addr", f"{address('c1')}:7077", "--read", "stale")
        assert "disk has stalled" in cluster.get("c1", "/readyz")
        assert "\nrowen_ready 0" in cluster.get("c1", "/metrics")
    finally:
        subprocess.run(["fsfreeze", "-u", cluster.disk], check=True)
    wait("c1 to be ready", lambda: cluster.get("c1", "/readyz") == "ok\n", 30)
    return result


def dead_nodes(cluster: Plain) -> str:
    cluster.cancel("train")
    term = cluster.json("cluster", "status")["term"]
    for node in NODES:
        cluster.processes[node].send_signal(signal.SIGKILL)
    time.sleep(15)
    assert cluster.json("cluster", "status")["term"] == term
    return "the leader stayed"


def wrong_clock(cluster: Plain) -> str:
    """Only c2 has the newest entries after the restart, so it must become the leader."""
    cluster.lead("c2")
    cluster.kill("c1")
    cluster.run("node", "cordon", "n1")
    cluster.kill("c3")
    cluster.kill("c2")
    cluster.spawn("c2", "faketime", "-f", "+8h", ROWEN, *cluster.commands["c2"], DONT_FAKE_MONOTONIC="1")
    cluster.start("c1")
    wait("c2 to lead", lambda: cluster.leader() == "c2", 30)
    cluster.run("node", "uncordon", "n1")
    messages = [
        problem["message"] for problem in cluster.json("status")["problem_details"] if "clock" in problem["kind"]
    ]
    assert len(messages) == 1 and messages[0].startswith("the system clock of replica 2 is"), messages
    assert " down " in cluster.run("cluster", "status")
    return messages[0]


def main() -> None:
    isolate()
    work = Path(tempfile.mkdtemp(prefix="rowen-handover-"))
    print(f"logs: {work}", flush=True)
    cluster = Plain(work)
    cluster.submit("train", len(NODES))
    for case in (isolated, isolated_minority, stalled, dead_nodes, wrong_clock):
        print(f"{case.__name__}: {case(cluster)}", flush=True)


if __name__ == "__main__":
    main()
