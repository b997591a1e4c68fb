"""Starts and stops real clusters. Every command names its cluster, so no test can reach another one."""

import contextlib
import json
import os
import socket
import subprocess
import time

import rowen

# Agents reserve random ports from 20000 up, and `rowen dev` from 16000 up, so fixed ports must be lower.
FIRST_PORT, LAST_PORT = map(int, os.environ.get("ROWEN_TEST_PORTS", "15400-15439").split("-"))
PORTS = iter(range(FIRST_PORT, LAST_PORT + 1))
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


def free_address():
    for port in PORTS:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return f"127.0.0.1:{port}"
    raise RuntimeError("no free port; set ROWEN_TEST_PORTS to another range")


def until(condition, timeout=60):
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + timeout
    while not (result := condition()):
        assert time.monotonic() < deadline, "the condition did not become true"
        time.sleep(0.05)
    return result


def texts(lines):
    return [line["text"] for line in lines]


class Cluster:
    def __init__(self, directory, addresses, tls=None):
        self.directory, self.addresses, self.tls = directory, addresses, tls
        self.processes = {}
        self.env = {"PATH": os.environ["PATH"], "HOME": str(directory), "ROWEN_ADDR": ",".join(addresses)}
        if tls:
            self.env["ROWEN_TLS"] = str(tls)

    def client(self, addr=None, **options):
        return rowen.Client(addr or self.addresses, **{"tls": self.tls, **options})

    def run(self, *args):
        command = [os.environ["ROWEN"], *map(str, args)]
        done = subprocess.run(command, cwd=self.directory, env=self.env, capture_output=True, text=True, timeout=90)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def json(self, *args):
        return json.loads(self.run("-o", "json", *args))

    def start(self, name, *args):
        with open(self.directory / f"{name}.log", "a") as log:
            command = [os.environ["ROWEN"], *args]
            self.processes[name] = subprocess.Popen(command, cwd=self.directory, env=self.env, stdout=log, stderr=log)

    def serve(self, address):
        self.start(address, "serve", "--config", f"{self.addresses.index(address)}.toml")
        self.client(address).whoami()

    def kill(self, name):
        self.processes[name].kill()
        self.processes.pop(name).wait()

    def leader(self):
        return until(lambda: [replica["addr"] for replica in self.json("status")["replicas"] if replica["leader"]])[0]

    def cancel_jobs(self):
        client = self.client()
        if client.jobs():
            self.run("cancel", "--name", "*")
        until(lambda: not client.jobs())

    def stop(self):
        for process in reversed(self.processes.values()):
            process.terminate()
            try:
                process.wait(30)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()


@contextlib.contextmanager
def dev(directory):
    """Two nodes of 8 GPUs, without TLS."""
    cluster = Cluster(directory, [free_address()])
    try:
        listen = ["--listen", cluster.addresses[0], "--gateway-listen", free_address()]
        files = ["--data", "data", "--ready-file", "ready.json"]
        cluster.start("dev", "dev", "--nodes", "2", "--node-lease-ms", "30000", *listen, *files)
        until(lambda: (directory / "ready.json").exists() or cluster.processes["dev"].poll() is not None)
        assert cluster.processes["dev"].poll() is None, (directory / "dev.log").read_text()
        cluster.run("queue", "set", "default", "--preempts", "true")
        yield cluster
    finally:
        cluster.stop()


@contextlib.contextmanager
def replicated(directory):
    """Three replicas and one node of 8 GPUs, with TLS. The first replica also has a public certificate."""
    cluster = Cluster(directory, [free_address() for _ in range(3)], directory / "tls0/operator")
    try:
        _issue_public_certificate(directory / "public")
        for number, address in enumerate(cluster.addresses):
            config = directory / f"{number}.toml"
            public = 'public_tls = "public"\n' if number == 0 else ""
            config.write_text(
                f'data = "data{number}"\nlisten = "{address}"\ntls = "tls{number}"\n{public}'
                "[timing]\nnode_lease_ms = 30000\n"
            )
            if number == 0:
                cluster.run("cluster", "init", "--config", config)
            else:
                _issue(cluster, "replica", f"tls{number}")
                cluster.run("cluster", "join", "--config", config, "--peer", cluster.addresses[0])
            cluster.serve(address)
        # A new replica is a learner at first. If the leader were killed then, no other could be elected.
        roles = lambda: sorted(replica["role"] for replica in cluster.json("cluster", "status")["replicas"])
        until(lambda: roles() == ["leader", "voter", "voter"])
        (directory / "fabric.yaml").write_text(FABRIC)
        cluster.run("fabric", "set", "fabric.yaml")
        _issue(cluster, "agent", "node1")
        node = ["--node", "node1", "--tls", "node1", "--dir", "agent", "--addr", "127.0.0.1", "--simulate-gpus", "8"]
        # CI can run as root. The test's lease has no SSH keys and runs no tasks.
        options = ["--witness-port", free_address().split(":")[1], "--no-cgroup", "--allow-root-buyers"]
        cluster.start("agent", "agent", "--server", ",".join(cluster.addresses), *node, *options)
        yield cluster
    finally:
        cluster.stop()


def _issue(cluster, role, name):
    cluster.run("cert", "issue", "--ca", "tls0", "--role", role, "--name", name, "--out", name)


def _issue_public_certificate(directory):
    directory.mkdir()
    command = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -keyout tls.key -out tls.crt "
        "-subj /CN=localhost -addext subjectAltName=DNS:localhost"
    )
    subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
