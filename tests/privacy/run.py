#!/usr/bin/env python3
"""Checks that with default settings, TLS and a root agent, nobody on a node finds anybody else's data.

Usage: ROWEN=path/to/rowen tests/privacy/run.py [--chart]

Two colleagues with one primary group, two tenants whose users have the same name, a filler and two successive buyers
plant markers. Each then searches the node and the API with ordinary commands. With --chart, the agent has the Helm
chart's `taskUser`. The suite needs root, and runs in its own namespaces, with its own accounts and /tmp.
"""

import os
import re
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from dev.testbed import ROWEN, UNSHARE, Cluster, check, clean_env, require_namespaces, run

ROOT = Path(__file__).resolve().parents[2]
WORK = Path("/mnt")
COLLEAGUES = {"ann": 4001, "bob": 4002}
TENANTS, BUYERS = ("lab", "ads"), ("acme", "beta")
PLACES = ("variable", "argument", "script", "output", "scratch", "shm", "segment")
MARKER = re.compile(r"marker-(\w+)-(\w+)")

# The first argument is the owner, and the second the argument's marker. Only buyers have their own /tmp.
PLANT = """#!/bin/sh
# marker-OWNER-script
echo "marker-$1-output"
echo "marker-$1-scratch" >"$TMPDIR/planted"
echo "marker-$1-shm" >/dev/shm/planted-$1
case $1 in acme | beta) for dir in /tmp /var/tmp /run/lock "$HOME"; do echo "marker-$1-tmp" >"$dir/planted-$1"; done ;; esac
perl -e 'shmwrite(shmget(0, 64, 01644), "marker-$ARGV[0]-segment", 0, 64)' "$1"
echo "planted as $(id -u) $(id -un)"
while [ ! -e /mnt/signals/search-$1 ]; do sleep 0.2; done
{
  ps axeww
  ipcs -m | awk '/^0x/ { print $2 }' | perl -ne 'shmread($_, $text, 0, 64) and print "$text\\n"'
  cat /proc/[0-9]*/cmdline /proc/[0-9]*/environ
  # A directory that cannot be listed can still be entered by name.
  find /tmp /var/tmp /dev/shm /run /mnt/home /mnt/c1 /mnt/n1 /mnt/tls $(cat /mnt/signals/paths) -type f -exec cat {} +
} 2>/dev/null | grep -aoE 'marker-[a-z]+-[a-z]+|PRIVATE[ ]KEY' | sort -u | tr 'a-z-' 'A-Z_' | sed 's/^/found /'
echo searched
while [ ! -e /mnt/signals/end-$1 ]; do sleep 0.2; done
"""


def prepare_machine():
    binary = os.open(ROWEN, os.O_RDONLY)
    values = (ROOT / "deploy/helm/rowen/values.yaml").read_text()
    run("ip", "link", "set", "lo", "up")
    for path, mode in {"/mnt": 755, "/run": 755, "/tmp": 1777, "/var/tmp": 1777, "/dev/shm": 1777}.items():
        run("mount", "-t", "tmpfs", "-o", f"mode={mode}", "none", path)
    os.umask(0o022)
    run("install", "-d", "-m", "1777", "/run/lock")
    run("install", "-m", "755", f"/proc/{os.getpid()}/fd/{binary}", WORK / "rowen")
    (WORK / "signals").mkdir()
    users = "".join(f"{name}:x:{uid}:100::/mnt/home/{name}:/bin/sh\n" for name, uid in COLLEAGUES.items())
    run("cp", "-a", "/etc", WORK / "etc")
    run("mount", "--bind", WORK / "etc", "/etc")
    Path("/etc/passwd").write_text(Path("/etc/passwd").read_text() + users)
    for name, uid in COLLEAGUES.items():
        run("install", "-d", "-m", "700", "-o", uid, "-g", "100", WORK / "home" / name)
    return re.search(r"^ *taskUser: *\"?([^\"\s]*)", values, re.M)[1]


