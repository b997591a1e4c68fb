#!/usr/bin/env python3
"""Tests warm starts with real agents. Set ROWEN to the binary. The scenarios `jobs` and `users` need root."""

import argparse
import json
import math
import os
import shutil
import sys
import tempfile
from pathlib import Path

from nodes import Cluster, block
from origin import MIB, TOKEN, Origin

from dev.testbed import free_port, report_skip

HERE = Path(__file__).resolve().parent
MODEL = {"from": "hf://acme/model", "token_secret": "hub"}
HASH = "openssl dgst -sha256 -r $ROWEN_CACHE/model/* | cut -c1-64"
PROBE = {"exec": ["sh", "-c", "test -e $ROWEN_TASK_DIR/ready"], "period": "500ms"}


def start(cluster: Cluster, nodes: int, *flags: str) -> None:
    cluster.start_all(nodes, *flags)
    cluster.run("secret", "set", "hub", stdin=TOKEN)


def check_models(cluster: Cluster, origin: Origin, count: int) -> list[str]:
    results = cluster.take_results(count)
    assert set(results.values()) == {"\n".join(origin.hashes.values())}, results
    return list(results)


def baseline(cluster: Cluster, origin: Origin) -> None:
    """Without peers, each of 32 nodes reads the origin."""
    start(cluster, 32, "--no-peers")
    cluster.deploy(32, HASH, cache=MODEL)
    check_models(cluster, origin, 32)
    assert origin.copies() == 32


def commits(cluster: Cluster, origin: Origin) -> None:
    """A push changes the weights only at the next deployment that reaches the hub."""

    def deploy(instances: int) -> str:
        cluster.deploy(instances, HASH, cache=MODEL)
        return str(cluster.json("filler", "show", "model")["commits"][MODEL["from"]])

    start(cluster, 2, "--no-peers")
    origin.listed_commits.clear()
    first = deploy(1)
    check_models(cluster, origin, 1)
    origin.commit = "b" * 40
    cluster.run("filler", "scale", "model", "2")
    check_models(cluster, origin, 1)
    assert origin.listed_commits == [first] * 2
    origin.is_down = True
    assert deploy(2) == first
    origin.is_down = False
    assert deploy(2) == origin.commit
    origin.commit = "c" * 40
    cluster.run("filler", "restart", "model")
    assert cluster.json("filler", "show", "model")["commits"][MODEL["from"]] == origin.commit


def attempts(cluster: Cluster, origin: Origin) -> None:
    """After a push, a job's next attempt on another node uses the commit of its first attempt."""
    start(cluster, 2, "--no-peers")
    origin.listed_commits.clear()
    first = origin.commit
    job = cluster.submit(f"touch {cluster.results}/$ROWEN_NODE.done; exec sleep 900", cache=MODEL)
    (node,) = cluster.take_results(1)
    origin.commit = "d" * 40
    cluster.run("node", "drain", node, "--reason", "test")
    assert node not in cluster.take_results(1) and origin.listed_commits == [first] * 2
    cluster.run("cancel", job)


def peers(cluster: Cluster, origin: Origin) -> None:
    """32 nodes start at once."""
    start(cluster, 32)
    cluster.deploy(32, HASH, cache=MODEL)
    check_models(cluster, origin, 32)
    crossings = sum(block(peer) != block(node) for node in cluster.nodes for peer in cluster.peers_of(node))
    print(f"  {crossings} of 31 transfers crossed between the 4 blocks")
    assert origin.copies() <= 1.2


