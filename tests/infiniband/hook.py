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
from fabric import CONFIG, NODES, RAILS, Fabric

from dev.testbed import Cluster, check, run

HOOK = Path(__file__).resolve().parents[2] / "examples/market/opensm.py"
OWNER, LIMITED, OPEN = 0x8001, 0x7FFF, 0xFFFF


class Scenario:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.fabric, self.index = cluster, Fabric(cluster), 0
        self.guids = {name: [self.fabric.guids[name, rail] for rail in RAILS] for name in NODES}
        self.links: dict[str, dict[str, str]] = {}

    def call(self, *flags: str, index: int = 0, limit_s: int = 0, **keys: str | None) -> subprocess.CompletedProcess[str]:
        """Runs the hook, which must verify the nodes in `keys`. The other nodes belong to the owner."""
        self.index += 1
        nodes = [
            {"name": name, "guids": guids, "pkey": keys.get(name, "0x0001"), "verify": name in keys}
            | ({"links": self.links[name]} if name in self.links else {})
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

    def refuses(self, error: str, **keys: str | None) -> None:
        """Checks that a correctly programmed node is not confirmed, and that its key does not stay in the file."""
        done = self.call("--timeout", "3", index=0, limit_s=0, **keys)
        check((done.returncode, done.stdout) == (1, "") and error in done.stderr, f"expected {error!r}: {done}")
        check("rowen=0x11" not in self.fabric.file.read_text(), "the buyer's key is still in the file")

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

    def other_ports(self) -> None:
        print("a port that may be on another fabric is never private")
        self.succeeds(n4="0x0001")
        self.guids["n4"].append(other := "0x000000000000beef")
        self.refuses(f"n4 has the port {other}, which is in an unknown state", n4="0x1100")
        for state in ("active", "down"):
            self.links["n4"] = {other: state}
            self.refuses(f"n4 has the port {other}, which is {state} and was not found", n4="0x1100")
            self.succeeds(n4="0x0001")
        self.links["n4"] = {other: "unused"}
        self.succeeds(n4="0x1100")
        self.succeeds(n4="0x0001")

        print("a port of this subnet may be down, but must answer if it is active")
        with self.fabric.file.with_suffix(".conf.ports").open("a") as known:
            check(self.guids["n4"][0] in Path(known.name).read_text(), "the hook has not saved the ports that it found")
            known.write(f"{other}\n")
        self.links["n4"] = {other: "active"}
        for key in ("0x1100", "0x0001"):
            self.refuses("which is active but does not answer", n4=key)
        self.links["n4"] = {other: "down"}
        self.succeeds(n4="0x1100")
        self.succeeds(n4="0x0001")
        self.guids["n4"].remove(other)

    def management_keys(self) -> None:
        print("a buyer needs secret management keys, but the owner does not")
        self.succeeds(n5="0x0001")
        for old, new, error in [
            ("m_key_protection_level 2\n", "", "is unprotected"),
            ("level 2", "level 1", "is unprotected"),
            ("m_key 0x6d01\n", "", "is unprotected"),
            ("sa_key", "#sa_key", "lacks a secret `sa_key`"),
            ("0x6d03", "0x0000000000000001", "lacks a secret `sa_key`"),
            ("0x6d03", "0x6d03 ; secret", "lacks a secret `sa_key`"),
            ("0x6d02", "0x1", "lacks a secret `sm_key`"),
            ("m_key 0x6d01\n", "m_key 0x6d01\nm_key_lease_period 60\n", "set `m_key_lease_period 0`"),
        ]:
            self.fabric.config.write_text(CONFIG.replace(old, new))
            self.refuses(error, n5="0x1100")
            self.succeeds(n5="0x0001")
        self.fabric.config.write_text(CONFIG.replace("0x6d03", '"0x6d03"#secret'))
        self.succeeds(n5="0x1100")
        self.succeeds(n5="0x0001")
        self.fabric.config.write_text(CONFIG)
        for lid, *_ in self.fabric.addresses["n5", 2]:
            unprotected = Path(self.cluster.write(f"lid-{lid}.conf", ""))
            self.refuses(f"LID {lid} is unprotected", n5="0x1100")
            unprotected.unlink()
        self.succeeds(n5="0x1100")

        print("OpenSM answers a trusted query with the default `sa_key` only if no other is configured")
        lid = self.fabric.addresses["n5", 1][0][0]
        query = lambda key: self.fabric.tool("saquery", "--smkey", key, "PortInfoRecord", lid)
        for config, is_answered in [(CONFIG.replace("sa_key", "#sa_key"), True), (CONFIG, False)]:
            self.fabric.config.write_text(config)
            self.cluster.kill("opensm")
            self.fabric.start_opensm()
            self.cluster.until("an answer to an untrusted query", lambda: query(0))
            answer = query(1)
            check(("Mkey" in answer) == is_answered, f"unexpected answer: {answer!r}")


def refuses_ufm(directory: Path) -> None:
    (directory / "opensm").mkdir(parents=True)
    (directory / "gv.cfg").touch()
    command = [str(HOOK), f"--file={directory}/opensm/partitions.conf"]
    done = subprocess.run(command, input="{}", capture_output=True, text=True, check=False)
    check(done.returncode == 1 and "UFM manages" in done.stderr, f"the hook ran under UFM: {done.stderr}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="rowen-opensm-") as work, Cluster(Path(work)) as processes:
        scenario = Scenario(processes)
        scenario.run()
        scenario.other_ports()
        scenario.management_keys()
        refuses_ufm(Path(work, "ufm"))
    print("ok")
