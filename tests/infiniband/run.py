#!/usr/bin/env python3
"""Leases the nodes of a three-replica cluster whose fabric is the real OpenSM on ibsim. Set ROWEN to the binary.

ibsim carries no data, so these tests check the partition tables, and not their enforcement.
"""

import argparse
import os
import random
import shlex
import sys
import tempfile
import threading
import time
from collections import Counter
from pathlib import Path
from typing import Any

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[2]))
from fabric import NODES, RAILS, Fabric, Sampler
from hook import HOOK

from dev.testbed import Cluster, check, free_address, run

REPLICAS = ["c1", "c2", "c3"]
BUYERS = ["acme", "beta", "zeta"]
# A buyer has access from the start of `hand_over` to the end of `hand_back`. The pauses let the sampler see both hooks.
ACCESS = r"""
jq -r '. as $all | .nodes[] | "\(.name) \($all.step) \($all.tenant) \($all.lease)"' | while read -r node step tenant id; do
  # If a lease ends before `hand_over`, its buyer never has access.
  [ "$step" = hand-over ] || [ -L "occupants/$node" ] || continue
  ln -sfn "$tenant $step $id" "occupants/$node"
  sleep 0.3
  if [ "$step" = hand-over ]; then ln -sfn "$tenant leased $id" "occupants/$node"; else rm "occupants/$node"; fi
done
"""
# Saves the input for a late run, and kills the hook at a random time while the file `faults` exists.
FAULTS = """
input=$(mktemp inputs/.XXXXXXXX) && cat >"$input" && ln "$input" "inputs/$(date +%s%N)" || exit
[ ! -e broken ] || exit 7
limit=0
if [ -e faults ] && [ "$(shuf -i 1-3 -n 1)" = 1 ]; then limit=0.$(shuf -i 100-999 -n 1); fi
timeout --foreground --signal KILL "$limit" "$@" <"$input"
code=$?
[ $code != 137 ] || echo >>killed
exit $code
"""