class Site(Cluster):
    binary = str(WORK / "rowen")

    def __init__(self, flags):
        super().__init__(WORK, tls=True, env=clean_env() | {"ROWEN_TASK_USER": "", "TMPDIR": "/tmp"})
        self.tokens, self.uids = {}, {}
        self.start("c1", *self.prepare_replica("c1", self.addresses[0]))
        self.run("cluster", "wait")
        gpu = {"model": "H100", "count": 8, "memory_mib": 81920}
        node = {"names": "n1", "leafs": "l1", "gpu": gpu, "cpus": 64, "memory_mib": 65536}
        self.run("fabric", "set", self.write("fabric.json", {"leafs": [{"names": "l1"}], "nodes": [node]}))
        self.start("n1", *self.prepare_agent("n1", 8), *flags)
        self.run("cluster", "wait", "--nodes", 1)
        run("install", "-D", WORK / "tls/ca.crt", WORK / "ca/ca.crt")

    def add(self, owner, *flags):
        self.tokens[owner] = self.run("token", "create", owner, *flags).strip()

    def env_of(self, owner):
        """The credentials of `owner`. The filler belongs to the operator."""
        return {"ROWEN_TLS": str(WORK / "ca"), "ROWEN_TOKEN": self.tokens[owner]} if owner in self.tokens else {}

    def ask(self, owner, *words, **options):
        return self.run(*words, env=self.env | self.env_of(owner), **options)

    def log(self, name):
        return WORK / "signals" / f".{name}.log"

    def output(self, owner):
        words = ["filler", "logs", owner] if owner == "filler" else ["logs", owner]
        return self.ask(owner, *words, good=None)

    def plant(self, owner):
        script, env = PLANT.replace("OWNER", owner), f"marker-{owner}-variable"
        if owner == "filler":
            command = ["sh", "-c", script, "sh", owner, "marker-filler-argument"]
            spec = {"name": owner, "resources": {"gpus": 1}, "instances": {"min": 1, "max": 1}, "notice": "1s"}
            spec["readiness"] = {"exec": ["true", "marker-filler-probe"]}
            self.run("filler", "deploy", self.write("filler.json", spec | {"command": command, "env": {"PLANTED": env}}))
        else:
            words = ["--name", owner, "--gpus", 1, "--env", f"PLANTED={env}", self.write("plant.sh", script)]
            self.ask(owner, "submit", *words, owner, f"marker-{owner}-argument", good=(0, 3))
        found = self.until(f"{owner} has planted", lambda: re.search(r"planted as (\d+) \S", self.output(owner)))
        self.uids[owner] = int(found[1])

    def search(self, owner):
        """Fails if `owner` finds another's marker or a key, or misses its own markers."""
        everything = [path for name in ("c1", "n1", "n1.tls", "tls") for path in (WORK / name).rglob("*")]
        (WORK / "signals/paths").write_text("\n".join(map(str, everything)))
        (WORK / f"signals/search-{owner}").touch()
        text = self.until(f"{owner} has searched", lambda: "searched" in (text := self.output(owner)) and text)
        check("found PRIVATE" not in text, f"{owner} reads a private key")
        on_node = {(who.lower(), place.lower()) for who, place in re.findall(r"found MARKER_([A-Z]+)_([A-Z]+)", text)}
        missed = {place for place in PLACES if place != "output" and (owner, place) not in on_node}
        check(not missed, f"the search of {owner} misses its own markers: {missed}")
        leaks = {one for one in on_node if one[0] != owner}
        check(not leaks, f"{owner} finds on the node: {sorted(leaks)}")
        if owner in self.tokens:
            leaks = {one for one in self.search_api(owner) if one[0] != owner}
            if owner in COLLEAGUES:
                leaks = {(who, place) for who, place in leaks if place != "argument" or who not in (*COLLEAGUES, *TENANTS)}
            check(not leaks, f"{owner} finds through the API: {sorted(leaks)}")
        print(f"{owner} (user ID {self.uids[owner]}) finds only its own markers")

    def search_api(self, owner):
        commands = [["job", "list", "--all"], ["node", "show", "n1"], ["status"], ["audit", "export"], ["filler", "list"]]
        commands += [["filler", verb, "filler"] for verb in ("show", "logs", "story")]
        for job in range(1, 8):
            commands += [[*verb, job] for verb in (["job", "show"], ["job", "script"], ["logs"], ["why"])]
            commands.append(["exec", job, "--", "env"] if job != self.own_job(owner) else ["whoami"])
        return set(MARKER.findall("".join(self.ask(owner, "-o", "json", *words, good=None) for words in commands)))

    def own_job(self, owner):
        return list(COLLEAGUES).index(owner) + 1 if owner in COLLEAGUES else 1

    def end(self, owner):
        (WORK / f"signals/end-{owner}").touch()

    def buy(self, buyer, *flags):
        def is_bought():
            quote = re.search(r"lease buy (\S+)", self.ask(buyer, "quote", "--gpus", 8, "--for", "1h", good=None))
            return quote and self.ask(buyer, "lease", "buy", quote[1], *flags, good=None)

        self.until(f"{buyer} has the node", is_bought)


def main():
    require_namespaces()
    if os.getpid() != 1:
        os.execvp(UNSHARE[0], [*UNSHARE, "--ipc", sys.executable, *sys.argv])
    task_user = prepare_machine()
    with Site([f"--task-user={task_user}"] if "--chart" in sys.argv else []) as site:
        for name in COLLEAGUES:
            site.add(name, "--role", "submitter", "--user", name)
        for name in TENANTS:
            site.add(name, "--role", "submitter", "--user", "ann", "--tenant", name)
        neighbors = [*COLLEAGUES, *TENANTS, "filler"]
        for step in (site.plant, site.search):
            for owner in neighbors:
                step(owner)
        site.run("filler", "remove", "filler", "--yes")
        for owner in neighbors:
            site.end(owner)
        Path("/tmp/left").write_text("marker-seller-tmp")

        site.run("price", "set", "H100", "--kind", "on-demand", "--per-gpu-hour", 1)
        for buyer in BUYERS:
            site.run("buyer", "set", buyer, "--credit", 500)
            site.add(buyer, "--role", "buyer", "--tenant", buyer)
            site.buy(buyer)
            site.plant(buyer)
            site.search(buyer)
            site.end(buyer)
            # A lease with a running job would last for the job's whole grace period.
            site.until(f"the job of {buyer} has ended", lambda buyer=buyer: "completed" in site.ask(buyer, "why", buyer))
            site.ask(buyer, "lease", "end", BUYERS.index(buyer) + 1, "--yes")
        site.until("the buyers' files are deleted", lambda: not list((WORK / "n1/buyers").iterdir()))
        check(not list(Path("/tmp").glob("planted-*")), "a buyer has written to the node's /tmp")
        check(len(set(site.uids.values())) == len(site.uids), f"accounts are shared: {site.uids}")
        check({name: site.uids[name] for name in COLLEAGUES} == COLLEAGUES, f"a colleague has another account: {site.uids}")
    print("1 passed, 0 failed")


if __name__ == "__main__":
    main()