def faults(cluster: Cluster, origin: Origin) -> None:
    """Halfway through, a peer's disk is corrupted, the leader restarts, and the node that reads the origin is killed."""

    def halves(node: str) -> list[Path]:
        return [path for path in cluster.directory.glob(f"{node}/cache/*/*.data") if path.stat().st_size >= 24 * MIB]

    def grow(count: int) -> set[str]:
        cluster.deploy(count, HASH, cache=MODEL)
        cluster.until(f"{count} nodes have half of the model", lambda: len(halves("n*")) == 2 * count)
        return set(filter(halves, cluster.nodes))

    start(cluster, 32)
    origin.pause_at = 26 * MIB
    (root,), first_two = grow(1), grow(2)
    (corrupt,) = grow(3) - first_two
    for path in halves(corrupt):
        with open(path, "r+b") as file:
            file.seek(5 * MIB)
            file.write(b"corrupt")
    grow(32)
    cluster.kill("server")
    cluster.serve()
    cluster.until("the agents have reconnected", lambda: cluster.logged("server").count("agent attached") >= 32)
    cluster.kill(root)
    origin.pause_at = math.inf
    check_models(cluster, origin, 31)
    rejections = sum("a chunk is corrupt" in cluster.logged(node) for node in cluster.nodes)
    print(f"  {rejections} nodes rejected chunks of {corrupt}; all 31 survivors have the right model")
    assert rejections and origin.copies() <= 1.2


def prefetch(cluster: Cluster, origin: Origin) -> None:
    """Only the nodes whose job or reservation ends soon fetch the model."""
    start(cluster, 3)
    cluster.run("calendar", "reserve", "disks", "--nodes", "n0", "--for", "5m", "--yes")
    short = cluster.submit("sleep 900", time_limit="10m", nodes={"only": "n1"})
    cluster.submit("sleep 900", time_limit="2h", nodes={"only": "n2"})
    cluster.deploy(3, HASH, cache=MODEL | {"private": True}, warm_up="2m")
    have_prefetched = lambda: all("prefetched a file" in cluster.logged(node) for node in ("n0", "n1"))
    cluster.until("two nodes have prefetched", have_prefetched)
    assert not list(cluster.results.iterdir()) and not (cluster.directory / "n2/cache").exists()
    cluster.run("cancel", short)
    assert check_models(cluster, origin, 1) == ["n1"] and origin.copies() == 1


def leases(cluster: Cluster, origin: Origin) -> None:
    """A leased node keeps no kernels, and does not serve the public model that remains on its disk."""
    start(cluster, 2, "--allow-root-buyers")
    cluster.deploy(1, f"echo code > $ROWEN_KERNEL_CACHE/kernel; {HASH}", cache=MODEL, readiness=PROBE)
    (leased,) = check_models(cluster, origin, 1)
    cluster.until("the kernels are saved", lambda: "saved compiled kernels" in cluster.logged(leased))
    cluster.run("market", "set", "--nodes", leased)
    cluster.run("price", "set", "H100", "--kind", "on-demand", "--per-gpu-hour", "1")
    cluster.run("buyer", "set", "acme", "--credit", "100")
    quote = json.loads(cluster.run("quote", "--gpus", "1", "--for", "1h", "-o", "json"))
    cluster.run("lease", "buy", quote["quote"]["body"]["quote"], "--tenant", "acme", "--yes")
    cluster.until("the lease is active", lambda: '"active"' in cluster.run("lease", "show", "1", "-o", "json"))
    disk = cluster.directory / leased
    assert list(disk.glob("cache/*/shard0")) and not [*disk.glob("kernels/*"), *disk.glob("cache/*-*")]
    (other,) = check_models(cluster, origin, 1)
    assert not cluster.peers_of(other) and origin.copies() == 2


def jobs(cluster: Cluster, origin: Origin) -> None:
    """A job's workers share one download, and receive only files that their user can read."""

    def run(command: str, cache: object, state: str, **keys: object) -> str:
        job = cluster.submit(command, cache=cache, workers=4, **keys)
        cluster.until(f"job {job} has {state}", lambda: cluster.json("job", "show", job)["state"] == state)
        return cluster.run("logs", job) if state == "completed" else cluster.run("job", "show", job)

    start(cluster, 4, "--task-user", "nobody")
    for _ in range(2):
        assert run(HASH, MODEL, "completed").count(origin.hashes["shard1"]) == 4 and origin.copies() == 1
    public = {"from": f"{origin.url}/shard0", "sha256": origin.hashes["shard0"]}
    run("true", public | {"token_secret": "hub"}, "completed")
    assert "401" in run("true", public, "failed", tenant="other")
    checkpoint = cluster.directory / "latest.pt"
    for step in ("step-1", "step-2"):
        checkpoint.write_text(step + "\n")
        assert run("cat $ROWEN_CACHE/latest.pt", str(checkpoint), "completed").count(step) == 4
    checkpoint.chmod(0o600)
    assert "Permission denied" in run("true", str(checkpoint), "failed")