class Shop:
    """A cluster that sells its nodes, and a sampler that knows who has access to each of them."""

    def __init__(self, cluster: Cluster, hook: Path, seed: int) -> None:
        self.cluster, self.directory, self.random = cluster, cluster.directory, random.Random(seed)
        self.fabric, self.counts = Fabric(cluster), Counter[str]()
        self.leases: dict[int, list[str]] = {}
        self.hook = ["env", f"LD_PRELOAD={self.fabric.library}", sys.executable, str(hook), *self.fabric.flags]
        for name in ("occupants", "inputs"):
            (self.directory / name).mkdir()
        access = f"sh {cluster.write('access.sh', ACCESS)}"
        partitions = shlex.join(["sh", cluster.write("faults.sh", FAULTS), *self.hook])
        settings = f'hand_over = "{access}"\nhand_back = "{access}"\npartitions = "{partitions}"\n'
        for count, (name, address) in enumerate(zip(REPLICAS, cluster.addresses), 1):
            cluster.start(name, *cluster.prepare_replica(name, address, settings))
            cluster.run("cluster", "wait", "--voters", count)
        gpu = {"model": "H100", "count": 1, "memory_mib": 81920}
        nodes = {"names": ",".join(NODES), "gpu": gpu, "leafs": "rail[1-2]", "cpus": 16, "memory_mib": 65536}
        leafs = [{"names": f"rail{rail}"} for rail in RAILS]
        cluster.run("fabric", "set", cluster.write("fabric.json", {"leafs": leafs, "nodes": [nodes]}))
        for node in NODES:
            for rail in RAILS:
                self.add_port(node, rail)
            cluster.start(node, *cluster.prepare_agent(node, 1), "--sysfs", self.directory / "sys/{node}")
        cluster.run("cluster", "wait", "--nodes", len(NODES))
        cluster.run("price", "set", "H100", "--kind", "on-demand", "--per-gpu-hour", 3)
        for buyer in BUYERS:
            cluster.run("buyer", "set", buyer, "--credit", 10_000)
        cluster.until("the owner's partition", lambda: all(0x8001 in self.fabric.entries(node) for node in NODES))
        self.sampler = Sampler(self.fabric, self.directory / "occupants")
        self.give_to_owner([*NODES, "storage"], 0)
        self.sampler.start()

    def add_port(self, node: str, rail: int) -> None:
        files = {"link_layer": "InfiniBand", "state": "4: ACTIVE", "rate": "400 Gb/sec (4X NDR)"}
        for name, value in files.items():
            self.write_sysfs(node, rail, name, value)
        self.write_guid(node, rail, self.fabric.guids[node, rail])

    def write_guid(self, node: str, rail: int, guid: str) -> None:
        groups = [guid[at : at + 4] for at in range(2, 18, 4)]
        self.write_sysfs(node, rail, "gids/0", ":".join(["fe80:0000:0000:0000", *groups]))

    def write_sysfs(self, node: str, rail: int, name: str, value: str) -> None:
        file = self.directory / f"sys/{node}/class/infiniband/mlx5_{rail}/ports/1/{name}"
        file.parent.mkdir(parents=True, exist_ok=True)
        (self.directory / "draft").write_text(f"{value}\n")
        (self.directory / "draft").replace(file)

    def give_to_owner(self, hosts: list[str], lease: int) -> None:
        for host in hosts:
            # This fails if Rowen has returned the node before the end of `hand_back`.
            os.symlink(f"owner training {lease}", self.sampler.occupants / host)

    def buy(self, buyer: str, gpus: int) -> int | None:
        """Returns the ID of the new lease, or None if too few nodes are free."""
        idle = len(NODES) - sum(map(len, self.leases.values()))
        # A new leader does not sell an idle node whose agent is still looking for it. The exit code is then 3.
        quote = gpus <= idle and self.cluster.json("quote", "--gpus", gpus, "--for", "1h", good=(0, 3))["quote"]
        if not quote:
            return None
        if any(node in nodes for nodes in self.leases.values() for node in quote["nodes"]):
            self.collect_returned()
        for node in quote["nodes"]:
            (self.sampler.occupants / node).unlink()
        lease: int = self.cluster.json("lease", "buy", quote["body"]["quote"], "--tenant", buyer)["id"]
        self.leases[lease] = quote["nodes"]
        return lease

    def collect_returned(self) -> list[Any]:
        """Gives the nodes that Rowen has released to the owner, and returns the leases that still have nodes."""
        listed: list[Any] = self.cluster.json("lease", "list")["leases"]
        for lease in self.leases.keys() - {one["id"] for one in listed}:
            self.give_to_owner(self.leases.pop(lease), lease)
        return listed

    def kill_leader(self) -> None:
        replicas = self.cluster.json("cluster", "status")["replicas"]
        for name in [REPLICAS[one["id"] - 1] for one in replicas if one["role"] == "leader"]:
            self.cluster.kill(name)
            self.cluster.start(name)
            self.counts["killed leaders"] += 1
            print(f"killed {name} after {self.counts['handovers']} handovers", flush=True)

    def run_late_hooks(self) -> None:
        """Repeats recent inputs, like the delayed hook of a former leader."""
        while not self.sampler.stopped.wait(1.5):
            text = self.random.choice(sorted(self.directory.glob("inputs/[0-9]*"))[-8:]).read_text()
            done = run(*self.hook, stdin=text, env=self.cluster.env, cwd=self.directory, good=None)
            self.counts["rejected late hooks" if "former leader" in done.stderr else "other extra hooks"] += 1

    def trade(self, handovers: int) -> None:
        """Buys and ends leases under faults, until enough have started or the sampler has found a violation."""
        (self.directory / "faults").touch()
        late = threading.Thread(target=self.run_late_hooks, daemon=True)
        late.start()
        progress_at = time.monotonic()
        while not self.sampler.violations and (self.leases or self.counts["handovers"] < handovers):
            check(time.monotonic() < progress_at + 120, f"no lease has started or ended: {self.leases}")
            for one in self.collect_returned():
                is_ready = one["state"] == "active" and not one["missing_gpus"]
                if is_ready or (one["state"] == "preparing" and self.random.random() < 0.02):
                    self.cluster.run("lease", "end", one["id"])
                    self.counts["handovers" if is_ready else "ended during provisioning"] += 1
                    progress_at = time.monotonic()
                    if is_ready and self.counts["handovers"] % 15 == 0:
                        self.kill_leader()
            while self.counts["handovers"] < handovers:
                if not self.buy(self.random.choice(BUYERS), self.random.choice([1] * 7 + [2])):
                    break
            time.sleep(0.2)
        self.sampler.finish()
        late.join()
        killed = self.directory / "killed"
        self.counts["killed hooks"] = len(killed.read_text()) if killed.exists() else 0
        print(f"{dict(self.counts)}\ntables read: {dict(self.sampler.samples)}")

    def problem(self, kind: str) -> str:
        return " ".join(one["message"] for one in self.cluster.json("status")["problem_details"] if one["kind"] == kind)

    def copy_tables(self, nodes: list[str]) -> None:
        for node in nodes:
            for rail in RAILS:
                for index, entry in enumerate(self.fabric.table(self.fabric.addresses[node, rail][0])[:4]):
                    self.write_sysfs(node, rail, f"pkeys/{index}", f"{entry:#06x}")


