#!/usr/bin/env python3
"""Tests examples/market/opensm.py alone, with the real OpenSM on ibsim. It needs no Rowen binary."""

import json
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[2]))
from fabric import NODES, RAILS, Fabric

from dev.testbed import Cluster, check, run

HOOK = Path(__file__).resolve().parents[2] / "examples/market/opensm.py"
OWNER, LIMITED, OPEN = 0x8001, 0x7FFF, 0xFFFF


class Scenario:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.fabric, self.index = cluster, Fabric(cluster), 0
        self.guids = {name: [self.fabric.guids[name, rail] for rail in RAILS] for name in NODES}

    def call(self, *flags: str, index: int = 0, limit_s: int = 0, **keys: str | None) -> subprocess.CompletedProcess[str]:
        """Runs the hook, which must verify the nodes in `keys`. The other nodes belong to the owner."""
        self.index += 1
        nodes = [
            {"name": name, "guids": guids, "pkey": keys.get(name, "0x0001"), "verify": name in keys}
            for name, guids in self.guids.items()
        ]
        request = json.dumps({"version": [1, index or self.index], "owner_pkey": "0x0001", "nodes": nodes})
        env = self.cluster.env | {"LD_PRELOAD": self.fabric.library}
        words = ["timeout", limit_s, HOOK, *self.fabric.flags, "--timeout", 5, *flags]
        return run(*words, stdin=request, env=env, cwd=self.cluster.directory, good=None)

    def succeeds(self, *flags: str, **keys: str | None) -> None:
        done = self.call(*flags, index=0, limit_s=0, **keys)
        check(done.returncode == 0, f"the hook failed: {done.stderr}")

    def fails(self, error: str, stdout: str = "", index: int = 0, **keys: str | None) -> None:
        done = self.call(index=index, limit_s=0, **keys)
        check((done.returncode, done.stdout) == (1, stdout) and error in done.stderr, f"expected {error!r}: {done}")

    def shows(self, host: str, *entries: int) -> None:
        self.cluster.until(f"{host} has {entries}", lambda: self.fabric.entries(host) == set(entries), 20, 0.1)

    def signal(self, number: int) -> None:
        self.cluster.processes["opensm"].send_signal(number)

    def run(self) -> None:
        self.shows("n1", OPEN)
        self.succeeds(n1="0x1000", n2=None)
        for host, entries in {"n1": [0x9000], "n2": [], "n3": [OWNER], "storage": [OWNER]}.items():
            check(self.fabric.entries(host) == {*entries, LIMITED}, f"the hook returned before {host} was programmed")

        print("invalid and outdated input never reaches OpenSM")
        good = self.fabric.file.read_text()
        for key in ("0x7fff", "0x9000", "0x0f00"):
            self.fails("invalid key", n1=key)
        self.guids["bad"] = ["0x1" + "0" * 16]
        self.fails("invalid key or GUID", n1="0x1000")
        del self.guids["bad"]
        self.fails("former leader", index=1, n1="0x0001")
        check(self.fabric.file.read_text() == good, "the file has changed")

        print("one bad line opens the fabric, and a rerun repairs it")
        self.fabric.file.write_text(good + "nonsense=,\n")
        self.signal(signal.SIGHUP)
        self.cluster.until("an open fabric", lambda: OPEN in self.fabric.entries("n1"))
        self.succeeds(n1="0x1000")
        self.shows("n1", 0x9000, LIMITED)

        print("a rerun completes a run that was killed before it signaled OpenSM")
        self.succeeds("--standby", n1="0x1001")
        self.shows("n1", 0x9000, LIMITED)
        self.succeeds(n1="0x1001")
        self.shows("n1", 0x9001, LIMITED)

        print("a run that is killed has reported the nodes that it verified")
        self.guids["absent"] = ["0xabcd"]
        killed = self.call("--timeout", "60", limit_s=5, n1="0x1001", absent="0x1001")
        check((killed.returncode, killed.stdout) == (124, "done n1\n"), f"no progress: {killed}")
        del self.guids["absent"]
        self.succeeds(n1="0x1001")

        print("a node without a connected port fails alone")
        self.guids["absent"] = ["0xabcd"]
        self.fails("absent has wrong", "done n1\n", n1="0x1002", absent="0x1002")
        check("abcd" not in self.fabric.file.read_text(), "the failed node is still in the file")
        self.shows("n1", 0x9002, LIMITED)
        self.succeeds(n1="0x1002", absent="0x0001")

        print("a node cannot take the storage server into a buyer's partition")
        self.guids["absent"] = [self.fabric.guids["storage", 1]]
        self.fails("absent has a GUID", n1="0x1002", absent="0x1002", stdout="done n1\n")
        self.shows("storage", OWNER, LIMITED)
        del self.guids["absent"]

        print("the previous file returns if OpenSM stalls or is gone")
        self.signal(signal.SIGSTOP)
        self.fails("has not applied", n1="0x1003")
        self.signal(signal.SIGCONT)
        self.cluster.kill("opensm")
        self.fabric.pid_file.unlink()
        self.fails("check that OpenSM is running", n1="0x1003")
        check("0x1003" not in self.fabric.file.read_text(), "the previous file was not restored")
        self.fabric.start_opensm()
        self.shows("n1", 0x9002, LIMITED)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="rowen-opensm-") as work, Cluster(Path(work)) as processes:
        Scenario(processes).run()
    print("ok")
