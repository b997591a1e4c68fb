#!/usr/bin/env python3
"""Tests outages, partitions and disk faults with three replicas, nine nodes and a gateway, each in a network namespace.

Usage: ROWEN=target/debug/rowen tests/partitions/run.py [OUTAGE_SECONDS [CASE... | --except CASE...]]

The test needs root, and changes nothing outside its own namespaces. Timing settings have their defaults. Each worker
holds a lock that is named after its job and rank, so a second attempt that starts too early finds the lock taken.
"""

import contextlib
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from dev import testbed
from dev.testbed import ROWEN, UNSHARE, require_loop_devices, require_namespaces, wait

REPLICAS = ["c1", "c2", "c3"]
NODES = [f"n{number}" for number in range(1, 10)]
HOSTS = [*REPLICAS, *NODES, "gw"]
NOTICE_S = 3
# The heartbeat timeout, the grace period and the kill time.
FENCING_S = 10 + NOTICE_S + 2
TOLERANCE_S = 60


def address(host):
    return f"10.44.0.{HOSTS.index(host) + 1}"


def ip(line, host=None):
    subprocess.run(["ip", *(["-n", host] if host else []), *line.split()], check=True)


def isolate() -> None:
    """Runs this program again in private namespaces."""
    if os.getpid() != 1:
        require_namespaces()
        require_loop_devices()
        os.execvp("unshare", [*UNSHARE, sys.executable, "-B", *sys.argv])
    subprocess.run(["mount", "-t", "tmpfs", "none", "/run"], check=True)


class Cluster(testbed.Cluster):
    def __init__(self, work):
        super().__init__(work, [f"{address(host)}:7077" for host in REPLICAS], tls=True)
        self.cuts = set()
        self.connect()
        for host in REPLICAS:
            self.add_replica(host)
        gpu = {"model": "H100", "count": 2, "memory_mib": 81920}
        common = {"leafs": "l1", "gpu": gpu, "cpus": 16, "memory_mib": 65536}
        racks = [{"names": f"n[{3 * at + 1}-{3 * at + 3}]", "rack": f"r{at + 1}", **common} for at in range(3)]
        self.run("fabric", "set", self.write("fabric.json", {"leafs": [{"names": "l1"}], "nodes": racks}))
        for node in NODES:
            self.start(node, *self.prepare_agent(node, 2, address(node)))
        self.host_model()
        self.settle()

    def host_model(self):
        filler = {"name": "sim", "serve": {"model": "sim-1", "engine": "vllm"}, "resources": {"gpus": 1}}
        filler |= {"instances": {"min": 2, "max": 2}, "value_per_gpu_hour": 1, "command": [ROWEN, "sim", "engine", "--host", "0.0.0.0"]}
        self.run("model", "price", "sim-1", "--input", "0.10", "--output", "0.40")
        self.run("filler", "deploy", self.write("sim.json", filler))
        self.run("buyer", "set", "acme", "--credit", "100")
        self.key = self.run("key", "create", "app", "--tenant", "acme")
        flags = ["--listen", f"{address('gw')}:8000", "--data-dir", f"{self.directory}/gw", "--allow-http"]
        self.start("gw", "gateway", *flags, "--tls", self.certificate("gateway", "gw"))

    def connect(self):
        ip("link set lo up")
        ip("link add hub type bridge")
        ip("addr add 10.44.0.254/24 dev hub")
        ip("link set hub up")
        for host in HOSTS:
            ip(f"netns add {host}")
            ip(f"link add v{host} type veth peer name eth0 netns {host}")
            ip(f"link set v{host} master hub up")
            for line in ["link set lo up", f"addr add {address(host)}/24 dev eth0", "link set eth0 up"]:
                ip(line, host)

    def add_replica(self, host):
        self.start(host, *self.prepare_replica(host, f"{address(host)}:7077", "[timing]\ndefault_tolerance_ms = 0\n"))
        count = REPLICAS.index(host) + 1
        wait("the replica to vote", lambda: len(self.voters()) == count, 60)

    def voters(self):
        return [one for one in self.json("cluster", "status").get("replicas", []) if one["role"] != "learner"]

    def spawn(self, name, *words, **variables):
        super().spawn(name, "nsenter", f"--net=/run/netns/{name}", *words, **variables)

    def json(self, *words):
        """Returns an empty object if the command fails without output."""
        return json.loads(self.run("-o", "json", *words, good=None) or "{}")

    def settle(self):
        """Waits until every node is up, has five witnesses in other racks, and has stopped vouching."""

        def is_ready(node):
            shown = self.json("node", "show", node)
            others = set(shown.get("witnesses", [])) - set(rack_of(node))
            return shown.get("state") == "up" and len(others) == 5

        wait("all nodes to have witnesses", lambda: all(map(is_ready, NODES)), 60)
        time.sleep(21)

    def cut(self, some, others):
        """Silently drops all packets between two groups, by sending them to a MAC address that nobody has."""
        pairs = {(one, other) for one in some for other in others if one != other}
        for one, other in pairs | {pair[::-1] for pair in pairs}:
            ip(f"neigh replace {address(other)} lladdr 02:00:00:00:00:ff nud permanent dev eth0", one)
            self.cuts.add((one, other))

    def heal(self):
        while self.cuts:
            one, other = self.cuts.pop()
            ip(f"neigh del {address(other)} dev eth0", one)

    def submit(self, name: str, workers: int, *more: str) -> None:
        base = self.directory / name
        script = f"exec 9>{base}.$RANK; flock -n 9 || echo clash >>{base}; echo start >>{base}; trap '' TERM; sleep 1d"
        flags = ["--name", name, "-n", str(workers), "-g", "2", "--set", f"notice={NOTICE_S}s"]
        self.run("submit", *flags, *more, "--", "sh", "-c", script)
        wait(f"{name} to start", lambda: self.starts(name) == workers and self.job(name)["state"] == "running", 30)

    def job(self, name):
        return self.json("job", "show", name)

    def starts(self, name):
        lines = (self.directory / name).read_text().split() if (self.directory / name).exists() else []
        assert "clash" not in lines, f"two attempts of {name} ran at once"
        return len(lines)

    def cancel(self, name):
        self.run("cancel", name)
        wait(f"{name} to be canceled", lambda: self.job(name)["state"] == "cancelled", 60)


