#!/usr/bin/env python3
"""Upgrades three replicas, their root agents and a gateway from release 0.6.0, with TLS and default settings.

Jobs, a lease and streams run throughout, and none may stop. Jobs that started as root must stay root, and later jobs
must run as their users. Usage: defaults.py OLD_BINARY, with ROWEN set to the new binary. It needs root and sshd.
"""

import os
import shutil
import sys
import tempfile
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[2]))
from workloads import Job, Lease, Streams

from dev.testbed import ROWEN, Failure, check, report_skip, run
from dev.testbed.machines import MachineCluster, Machines, isolate

UIDS = {"alice": 4001, "bob": 4002, "acme": 4003}
REPLICAS = ["c1", "c2", "c3"]
GATEWAY_PORT = 8080


class Site(MachineCluster):
    """Jobs run on n1 and n2, the model on n2, and the lease on n3. All processes run one installed binary."""

    def __init__(self, directory):
        super().__init__(directory, Machines(["n1", "n2", "n3"]), len(REPLICAS))
        del self.env["ROWEN_TASK_USER"]
        self.binary = str(directory / "rowen")
        self.gateway = f"{self.machines.addresses['head']}:{GATEWAY_PORT}"

    def install(self, binary):
        """Renames a copy, as a package manager does."""
        os.replace(shutil.copy(binary, f"{self.binary}.new"), self.binary)

    def prepare_agent(self, node, gpus, host):
        # Release 0.6.0 sells no node whose tasks run as root, so n3 has the setting of that release's package.
        return super().prepare_agent(node, gpus, host) + (["--task-user", "{user}"] if node == "n3" else [])

    def start_gateway(self):
        words = ["--addr", self.env["ROWEN_ADDR"], "--tls", self.certificate("gateway", "g1")]
        self.start("g1", "gateway", *words, "--listen", self.gateway, "--data-dir", self.directory / "g1")

    def restart(self, name):
        self.terminate(name)
        self.start(name)

    def problems(self, kind):
        return [one["message"] for one in self.json("status", good=None)["problem_details"] if one["kind"] == kind]


def add_accounts(directory):
    """Creates the accounts in this mount namespace only."""
    passwd, group = (Path(shutil.copy(f"/etc/{name}", directory)) for name in ("passwd", "group"))
    for name, uid in UIDS.items():
        home = directory / "home" / name
        run("install", "-d", "-m", "700", "-o", uid, "-g", uid, home)
        passwd.write_text(f"{passwd.read_text()}{name}:x:{uid}:{uid}::{home}:/bin/sh\n")
        group.write_text(f"{group.read_text()}{name}:x:{uid}:\n")
    for file in (passwd, group):
        run("mount", "--bind", file, f"/etc/{file.name}")


def preempt(site, victim, uid):
    """Runs a new job of Bob's, which must have this user ID, on the victim's GPUs. The victim must restart as root."""
    urgent = Job(site, "bob", "urgent", "--nodes", "n1", "-g", 3, "--priority", 900)
    urgent.check_runs(attempt=1, uid=uid)
    site.run("cancel", urgent.id)
    victim.check_runs(attempt=victim.attempt + 1, uid=0)


def check_doctor(site):
    """Every node is in use, so the check of the cluster must not depend on test jobs."""
    said = site.run("doctor", "--cluster", good=(0, 1))
    for name in ("new-defaults", "n[1-2]", "alice", "bob", "carol"):
        check(name in said, f"`rowen doctor --cluster` does not name {name}: {said}")
    findings = site.json("doctor", good=(0, 1))["findings"]
    refused = [one["message"] for one in findings if one["check"] == "new-defaults" and one["status"] == "failed"]
    check(any(site.gateway in one for one in refused), f"`rowen doctor` does not name the gateway: {findings}")


def upgrade_agent(site, node):
    release = site.json("node", "show", node)["agent_version"]
    site.restart(node)
    site.until(f"{node} has the new agent", lambda: site.json("node", "show", node)["agent_version"] != release)


def upgrade(site, old):
    site.install(old)
    site.start_all(gpus=8)
    site.start_gateway()
    site.run("queue", "set", "default", "--preempts", "true", "--min-run", "1s")
    lease = Lease(site, "n3")
    gang = Job(site, "alice", "gang", "--nodes", "n[1-2]", "-n", 2, "-g", 5, "--priority", 1000)
    gang.check_runs(attempt=1, uid=0)
    victim = Job(site, "alice", "victim", "--nodes", "n1", "-g", 3)
    victim.check_runs(attempt=1, uid=0)
    held = Job(site, "alice", "held", "--nodes", "n2", "-g", 1, "--hold")
    Job(site, "carol", "without-account", "-g", 1, "--hold")
    streams = Streams(site)
    passed("0.6.0 runs jobs as root, a lease and streams")

    site.install(ROWEN)
    version = site.json("cluster", "status")["cluster_version"]
    for name in REPLICAS:
        site.restart(name)
        site.run("cluster", "wait", "--voters", len(REPLICAS))
        if name == REPLICAS[1]:
            preempt(site, victim, uid=0)
    site.until("the new cluster version", lambda: site.json("cluster", "status")["cluster_version"] > version)
    passed("the replicas are upgraded, and a job was preempted and restarted meanwhile")
    between = Job(site, "bob", "between", "--nodes", "n2", "-g", 1)
    between.check_runs(attempt=1, uid=0)
    check_doctor(site)
    passed("`rowen doctor` names the accounts and the gateway")

    upgrade_agent(site, "n1")
    preempt(site, victim, uid=UIDS["bob"])
    for node in ("n2", "n3"):
        upgrade_agent(site, node)
    site.run("job", "requeue", between.id)
    between.check_runs(attempt=2, uid=0)
    site.run("job", "release", held.id)
    held.check_runs(attempt=1, uid=UIDS["alice"])
    passed("jobs that started under agents of 0.6.0 stay root, and later jobs run as their users")

    streams.stop_with_gateway()
    site.start("g1", *site.commands["g1"], "--allow-http")
    streams.check_served()
    lease.check_uninterrupted(UIDS["acme"])
    gang.check_runs(attempt=1, uid=0)
    victim.check_runs(attempt=3, uid=0)
    passed(f"the gang, the lease's SSH session, the engine and {streams.answers} streams were not interrupted")

    check_root_jobs(site, [gang, victim, between], others=[held])
    check(site.json("status", good=None)["violations"] == [], "the state violates an invariant")
    passed("`rowen status` lists the jobs that run as root, until they end")


def check_root_jobs(site, roots, others):
    def listed():
        words = " ".join(site.problems("root_jobs")).replace(",", " ").replace(";", " ").split()
        return [job for job in roots + others if job.id in words]

    site.until("`rowen status` lists exactly the jobs that run as root", lambda: listed() == roots)
    site.run("cancel", *(job.id for job in roots))
    site.until("`rowen status` lists no job that runs as root", lambda: not site.problems("root_jobs"))


def passed(what):
    print(f"ok    upgrade: {what}", flush=True)


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    if not Path("/usr/sbin/sshd").exists():
        return report_skip("ssh", f"{sys.argv[0]} needs sshd")
    isolate()
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        directory.chmod(0o755)
        add_accounts(directory)
        with Site(directory) as site:
            try:
                upgrade(site, sys.argv[1])
            except Failure as failure:
                logs = run("tail", "-n", 15, *sorted(directory.glob("*.log"))).stdout
                sys.exit(f"{logs}\n{site.run('queue', '--all', good=None)}\nFAIL  upgrade: {failure}")


if __name__ == "__main__":
    main()