def handovers(shop: Shop, count: int) -> None:
    shop.trade(count)
    check(not shop.sampler.violations, "\n".join(shop.sampler.violations[:10]))
    for fault in ("killed hooks", "killed leaders", "rejected late hooks"):
        check(shop.counts[fault], f"the run had no {fault}")
    for phase in ("hand-over", "leased", "hand-back", "training"):
        check(shop.sampler.samples[phase] >= count / 2, f"too few tables were read in the phase {phase}")
    check(all(shop.fabric.entries(node) == {0x8001, 0x7FFF} for node in NODES), "a node is not the owner's again")


def naive(shop: Shop, count: int) -> None:
    """Shows that the sampler finds the faults of a hook without verification and versions."""
    shop.trade(count)
    check(shop.sampler.violations, "the sampler has not noticed the naive hook")
    print(f"caught: {shop.sampler.violations[0]}")


def reports(shop: Shop, _: int) -> None:
    """Tests the output for buyers, a failing hook, and false reports of agents."""
    cluster, broken = shop.cluster, shop.directory / "broken"
    check(
        "private InfiniBand partition" in cluster.run("quote", "--gpus", 1, "--for", "1h"), "the quote is not private"
    )
    broken.touch()
    lease = shop.buy("acme", 1)
    node = shop.leases[lease or 0][0]
    show = lambda: cluster.json("lease", "show", lease)
    cluster.until("the hook's problem", lambda: f"with {node} waiting" in shop.problem("hook_failing"))
    check(show()["state"] == "preparing" and not shop.sampler.occupant(node), "the lease has started")
    check(show()["last_failure"] == "partitions: exit status: 7", f"the lease does not name the failure: {show()}")
    broken.unlink()
    cluster.until("the lease", lambda: show()["state"] == "active")
    check((show()["shares_network"], show()["partition_key"]) == (False, 0x1000), f"no partition: {show()}")

    shop.copy_tables(NODES)
    liar, replaced, roce = [other for other in NODES if other != node][:3]
    for wrong in (node, liar):
        shop.write_sysfs(wrong, 1, "pkeys/1", "0xffff")
    shop.write_guid(node, 2, shop.fabric.guids["storage", 2])
    shop.write_guid(replaced, 2, "0x00000000000abcde")
    expected = f": {', '.join(sorted([node, liar]))};"
    cluster.until("the wrong tables", lambda: expected in shop.problem("partition_wrong"), 120, 2)
    check((show()["breaches"], show()["missing_gpus"]) == (0, 0), "a report has earned a credit")
    check(shop.problem("ports_unknown").startswith(f"{replaced} cannot be leased"), "the new adapter is not reported")

    shop.copy_tables(NODES)
    shop.write_guid(node, 2, shop.fabric.guids[node, 2])
    cluster.run("node", "cordon", replaced, "--reason", "new adapter")
    cluster.until("no problems", lambda: not shop.problem("partition_wrong") + shop.problem("ports_unknown"), 120, 2)
    cluster.until("the new GUID", lambda: "abcde;" in shop.fabric.file.read_text())
    for rail in RAILS:
        shop.write_sysfs(roce, rail, "link_layer", "Ethernet")
    cluster.until("the RoCE node", lambda: shop.problem("ports_unknown").startswith(f"{roce} cannot be leased"))
    shop.sampler.finish()
    check(not shop.sampler.violations, "\n".join(shop.sampler.violations[:10]))


