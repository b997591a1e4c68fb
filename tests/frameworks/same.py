"""Cases that hold a framework inside Rowen against the same framework on a machine of its own.

A program of `programs/` tells what it found: its rank, how many processes there are, how it trained.
It runs twice, once started by hand and once as a job or a filler, and must tell the same both times."""

import functools
import json
import os
import pathlib
import re
import subprocess
from dataclasses import dataclass, field

import harness
from harness import rowen, submit, wait_for_end

from dev.testbed import wait

PROGRAMS = pathlib.Path(__file__).resolve().parent / "programs"
TOOLS = pathlib.Path(harness.PYTHON).parent  # torchrun, mpirun and the like
LIMIT_S = 600  # where others keep the CPUs busy, imports alone take minutes
ENVIRONMENT = {"PATH": f"{TOOLS}:{os.environ['PATH']}", "PYTHONDONTWRITEBYTECODE": "1"}
BY_HAND_LIMIT_S = 900  # DeepSpeed compiles a part of itself when it runs for the first time


@dataclass(frozen=True)
class Same:
    """`command` is what a job file says, `by_hand` what somebody types on one machine without Rowen,
    where that differs; `job` holds further fields of the job file."""

    command: str
    by_hand: str = ""
    job: dict[str, object] = field(default_factory=dict)
    env: dict[str, str] = field(default_factory=dict)

    def __call__(self) -> str:
        alone = told_by_hand(self.by_hand or self.command, tuple(self.env.items()))
        inside = self.inside()
        assert inside == alone, f"inside Rowen: {inside}; by hand: {alone}"
        return json.dumps(inside[0], sort_keys=True)

    def inside(self) -> list[dict]:
        job = submit(self.write({"name": "same"} | self.job), {})
        wait_for_end(job, LIMIT_S)
        return told(rowen("job", "logs", job))

    def write(self, fields: dict[str, object]) -> pathlib.Path:
        file = harness.WORK / "same.json"
        file.write_text(json.dumps({
            "command": f"exec 2>&1; {self.command}", "working_dir": str(PROGRAMS),
            "env": ENVIRONMENT | self.env} | fields))
        return file


class SameInFiller(Same):
    """The same as the only instance of a filler."""

    def inside(self) -> list[dict]:
        # An instance that ends is started again, so this one stays until the filler is removed.
        file = self.write({
            "name": "same", "model": "none", "notice": "2s", "withdraw": "0s", "warm_up": "0s",
            "value_per_gpu_hour": 1, "instances": {"max": 1}, "resources": {"gpus": 1},
            "command": f'exec 2>&1; {self.command}; echo "ended with $?"; exec sleep 600'} | self.job)
        rowen("filler", "deploy", file)
        try:
            return told(wait("the program to end", self.heard, LIMIT_S))
        finally:
            rowen("filler", "remove", "same")

    def heard(self) -> str:
        """All that the instance wrote, once its program has ended."""
        text = rowen("filler", "logs", "same", good=(0, 1, 2, 4))
        code = re.search(r"ended with (\d+)", text)
        assert not code or code[1] == "0", f"the instance wrote: {text[-800:]}"
        return text if code else ""


@functools.cache
def told_by_hand(command: str, env: tuple[tuple[str, str], ...]) -> list[dict]:
    clean = {name: os.environ[name] for name in ("HOME", "LANG") if name in os.environ}
    done = subprocess.run(
        ["sh", "-c", command], cwd=PROGRAMS, env=clean | ENVIRONMENT | dict(env), text=True, check=False,
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=BY_HAND_LIMIT_S)
    assert done.returncode == 0, f"by hand, {command}: exit code {done.returncode}: {done.stdout[-800:]}"
    return told(done.stdout)


def told(text: str) -> list[dict]:
    """What the processes told, by rank."""
    found = [json.loads(facts) for facts in re.findall(r"told (\{.*?\})", text)]
    return sorted(found, key=lambda facts: facts["rank"])
