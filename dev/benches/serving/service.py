"""Deploys the filler and waits for what is asked of it."""

import json
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from cluster import Broken, Cluster
from install import Installed
from record import Record
from terms import FILLER, MAX, PATIENCE, filler_file


@dataclass
class Service:
    cluster: Cluster
    record: Record
    installed: Installed
    # So many files were deployed.
    revisions: int = 0
    # All instances run this file once everything has settled.
    wanted: int = 0

    def rowen(self, *words: str) -> str:
        """Runs a command that changes something, and notes it."""
        self.record.note(f"rowen {' '.join(words)}")
        return self.cluster.rowen(*words)

    def deploy(self, *flags: str, flaw: str | None = None) -> int:
        """Deploys a new file and gives its revision."""
        self.revisions += 1
        name = f"revision-{self.revisions}.yaml"
        (self.cluster.folder / name).write_text(json.dumps(filler_file(self.installed, self.revisions, flaw), indent=2))
        self.rowen("filler", "deploy", name, *flags)
        return self.revisions

    def show(self) -> Any:
        return self.cluster.ask("filler", "show", FILLER)

    def listed(self) -> set[int]:
        return {one.instance for one in self.record.ready()}

    def listed_of(self, revision: int) -> set[int]:
        """Gives the instances on the list whose engines run a certain file."""
        return self.listed() & {number for number, one in self.cluster.engines().items() if one.revision == revision}

    def until(self, what: str, holds: Callable[[], object], every: float = 0.5) -> None:
        deadline = time.monotonic() + PATIENCE
        while not holds():
            self.cluster.ensure_alive()
            if time.monotonic() > deadline:
                raise Broken(f"waited {PATIENCE} s in vain until {what}")
            time.sleep(every)

    def expect_stage(self, stage: str) -> None:
        if (found := self.show()["stage"]) != stage:
            raise Broken(f"the stage of revision {self.revisions} is {found}, not {stage}")

    def is_settled(self) -> bool:
        listed = self.listed()
        if len(listed) != MAX or self.listed_of(self.wanted) != listed:
            return False
        shown = self.show()
        return shown["stage"] == "proven" and {one["id"] for one in shown["instances"]} == listed

    def settle(self) -> None:
        """Waits until all is well again. No earlier fault excuses anything from then on."""
        what = f"the filler is proven and has just {MAX} instances, all ready and of revision {self.wanted}"
        self.until(what, self.is_settled, 1)
        now = self.record.now()
        self.record.note("settled")
        for harm in self.record.harms:
            harm.mended_by = min(harm.mended_by, now)
        for gang in self.record.gangs:
            gang.mended_by = min(gang.mended_by, now)