def rack_of(node):
    first = NODES.index(node) // 3 * 3
    return NODES[first : first + 3]


class Client(threading.Thread):
    """Calls a hosted model five times a second."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.key = cluster.key
        wait("the model to answer", lambda: self.ask() is None, 60)
        self.results, self.is_over = [], threading.Event()
        self.start()

    def ask(self):
        body = {"model": "sim-1", "messages": [{"role": "user", "content": "Hello"}], "max_tokens": 2}
        headers = {"Authorization": f"Bearer {self.key}", "Content-Type": "application/json"}
        url = f"http://{address('gw')}:8000/v1/chat/completions"
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            opener.open(urllib.request.Request(url, json.dumps(body).encode(), headers), timeout=10).read()
        except OSError as error:
            return error
        return None

    def run(self):
        while not self.is_over.wait(0.2):
            self.results.append(self.ask())

    def finish(self):
        self.is_over.set()
        self.join()
        assert self.results and not any(self.results), [error for error in self.results if error]
        return len(self.results)


def outage(cluster, seconds):
    client = Client(cluster)
    cluster.submit("through", 4)
    before = cluster.job("through")
    cluster.cut(REPLICAS, HOSTS)
    time.sleep(seconds / 2)
    cluster.kill(before["nodes"][0])
    cluster.start(before["nodes"][0])
    time.sleep(seconds / 2)
    cluster.heal()
    cluster.settle()
    assert cluster.starts("through") == 4 and cluster.job("through")["attempt"] == 1
    result = f"{seconds} s, no job stopped, {client.finish()} requests served and none failed"
    cluster.cancel("through")
    return result


def leader_cut_off_from_all_agents(cluster):
    client = Client(cluster)
    cluster.submit("unseen", 2)
    cluster.cut(REPLICAS, NODES)
    time.sleep(3 * FENCING_S)
    assert cluster.json("why", "unseen")["awaited_nodes"] == cluster.job("unseen")["nodes"]
    cluster.heal()
    cluster.settle()
    assert cluster.starts("unseen") == 2 and cluster.job("unseen")["attempt"] == 1
    cluster.cancel("unseen")
    return f"nothing started twice, {client.finish()} requests served and none failed"


def fenced(cluster, name, victims_of):
    cluster.submit(name, 2)
    victims = victims_of(cluster.job(name)["nodes"][0])
    cluster.cut(victims, [host for host in HOSTS if host not in victims])
    begun = time.monotonic()
    wait("the second attempt", lambda: cluster.starts(name) == 4, FENCING_S + 3)
    result = f"restarted after {time.monotonic() - begun:.1f} s, with a fencing delay of {FENCING_S} s"
    cluster.heal()
    cluster.settle()
    cluster.cancel(name)
    return result


def overlap(cluster, name, order):
    """Cuts a node off from the replicas only, so that its witnesses can vouch for it whenever they are willing."""
    cluster.submit(name, 1)
    nodes = cluster.job(name)["nodes"]
    for step, pause_s in order:
        if step == "partition":
            cluster.cut(nodes, REPLICAS)
        for host in REPLICAS if step == "outage" else []:
            cluster.kill(host)
        time.sleep(pause_s)
    assert cluster.starts(name) == 1
    for host in REPLICAS:
        cluster.start(host)
    begun = time.monotonic()
    wait("the second attempt", lambda: cluster.starts(name) == 2, 60)
    result = f"restarted {time.monotonic() - begun:.1f} s after the outage, and never ran twice"
    cluster.heal()
    cluster.settle()
    cluster.cancel(name)
    return result


def tolerated(cluster: Cluster, name: str, cut_s: int) -> str:
    """Cuts one node of a tolerant gang off from all other hosts."""
    cluster.run("queue", "set", "default", "--max-tolerance", f"{TOLERANCE_S}s")
    cluster.submit(name, 3, "--tolerance", f"{TOLERANCE_S}s")
    victim = cluster.job(name)["nodes"][0]
    cluster.cut([victim], HOSTS)
    begun = time.monotonic()
    wait("the timeout to expire", lambda: cluster.json("why", name).get("tolerated_nodes") == [victim], 30)
    while time.monotonic() < begun + min(cut_s, TOLERANCE_S + 5):
        assert cluster.job(name)["state"] == "running" and cluster.starts(name) == 3
        time.sleep(1)
    attempts, result = 1, f"survived {cut_s} s"
    if cut_s > TOLERANCE_S + FENCING_S:
        wait("the second attempt", lambda: cluster.starts(name) == 6, begun + cut_s - time.monotonic())
        attempts, result = 2, f"restarted elsewhere after {time.monotonic() - begun:.1f} s, and never ran twice"
        assert victim not in cluster.job(name)["nodes"]
        time.sleep(max(0, begun + cut_s - time.monotonic()))
    cluster.heal()
    cluster.settle()
    # A shim that has missed the renewal would have stopped its task by then.
    time.sleep(max(0, begun + TOLERANCE_S + FENCING_S + 3 - time.monotonic()))
    job = cluster.job(name)
    assert (job["state"], job["attempt"], cluster.starts(name)) == ("running", attempts, 3 * attempts)
    cluster.cancel(name)
    return result


@contextlib.contextmanager
def frozen(mount: Path) -> Iterator[None]:
    subprocess.run(["fsfreeze", "--freeze", mount], check=True)
    try:
        yield
    finally:
        subprocess.run(["fsfreeze", "--unfreeze", mount], check=True)


def disk_faults(cluster: Cluster) -> str:
    """Moves the directory and the log of one agent to a new file system, which then stalls and fills up."""
    node, image = NODES[0], cluster.directory / "disk.img"
    mount = cluster.directory / node
    cluster.run("node", "drain", node)
    wait("the node to be empty", lambda: all((task / "acked").exists() for task in mount.glob("tasks/*")), 90)
    cluster.kill(node)
    before = mount.rename(cluster.directory / "before")
    mount.mkdir()
    for command in [["mkfs.ext4", "-q", "-m0", image, "64M"], ["mount", "-o", "loop", image, mount]]:
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    subprocess.run(["cp", "-a", f"{before}/.", mount], check=True)
    (cluster.directory / f"{node}.log").rename(cluster.directory / "before.log")
    (cluster.directory / f"{node}.log").symlink_to(mount / "agent.log")
    cluster.start(node)
    cluster.run("node", "undrain", node)

    def submit(name: str) -> None:
        script = f"while seq 2000; do echo >>{cluster.directory / name}; sleep 0.2; done"
        cluster.run("submit", "--name", name, "-g", "0", "--set", f"nodes.only={node}", "--", "sh", "-c", script)

    def has(kind: str) -> bool:
        return any(one["kind"] == kind and node in one["message"] for one in cluster.json("status")["problem_details"])

    def is_working() -> bool:
        ticks = (cluster.directory / "survivor").stat().st_size
        time.sleep(2)
        job = cluster.job("survivor")
        has_ticked = (cluster.directory / "survivor").stat().st_size > ticks
        return has_ticked and (job["state"], job["attempt"]) == ("running", 1)

    def wait_running(name: str) -> None:
        wait(f"{name} to start", lambda: cluster.job(name)["state"] == "running", 60)

    submit("survivor")
    wait_running("survivor")
    # The next agent must find the lease in memory.
    cluster.kill(node)
    cluster.start(node)
    submit("canceled")
    wait_running("canceled")
    with frozen(mount):
        wait("the stall to be reported", lambda: has("node_disk_stalled"), 20)
        submit("delayed")
        cluster.cancel("canceled")
        wait("the launch to fail", lambda: "has stalled" in cluster.run("job", "show", "delayed"), 60)
        assert is_working()
    wait("the stall to end", lambda: not has("node_disk_stalled"), 20)
    cluster.json("node", "undrain", node)  # The failed launches may have cordoned it.
    wait_running("delayed")
    cluster.cancel("delayed")

    subprocess.run(["dd", "if=/dev/zero", f"of={mount}/ballast", "bs=4k"], check=False, capture_output=True)
    wait("the full disk to be reported", lambda: has("node_disk_full"), 20)
    time.sleep(FENCING_S)
    assert is_working()
    (mount / "ballast").unlink()
    wait("the disk to have room", lambda: not has("node_disk_full"), 20)
    cluster.cancel("survivor")
    return "both faults were reported, and no task was stopped"


def main():
    isolate()
    work = Path(tempfile.mkdtemp(prefix="rowen-partitions-"))
    print(f"logs: {work}", flush=True)
    cluster = Cluster(work)
    cases = {
        "outage": lambda: outage(cluster, int(sys.argv[1]) if sys.argv[1:] else 180),
        "leader cut off from all agents": lambda: leader_cut_off_from_all_agents(cluster),
        "node cut off": lambda: fenced(cluster, "node", lambda node: [node]),
        "rack cut off": lambda: fenced(cluster, "rack", rack_of),
        "outage begins during a partition": lambda: overlap(cluster, "begins", [("partition", 4), ("outage", 30)]),
        "outage ends during a partition": lambda: overlap(cluster, "ends", [("outage", 15), ("partition", 15)]),
        "short cut with a tolerance": lambda: tolerated(cluster, "short", 45),
        "long cut with a tolerance": lambda: tolerated(cluster, "long", 90),
        "disk faults": lambda: disk_faults(cluster),
    }
    names = sys.argv[2:] or list(cases)
    if names[0] == "--except":
        names = [name for name in cases if name not in names]
    for name in names:
        print(f"{name}: {cases[name]()}", flush=True)
    assert cluster.json("status")["violations"] == []


if __name__ == "__main__":
    main()
