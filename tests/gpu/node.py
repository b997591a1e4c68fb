"""One replica and one agent on this machine. It does not use dev/testbed, which needs a newer Python than many GPU images have."""

import json
import os
import pwd
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path


class Failed(Exception):
    pass


class CannotRun(Exception):
    pass


def expect(condition, message):
    if not condition:
        raise Failed(message)


def ordinary_user(module):
    """An account other than root that can import the module, or else the caller's."""
    people = [user for user in pwd.getpwall() if user.pw_uid >= 1000 and os.geteuid() == 0]
    for user in sorted(people, key=lambda user: user.pw_uid)[:1]:
        ids = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": [], "env": os.environ | {"HOME": user.pw_dir}}
        try:
            subprocess.run([sys.executable, "-c", f"import {module}"], cwd="/", check=True, capture_output=True, **ids)
            return user
        except (OSError, subprocess.CalledProcessError):
            pass
    return pwd.getpwuid(os.geteuid())


class Node:
    def __init__(self, directory, driver, deadline):
        self.directory, self.driver, self.deadline = directory, driver, deadline
        self.user, self.gpus, self.processes = ordinary_user("torch" if driver.is_real else "json"), driver.gpus(), {}
        self.binary = shutil.copy(os.environ["ROWEN"], directory / "rowen")
        self.work = [sys.executable, shutil.copy(Path(__file__).with_name("work.py"), directory)]
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.address = f"127.0.0.1:{free.getsockname()[1]}"
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("ROWEN")} | driver.env

    def start(self):
        self.spawn("replica", self.binary, "serve", "--bootstrap", "--dir", "replica", "--listen", self.address)
        self.until("the replica", lambda: "leader" in self.run("cluster", "status", good=None))
        self.token = self.run("join-token", "create")
        self.start_agent()

    def start_agent(self):
        flags = ["--node", "n1", "--dir", "agent", "--addr", "127.0.0.1", "--task-user", self.user.pw_name]
        self.spawn("agent", self.binary, "agent", *flags, ROWEN_JOIN_TOKEN=self.token)
        self.run("cluster", "wait", "--nodes", 1)

    def spawn(self, name, *words, **variables):
        with open(self.directory / f"{name}.log", "a") as log:
            options = {"cwd": self.directory, "env": self.env | variables, "stdin": subprocess.DEVNULL}
            self.processes[name] = subprocess.Popen([str(word) for word in words], stdout=log, stderr=log, **options)

    def kill(self, name):
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def run(self, *words, good=(0, 3)):
        env = self.env | {"ROWEN_ADDR": self.address, "ROWEN_TLS": str(self.directory / "replica/tls/operator")}
        command = [str(word) for word in (self.binary, *words)]
        done = subprocess.run(command, cwd=self.directory, env=env, text=True, capture_output=True, timeout=60)
        expect(good is None or done.returncode in good, f"{command[1:]} exited with {done.returncode}: {done.stderr}")
        return done.stdout.strip()

    def json(self, *words):
        return json.loads(self.run("-o", "json", *words))

    def until(self, what, condition, limit_s=60):
        began = time.monotonic()
        while not (value := condition()):
            expect(time.monotonic() < began + limit_s, f"waited {limit_s} s for {what}")
            expect(time.monotonic() < self.deadline, f"the time ran out while waiting for {what}")
            time.sleep(0.2)
        return value

    def submit(self, kind, percent=0, flags=()):
        """By default, a job takes all GPUs, so that a machine with several behaves like one with a single GPU."""
        size = [] if {"--gpus", "--gpu-milli"} & set(flags) else ["--gpus", len(self.gpus)]
        return self.run("submit", "--parsable", *size, *flags, "--", *self.work, kind, percent)

    def job(self, job):
        return self.json("job", "show", job)

    def end(self, job, state, limit_s=60):
        self.until(f"the end of job {job}", lambda: self.job(job)["state"] in ("completed", "failed", "cancelled"), limit_s)
        shown = self.job(job)
        expect(shown["state"] == state, f"job {job} is {shown['state']}: {shown['reason']}\n{self.log(job)[-1500:]}")
        return shown

    def log(self, job):
        return self.run("logs", job, "--stdout", good=None) + self.run("logs", job, "--stderr", "-o", "json", good=None)

    def facts(self, job):
        """Waits until work.py has printed facts, and returns the latest."""

        def lines():
            return [line for line in self.run("logs", job, "--stdout", good=None).splitlines() if "FACTS {" in line]

        return json.loads(self.until(f"the output of job {job}", lines)[-1].partition("FACTS")[2])

    def faults(self):
        hardware = [gpu["hardware"] for gpu in self.json("node", "show", "n1")["gpus"]]
        return [gpu["health"] for gpu in hardware if not gpu["healthy"]]

    def clear(self, in_service=True):
        """Removes all work, and returns when the GPUs are empty, and by default in service."""
        if "stranger" in self.processes:
            self.kill("stranger")
        self.run("filler", "remove", "engine", good=None)
        for job in self.json("job", "list")["jobs"]:
            self.run("cancel", job["id"], good=None)
        self.deadline += 20
        try:
            self.until("empty GPUs", lambda: not (self.driver.pids() or self.json("job", "list")["jobs"]))
        finally:
            self.deadline -= 20
        # A GPU that was faulty first serves its recovery delay of a minute.
        self.until("healthy GPUs", lambda: not (in_service and self.faults()), 120)

    def stop(self):
        for name in reversed(list(self.processes)):
            self.processes[name].terminate()
            self.processes.pop(name).wait()
