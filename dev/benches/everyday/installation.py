"""Installs Rowen as in production, inside private namespaces: three replicas, TLS, a node and a login node."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from dev.testbed import ROWEN, Cluster, check, run
from dev.testbed.machines import isolate

USER, UID = "ann", 4001
REPLICAS = [f"127.0.0.1:{port}" for port in (7077, 7078, 7079)]
NODE = {"names": "n1", "gpu": {"model": "L4", "count": 8, "memory_mib": 23_034}, "cpus": 8, "memory_mib": 16_384}


@dataclass
class Shell:
    """An ordinary user's shell."""

    home: Path
    env: Mapping[str, str]

    def run(self, script: str) -> str:
        done = subprocess.run(
            ["bash", "-c", script],
            cwd=self.home,
            env={"HOME": str(self.home), "USER": USER, **self.env},
            user=UID,
            group=UID,
            extra_groups=[],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=120,
        )
        check(done.returncode == 0, f"`{script}` exited with {done.returncode}: {done.stderr}")
        return done.stdout.strip()

    def call_ms(self, command: str, calls: int) -> float:
        """Returns the mean time of a command in a loop."""
        loop = f"for i in {{1..{calls}}}; do {{ {command}; }} >/dev/null || exit; done"
        began, ended = map(float, self.run(f"began=$EPOCHREALTIME; {loop}; echo $began $EPOCHREALTIME").split())
        return (ended - began) * 1000 / calls


@contextmanager
def private_machine() -> Iterator[Path]:
    """Moves this program into namespaces that have the user's account, and yields a directory on a disk."""
    isolate()
    # Slurm resolves no name unless an interface has an address other than 127.0.0.1.
    run("sh", "-c", "ip link set lo up && ip address add 127.0.0.2/8 dev lo && hostname localhost")
    run("mount", "-t", "tmpfs", "none", "/run")
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        directory = Path(name)
        directory.chmod(0o755)
        for file, entry in (("passwd", f"{USER}:x:{UID}:{UID}::{name}/home:/bin/sh"), ("group", f"{USER}:x:{UID}:")):
            (directory / file).write_text(Path("/etc", file).read_text() + entry + "\n")
            run("mount", "--bind", directory / file, f"/etc/{file}")
        run("install", "-d", "-o", UID, "-g", UID, directory / "home")
        yield directory


class Installation(Cluster):
    command_s = wait_s = 120

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, REPLICAS, tls=True)
        self.env["ROWEN_TASK_USER"] = ""
        # The user may not be able to enter the directory of the build.
        self.bin = directory / "bin"
        self.bin.mkdir()
        self.binary = str(shutil.copy(ROWEN, self.bin / "rowen"))
        shutil.copy(Path(ROWEN).with_name("rowen-slurm"), self.bin)

    def start_all(self, fabric: Mapping[str, object]) -> None:
        for voters, address in enumerate(self.addresses, 1):
            self.start(f"c{voters}", *self.prepare_replica(f"c{voters}", address, "join_tokens = true\n"))
            self.run("cluster", "wait", "--voters", voters)
        self.run("fabric", "set", self.write("fabric.json", fabric))
        self.start("n1", *self.prepare_agent("n1", 8), "--simulate-model", "L4")
        token = self.run("join-token", "create", "--role", "login")
        self.start("login", "login-node", "--dir", "login", ROWEN_JOIN_TOKEN=token)
        self.run("slurm", "install", self.bin)
        self.run("cluster", "wait", "--nodes", 1)
        self.until("the login node", Path("/run/rowen-login/socket").exists)
        (self.directory / "ca").mkdir()
        shutil.copy(self.directory / "tls/operator/ca.crt", self.directory / "ca")
        os.chmod(self.directory / "ca/ca.crt", 0o644)

    def on_login_node(self) -> Shell:
        return Shell(self.directory / "home", {"PATH": f"{self.bin}:/usr/bin:/bin"})

    def with_token(self, token: str) -> Shell:
        """A shell whose commands each make their own TLS connection."""
        credentials = {"ROWEN_ADDR": self.env["ROWEN_ADDR"], "ROWEN_TLS": f"{self.directory}/ca", "ROWEN_TOKEN": token}
        return Shell(self.directory / "home", {**self.on_login_node().env, **credentials})

    def create_token(self, user: str) -> str:
        return self.run("token", "create", user, "--role", "submitter", "--user", user)
