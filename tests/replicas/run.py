#!/usr/bin/env python3
"""Runs three real replicas with TLS and default settings, on slow links and on a busy machine. Set ROWEN to the binary."""

import argparse
import glob
import statistics
import sys
import tempfile
import time
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[2]))
from links import Links

from dev.testbed import ACCEPTED, Cluster, check, free_address

NAMES = ["c1", "c2", "c3"]


class Group(Cluster):
    def spawn(self, name, *words, **variables):
        """The kernel may divide CPU time between sessions. With a session each, all processes have equal shares."""
        super().spawn(name, "setsid", *words, **variables)

    def begin(self, relayed=True, **first_env):
        """Starts the replicas. c1 is the leader."""
        self.links = Links(self.processes)
        for count, (name, address) in enumerate(zip(NAMES, self.addresses, strict=True), 1):
            advertised = free_address() if relayed else address
            if relayed:
                self.links.add(name, advertised, address)
            words = self.prepare_replica(name, address, f'advertise = "{advertised}"\n')
            self.start(name, *words, **(first_env if count == 1 else {}))
            self.run("cluster", "wait", "--voters", count)
        self.run("cluster", "transfer-leader", "--to", 1)

    def submit(self):
        self.run("submit", "--hold", "--", "true", good=ACCEPTED)

    def leader(self):
        replicas = self.json("cluster", "status")["replicas"]
        return next((one["id"] for one in replicas if one["role"] == "leader"), None)

    def problems(self):
        return {one["kind"] for one in self.json("status").get("problem_details", [])}

    def keep_leader(self, seconds):
        """Writes for a while, and returns the median round-trip time to the followers in milliseconds."""
        term, until, times = self.json("cluster", "status")["term"], time.monotonic() + seconds, []
        while time.monotonic() < until:
            self.submit()
            status = self.json("cluster", "status")
            check(status["term"] == term, f"the term has changed from {term} to {status['term']}")
            times += [one["round_trip_us"] / 1000 for one in status["replicas"] if one["round_trip_us"]]
            time.sleep(2)
        print(f"one leader for {seconds} s, with a round-trip time of {statistics.median(times):.0f} ms")
        return statistics.median(times)


def regions(group, seconds):
    group.begin()
    group.links.delay = lambda *_: 0.1
    check(200 <= group.keep_leader(seconds) < 250, "the round-trip time is not 200 ms")
    check(not group.problems(), "the distance is reported as a problem")
    group.run("cluster", "transfer-leader", "--to", 2)
    group.kill("c2")
    group.submit()


def busy(group, seconds):
    group.begin(relayed=False)
    for number in range(50):
        group.spawn(f"busy{number}", "sh", "-c", "while :; do :; done")
    group.keep_leader(seconds)


def slow_leader(group, _):
    group.begin()
    group.links.delay = lambda *ends: 0.3 * ("c1" in ends)
    group.until("another leader", lambda: group.leader() in (2, 3), 15)
    group.until("the problem", lambda: "replica_slow" in group.problems(), 15)
    group.run("cluster", "transfer-leader", "--to", 1, good=[5])
    group.keep_leader(10)


def deaf_leader(group, _):
    group.begin()
    group.links.delay = lambda _, receiver: 3600 * (receiver == "c1")
    group.submit()
    check(group.leader() in (2, 3), "the write has bypassed the fault")
    group.keep_leader(10)


def no_healthy_majority(group, _):
    """One replica is dead and another is slow. The leader must not blame the nodes."""
    group.begin()
    nodes = {"names": "n[1-3]", "gpu": {"model": "H100", "count": 1, "memory_mib": 81920}, "leafs": "l1"}
    host = {"cpus": 16, "memory_mib": 65536}
    group.run("fabric", "set", group.write("fabric.json", {"leafs": [{"names": "l1"}], "nodes": [nodes | host]}))
    for node in ["n1", "n2", "n3"]:
        group.start(node, *group.prepare_agent(node, 1))
    group.run("cluster", "wait", "--nodes", 3)
    group.kill("c3")
    group.links.delay = lambda *_: 0.42
    for _ in range(30):
        time.sleep(1)
        states = [node["state"] for node in group.json("node", "list", "--read", "stale")["nodes"]]
        check(states == ["up"] * 3, f"the nodes are {states}")
    group.links.delay = lambda *_: 0
    group.submit()


def wrong_clock(group, _):
    libraries = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
    check(libraries, "libfaketime is not installed; run .ci/install --peers")
    clock = {"TIMESTAMP_FILE": group.write("clock", "+0"), "CACHE_DURATION": "1", "DONT_FAKE_MONOTONIC": "1"}
    clock |= {"FORCE_MONOTONIC_FIX": "0"}
    group.begin(relayed=False, LD_PRELOAD=libraries[0], **{f"FAKETIME_{name}": value for name, value in clock.items()})
    for offset, kind in [("-2m", "replica_clock_behind"), ("+400d", "clock_ahead")]:
        group.write("clock", offset)
        group.until("another leader", lambda: group.leader() in (2, 3), 15)
        group.until(kind, lambda kind=kind: kind in group.problems(), 15)
        group.submit()
        group.write("clock", "+0")
        group.until("the end of the problem", lambda: not group.problems(), 15)
        group.run("cluster", "transfer-leader", "--to", 1)


if __name__ == "__main__":
    functions = [regions, busy, slow_leader, deaf_leader, no_healthy_majority, wrong_clock]
    scenarios = {one.__name__.replace("_", "-"): one for one in functions}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="+", choices=scenarios)
    parser.add_argument("--seconds", type=int, default=600, help="duration of `regions` and `busy` (default: %(default)s)")
    arguments = parser.parse_args()
    for name in arguments.names:
        with tempfile.TemporaryDirectory() as root, Group(Path(root), [free_address() for _ in NAMES], tls=True) as group:
            try:
                scenarios[name](group, arguments.seconds)
            except Exception:
                for log in sorted(Path(root).glob("c?.log")):
                    print(log.name, *log.read_text().splitlines()[-15:], sep="\n    ")
                raise
        print(f"ok  {name}", flush=True)