def users(cluster: Cluster, _: Origin) -> None:
    """An unprivileged instance finds its kernels again, another tenant does not, and a filler's own variables win."""
    start(cluster, 1, "--task-user", "nobody")
    (cluster.directory / "weights").write_text("private")
    modes = "echo $(stat -c %a:%u $ROWEN_CACHE $ROWEN_KERNEL_CACHE | uniq) $(id -u)"
    cluster.deploy(1, modes, cache=str(cluster.directory / "weights"))
    mode, uid = cluster.take_results(1)["n0"].split()
    assert mode == f"700:{uid}", "only the instance's user can reach its files and kernels"
    cluster.run("filler", "remove", "model", "--yes")
    cluster.until("the filler is removed", lambda: '"model"' not in cluster.run("filler", "list", "-o", "json"))
    command = "cd $ROWEN_KERNEL_CACHE && printf x >> starts && echo $(cat starts) $TRITON_CACHE_DIR"
    for saves, (tenant, expect) in enumerate([("a", "x /own"), ("b", "x /own"), ("a", "xx /own")]):
        cluster.deploy(1, command, tenant=tenant, env={"TRITON_CACHE_DIR": "/own"}, readiness=PROBE)
        assert cluster.take_results(1) == {"n0": expect}
        cluster.until("the kernels are saved", lambda saves=saves: cluster.logged("n0").count("saved compiled") > saves)
        cluster.run("filler", "remove", "model", "--yes")
        cluster.until("the filler is removed", lambda: '"model"' not in cluster.run("filler", "list", "-o", "json"))


def torch(cluster: Cluster, _: Origin) -> None:
    """torch.compile builds once for the first instance, an instance on another node, and a restart after preemption."""
    sys.path.append(str(HERE.parent / "engines"))
    import environment

    def report(what: str) -> dict:
        ((node, text),) = cluster.take_results(1, seconds=600).items()
        print(f"  {what}, on {node}: {text}")
        return json.loads(text) | {"node": node}

    environment.prepare()
    start(cluster, 2)
    command = f"TORCHINDUCTOR_COMPILE_THREADS=1 {environment.PYTHON} {HERE}/compiled_model.py"
    cluster.deploy(1, command, readiness=PROBE)
    cold = report("first instance")
    assert cold["misses"] and cold["libraries_built"]
    cluster.until("the kernels are saved", lambda: "saved compiled kernels" in cluster.logged(cold["node"]))
    cluster.deploy(2, command, readiness=PROBE)
    copied = report("second instance")
    cluster.submit("true", nodes={"only": cold["node"]})
    for warm in (copied, report("after a preemption")):
        assert warm["hits"] and not warm["misses"] and not warm["libraries_built"]


def main() -> None:
    every = (baseline, commits, attempts, peers, faults, prefetch, leases, jobs, users, torch)
    scenarios = {one.__name__: one for one in every}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help=f"scenarios to run (default: {' '.join(scenarios)})")
    args = parser.parse_args()
    origin = Origin(free_port())
    for name in args.names or scenarios:
        if name in ("jobs", "users") and os.geteuid() != 0:
            report_skip("root", f"the scenario `{name}` needs root")
            continue
        cluster = Cluster(Path(tempfile.mkdtemp(prefix="rowen-warm-")), origin.url)
        print(f"{name}: {scenarios[name].__doc__} Logs: {cluster.directory}", flush=True)
        origin.sent_bytes = 0
        try:
            scenarios[name](cluster, origin)
        finally:
            cluster.stop()
            print(f"  {origin.copies():.3f} copies from the origin", flush=True)
        shutil.rmtree(cluster.directory, ignore_errors=True)


if __name__ == "__main__":
    main()
