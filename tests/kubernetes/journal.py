"""Reads the journal that work.sh writes. It never asks Rowen or Kubernetes who owns a GPU.

All processes append to one file, so the order of its lines is the order of events.
"""

import shutil
import time
from dataclasses import dataclass
from pathlib import Path

from dev.testbed import wait

# A number of ticks with which a workload outlasts every grace period.
IGNORE_SIGTERM = 1_000_000


@dataclass
class Run:
    """The life of one process."""

    name: str
    gpus: frozenset
    first_s: float
    last_s: float
    sigterm_s: float | None = None


class Journal:
    def __init__(self, directory):
        self.directory = directory
        shutil.copy(Path(__file__).with_name("work.sh"), directory)
        (directory / "journal").touch()
        self.offset, self.processes, self.owners = 0, {}, {}
        self.overlaps = set()
        # Maps a process to the names of the workloads that used its GPUs last.
        self.predecessors = {}

    def command(self, name, ticks=0):
        """Returns the command of a workload that runs outside a container."""
        return [shutil.which("busybox"), "sh", str(self.directory / "work.sh"), name, str(ticks)]

    def runs(self, prefix=""):
        self.read()
        return [run for run in self.processes.values() if run.name.startswith(prefix)]

    def started(self, prefix, count=1, since_s=0):
        """Waits for this many processes, and returns them."""
        found = lambda: [run for run in self.runs(prefix) if run.first_s >= since_s]
        wait(f"{count} of {prefix} to start", lambda: len(found()) >= count, pause_s=0.05)
        return found()

    def alive(self, prefix=""):
        """Returns the processes that write a record within the next second."""
        since_s = now_s()
        time.sleep(1)
        return [run for run in self.runs(prefix) if run.last_s > since_s]

    def finish(self, prefix, code=0):
        for run in self.runs(prefix):
            if not (path := self.directory / f"exit.{run.name}").exists():
                path.write_text(str(code))

    def check(self):
        self.read()
        assert not self.overlaps, f"GPUs had two owners: {sorted(self.overlaps)}"

    def read(self):
        with (self.directory / "journal").open("rb") as file:
            file.seek(self.offset)
            for line in file:
                if not line.endswith(b"\n"):
                    break
                self.offset += len(line)
                self.record(*line.decode().split())

    def record(self, seconds, name, process, state, gpus=""):
        if process not in self.processes:
            indexes = frozenset(int(gpu) for gpu in gpus.split(",") if gpu)
            self.processes[process] = Run(name, indexes, float(seconds), float(seconds))
            self.predecessors[process] = {self.owners[gpu].name for gpu in indexes if gpu in self.owners}
            self.owners |= dict.fromkeys(indexes, self.processes[process])
        run = self.processes[process]
        run.last_s = float(seconds)
        if state == "stopping" and run.sigterm_s is None:
            run.sigterm_s = run.last_s
        self.overlaps |= {(gpu, name, self.owners[gpu].name) for gpu in run.gpus if self.owners[gpu] is not run}


def now_s():
    """The clock of /proc/uptime, at its resolution."""
    return int(time.clock_gettime(time.CLOCK_BOOTTIME) * 100) / 100
