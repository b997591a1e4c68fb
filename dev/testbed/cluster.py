"""Starts and stops the processes of a cluster. Every command names its cluster, so no test can reach another one."""

import json
import os
import pwd
import subprocess
from collections.abc import Callable, Container, Mapping, Sequence
from pathlib import Path
from typing import Any, Self, Unpack

from .outcomes import T, wait
from .ports import free_address
from .processes import ROWEN, Options, check_running, clean_env, output, spawn


class Cluster:
    """A cluster whose commands run in `directory`. Leaving a `with` block stops its processes.

    A process has the log NAME.log, and a replica or agent has the directory NAME. By default, the cluster has one free
    address. Suites override the time limits and exit codes below.
    """

    command_s: float = 60
    wait_s: float = 60
    stop_s: float | None = 30
    good: Container[int] | None = (0,)
    # The binary of later commands and processes.
    binary: str = ROWEN

    def __init__(
        self, directory: Path, addresses: Sequence[str] = (), *, tls: bool = False, env: Mapping[str, str] | None = None
    ) -> None:
        self.directory, self.addresses = directory, list(addresses) or [free_address()]
        # The operator's certificate and environment.
        self.tls = directory / "tls/operator" if tls else None
        self.env = {**(clean_env() if env is None else env), "ROWEN_ADDR": ",".join(self.addresses)}
        # Most suites' users have no accounts, and their tasks write to `directory`. An empty value selects the default.
        self.env.setdefault("ROWEN_TASK_USER", pwd.getpwuid(os.geteuid()).pw_name)
        if self.tls:
            self.env["ROWEN_TLS"] = str(self.tls)
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.commands: dict[str, Sequence[object]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def run(self, *words: object, **options: Unpack[Options]) -> str:
        """Runs a `rowen` command as the operator, and returns its output."""
        defaults: Options = {"env": self.env, "cwd": self.directory, "timeout_s": self.command_s, "good": self.good}
        return output(self.binary, *words, **(defaults | options))

    def json(self, *words: object, **options: Unpack[Options]) -> Any:
        return json.loads(self.run("-o", "json", *words, **options))

    def write(self, name: str, content: object) -> str:
        """Writes a string as it is and anything else as JSON, and returns the file's path."""
        (self.directory / name).write_text(content if isinstance(content, str) else json.dumps(content))
        return str(self.directory / name)

    def until(
        self, what: str, condition: Callable[[], T | None], timeout_s: float | None = None, pause_s: float = 0.5
    ) -> T:
        """Like `wait`, but fails at once if a process has exited."""

        def look() -> T | None:
            if not (value := condition()):
                for name, process in list(self.processes.items()):
                    check_running(process, self.log(name))
            return value

        return wait(what, look, self.wait_s if timeout_s is None else timeout_s, pause_s)

    def start_dev(self, *flags: object) -> Any:
        """Starts `rowen dev` with the directory `data`, waits until it is ready, and returns its ready file."""
        ready = self.directory / "ready.json"
        listen = ["--listen", self.addresses[0], "--gateway-listen", free_address()]
        self.start("dev", "dev", "--data", self.directory / "data", "--ready-file", ready, *listen, *flags)
        self.until("`rowen dev` is ready", ready.exists, pause_s=0.05)
        return json.loads(ready.read_text())

    def prepare_replica(self, name: str, address: str, settings: str = "") -> list[str]:
        """Writes NAME.toml with further `settings`, and returns the arguments that start the replica.

        The replica at the first address creates the cluster. It must be running before another replica is prepared.
        """
        first = self.addresses[0]
        text = f'data = "{self.directory / name}"\nlisten = "{address}"\n'
        if self.tls:
            tls = self.tls.parent if address == first else self.certificate("replica", name)
            text += f'tls = "{tls}"\n'
        config = self.write(f"{name}.toml", text + settings)
        action = ["init"] if address == first else ["join", "--peer", first]
        self.run("cluster", *action, "--config", config, env=self.server_env())
        return ["serve", "--config", config]

    def prepare_agent(self, node: str, gpus: int, host: str = "127.0.0.1") -> list[str]:
        """Returns the arguments that start an agent with simulated GPUs."""
        words = ["agent", "--server", self.env["ROWEN_ADDR"], "--node", node, "--addr", host]
        words += ["--dir", str(self.directory / node), "--simulate-gpus", str(gpus), "--no-cgroup"]
        return [*words, "--tls", self.certificate("agent", node)] if self.tls else words

    def certificate(self, role: str, name: str) -> str:
        """Issues a certificate, and returns its directory."""
        out = str(self.directory / f"{name}.tls")
        self.run("cert", "issue", "--ca", "tls", "--role", role, "--name", name, "--out", out, env=self.server_env())
        return out

    def server_env(self) -> dict[str, str]:
        """Returns the environment without the operator's certificate, which could hide a server's missing permission."""
        return {name: value for name, value in self.env.items() if name != "ROWEN_TLS"}

    def start(self, name: str, *words: object, **variables: str) -> None:
        """Starts `rowen` in the background. Without `words`, uses the previous arguments of this name."""
        self.commands[name] = words or self.commands[name]
        self.spawn(name, self.binary, *self.commands[name], **variables)

    def spawn(self, name: str, *words: object, **variables: str) -> None:
        """Starts any program in the background, with further environment variables."""
        self.processes[name] = spawn(*words, log=self.log(name), env=self.server_env() | variables, cwd=self.directory)

    def log(self, name: str) -> Path:
        return self.directory / f"{name}.log"

    def kill(self, name: str) -> None:
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def terminate(self, name: str) -> None:
        """Sends SIGTERM, and SIGKILL after `stop_s`."""
        process = self.processes.pop(name)
        process.terminate()
        try:
            process.wait(self.stop_s)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()

    def stop(self) -> None:
        for name in reversed(list(self.processes)):
            self.terminate(name)
