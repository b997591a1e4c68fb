"""Runs `rowen dev`, gives it commands and finds its processes."""

import ctypes
import json
import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from terms import LEASE, NODE_GPUS, NODES

NAMED = os.environ.get("ROWEN", "target/release/rowen")
ROWEN = os.path.abspath(shutil.which(NAMED) or NAMED)
PR_SET_PDEATHSIG = 1


class Broken(Exception):
    """Rowen has not done what it was asked to, and the run cannot go on."""


@dataclass(frozen=True)
class Process:
    pid: int
    parent: int
    words: list[str]

    def signal(self, number: int) -> None:
        with suppress(ProcessLookupError):
            os.kill(self.pid, number)


@dataclass(frozen=True)
class Engine:
    process: Process
    node: str
    revision: int


def processes_under(folder: Path) -> list[Process]:
    """Finds the control plane, agents, shims and engines that have a path in a folder as an argument.

    The ready file will not do, because it does not follow what `rowen dev` starts again.
    """
    found = []
    for entry in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            words = os.fsdecode((entry / "cmdline").read_bytes()).split("\0")[1:]
            is_under = any(f"{word}/".startswith(f"{folder}/") for word in words)
            if is_under and words[0] in ("serve", "agent", "shim", "--model"):
                parent = int((entry / "stat").read_bytes().rpartition(b")")[2].split()[1])
                found.append(Process(int(entry.name), parent, words))
    return found


class Cluster:
    def __init__(self, folder: Path) -> None:
        self.folder, self.data = folder, folder / "dev"
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            self.addr = f"127.0.0.1:{free.getsockname()[1]}"
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("ROWEN_")}
        words = ["dev", "--nodes", str(NODES), "--gpus", str(NODE_GPUS), "--node-lease-ms", str(LEASE * 1000)]
        words += ["--listen", self.addr, "--data", str(self.data), "--ready-file", str(folder / "ready")]
        prctl = ctypes.CDLL(None).prctl
        # The cluster ends even if this program is killed.
        follow = lambda: prctl(PR_SET_PDEATHSIG, signal.SIGTERM)
        with open(folder / "dev.log", "w") as log:
            self.dev = subprocess.Popen([ROWEN, *words], env=self.env, stdout=log, stderr=log, preexec_fn=follow)

    def ensure_alive(self) -> None:
        if self.dev.poll() is not None:
            raise Broken(f"rowen dev has ended: {(self.folder / 'dev.log').read_text()[-1000:]}")

    def rowen(self, *words: str) -> str:
        """Runs a command and gives what it printed."""
        env = self.env | {"ROWEN_ADDR": self.addr}
        try:
            done = subprocess.run([ROWEN, *words], env=env, cwd=self.folder, capture_output=True, text=True, timeout=60)
        except subprocess.TimeoutExpired as error:
            raise Broken(f"`rowen {' '.join(words)}` hangs") from error
        # The code 3 says that a job was accepted and has to wait.
        if done.returncode not in (0, 3):
            raise Broken(f"`rowen {' '.join(words)}` exits {done.returncode}: {done.stderr.strip()}")
        return done.stdout

    def ask(self, *words: str) -> Any:
        return json.loads(self.rowen(*words, "-o", "json"))

    def daemon(self, role: str, node: str | None = None) -> Process | None:
        """Finds the control plane (`serve`), or the `agent` of a node."""
        found = processes_under(self.data / "nodes" / node if node else self.data)
        return next((one for one in found if one.parent == self.dev.pid and one.words[0] == role), None)

    def tasks_of(self, node: str) -> list[Process]:
        """Finds the shims and engines of a node."""
        return [one for one in processes_under(self.data / "nodes" / node) if one.words[0] != "agent"]

    def engines(self) -> dict[int, Engine]:
        """Finds the engines, by their instance."""
        found = {}
        for one in processes_under(self.data):
            if one.words[0] == "--model":
                # One that ends meanwhile has no environment any more.
                with suppress(OSError, KeyError):
                    pairs = os.fsdecode(Path(f"/proc/{one.pid}/environ").read_bytes()).split("\0")
                    env = dict(pair.split("=", 1) for pair in pairs if "=" in pair)
                    found[int(env["ROWEN_INSTANCE"])] = Engine(one, env["ROWEN_NODE"], int(env["REVISION"]))
        return found

    def stop(self) -> None:
        self.dev.terminate()
        try:
            self.dev.wait(30)
        except subprocess.TimeoutExpired:
            self.dev.kill()
            self.dev.wait()
        for one in processes_under(self.data):
            one.signal(signal.SIGKILL)


@contextmanager
def running(folder: Path) -> Iterator[Cluster]:
    """Runs a cluster in a folder."""
    cluster = Cluster(folder)
    try:
        # `rowen dev` gives up by itself if its nodes do not come up.
        while not (folder / "ready").exists():
            cluster.ensure_alive()
            time.sleep(0.1)
        yield cluster
    finally:
        cluster.stop()
