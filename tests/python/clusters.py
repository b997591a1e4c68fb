"""The clusters that the tests of the Python package and of the console share."""

import contextlib
import os
import sys
from pathlib import Path

import rowen

sys.path.append(str(Path(__file__).resolve().parents[2]))
from dev import testbed
from dev.testbed import free_address, free_port, run, wait

FABRIC = """
site: lab
spines: spine1
leafs: [{names: leaf1, spines: spine1}]
nodes:
  - names: node1
    rack: rack1
    leafs: leaf1
    gpu: {model: H100, count: 8, memory_mib: 81920}
    cpus: 16
    memory_mib: 65536
"""


def until(condition):
    return wait("the condition", condition, pause_s=0.05)


def texts(lines):
    return [line["text"] for line in lines]


class Cluster(testbed.Cluster):
    command_s = 90

    def __init__(self, directory, addresses=(), tls=False):
        super().__init__(directory, addresses, tls=tls, env={"PATH": os.environ["PATH"], "HOME": str(directory)})

    def client(self, addr=None, **options):
        return rowen.Client(addr or self.addresses, **{"tls": self.tls, **options})

    def serve(self, address):
        self.start(address, "serve", "--config", f"replica{self.addresses.index(address)}.toml")
        self.client(address).whoami()

    def leader(self):
        return until(lambda: [replica["addr"] for replica in self.json("status")["replicas"] if replica["leader"]])[0]

    def cancel_jobs(self):
        client = self.client()
        if client.jobs():
            self.run("cancel", "--name", "*")
        until(lambda: not client.jobs())


@contextlib.contextmanager
def dev(directory):
    """Two nodes of 8 GPUs, without TLS."""
    with Cluster(directory) as cluster:
        cluster.start_dev("--nodes", 2, "--node-lease-ms", 30000)
        cluster.run("queue", "set", "default", "--preempts", "true")
        yield cluster


@contextlib.contextmanager
def replicated(directory):
    """Three replicas and one node of 8 GPUs, with TLS. The first replica also has a public certificate."""
    with Cluster(directory, [free_address() for _ in range(3)], tls=True) as cluster:
        _issue_public_certificate(directory / "public")
        for number, address in enumerate(cluster.addresses):
            public = 'public_tls = "public"\n' if number == 0 else ""
            cluster.prepare_replica(f"replica{number}", address, f"{public}[timing]\nnode_lease_ms = 30000\n")
            cluster.serve(address)
        # A new replica is a learner at first. If the leader were killed then, no other could be elected.
        roles = lambda: sorted(replica["role"] for replica in cluster.json("cluster", "status")["replicas"])
        until(lambda: roles() == ["leader", "voter", "voter"])
        cluster.run("fabric", "set", cluster.write("fabric.yaml", FABRIC))
        # CI can run as root. The test's lease has no SSH keys and runs no tasks.
        cluster.start("agent", *cluster.prepare_agent("node1", 8), "--witness-port", free_port(), "--allow-root-buyers")
        yield cluster


def _issue_public_certificate(directory):
    directory.mkdir()
    command = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -keyout tls.key -out tls.crt "
        "-subj /CN=localhost -addext subjectAltName=DNS:localhost"
    )
    run(*command.split(), cwd=directory)