def second_fabric(shop: Shop, _: int) -> None:
    """A node with a port on another fabric cannot start a lease. A port that has never had a link does not matter."""
    cluster, guids = shop.cluster, {"n1": "0x000000000000bee1", "n2": "0x000000000000bee2"}
    shop.sampler.finish()
    for node, state in [("n1", "4: ACTIVE"), ("n2", "1: DOWN")]:
        cluster.run("node", "cordon", node, "--reason", "new adapter")
        cluster.terminate(node)
        shop.write_sysfs(node, 3, "link_layer", "InfiniBand")
        shop.write_sysfs(node, 3, "state", state)
        shop.write_guid(node, 3, guids[node])
        cluster.start(node)
    cluster.until("the new ports", lambda: all(guid in shop.fabric.file.read_text() for guid in guids.values()), 240)
    for node in guids:
        cluster.run("node", "uncordon", node)

    def lease_of(node: str) -> int | None:
        cluster.run("market", "set", "--nodes", node)
        return cluster.until(f"a lease of {node}", lambda: shop.buy("acme", 1))

    state_of = lambda lease: cluster.json("lease", "show", lease)["state"]
    unused = lease_of("n2")
    cluster.until("the lease of n2", lambda: state_of(unused) == "active")
    shared = lease_of("n1")
    error = f"n1 has the port {guids['n1']}, which is active"
    cluster.until("the hook's error", lambda: any(error in cluster.log(name).read_text() for name in REPLICAS))
    cluster.until("the hook's problem", lambda: "with n1 waiting" in shop.problem("hook_failing"))
    check(state_of(shared) == "preparing" and not shop.sampler.occupant("n1"), "the lease has started")


def main() -> None:
    scenarios = {one.__name__: one for one in (handovers, naive, reports, second_fabric)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenario", choices=scenarios)
    parser.add_argument("--handovers", type=int, default=200, help="default: %(default)s")
    parser.add_argument("--seed", type=int, default=1, help="default: %(default)s")
    options = parser.parse_args()
    hook = Path(__file__).resolve().with_name("naive_hook.py") if options.scenario == "naive" else HOOK
    started = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="rowen-ib-") as work:
        with Cluster(Path(work), [free_address() for _ in REPLICAS]) as cluster:
            try:
                scenarios[options.scenario](Shop(cluster, hook, options.seed), options.handovers)
            except BaseException:
                for name in cluster.processes.keys() & {*REPLICAS, "opensm"}:
                    print(f"{name}:\n{cluster.log(name).read_text(errors='replace')[-1500:]}", file=sys.stderr)
                raise
    print(f"{options.scenario}: ok after {time.monotonic() - started:.0f} s")


if __name__ == "__main__":
    main()
