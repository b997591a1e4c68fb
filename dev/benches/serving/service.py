"""Deploys and sells the model, and waits for changes to take effect."""

from dataclasses import dataclass
from typing import Any

from cluster import Cluster
from install import Installed
from record import Record, Rollout
from settings import FILLER, MAX, MODEL, TENANT, filler_spec

from dev.testbed import Failure


def open_market(cluster: Cluster, *models: str) -> None:
    """Creates the buyer, and sets a price of $1 per million input tokens and $3 per million output tokens."""
    cluster.run("buyer", "set", TENANT, "--credit", "100")
    for model in (MODEL, *models):
        cluster.run("model", "price", model, "--input", "1", "--output", "3")


@dataclass
class Service:
    cluster: Cluster
    record: Record
    installed: Installed
    # The number of specs that were deployed.
    revisions: int = 0
    # The revision that all instances must eventually run.
    wanted: int = 0

    def rowen(self, *arguments: str) -> str:
        """Runs a command that changes the cluster, and records it."""
        self.record.note(f"rowen {' '.join(arguments)}")
        return self.cluster.run(*arguments)

    def deploy(self, *flags: str, defect: str | None = None) -> int:
        """Deploys a new spec and returns its revision."""
        self.revisions += 1
        self.record.rollouts.append(Rollout(self.record.now()))
        spec = filler_spec(self.installed, self.revisions, defect)
        self.rowen("filler", "deploy", self.cluster.write(f"revision-{self.revisions}.yaml", spec), *flags)
        return self.revisions

    def show(self) -> Any:
        return self.cluster.json("filler", "show", FILLER)

    def ready(self) -> set[int]:
        return {endpoint.instance for endpoint in self.record.ready()}

    def ready_of(self, revision: int) -> set[int]:
        """Returns the instances in the endpoints that run a revision."""
        return self.ready() & {
            number for number, engine in self.cluster.engines().items() if engine.revision == revision
        }

    def expect_stage(self, stage: str) -> None:
        if (found := self.show()["stage"]) != stage:
            raise Failure(f"the stage of revision {self.revisions} is {found}, not {stage}")

    def is_settled(self) -> bool:
        ready = self.ready()
        if len(ready) != MAX or self.ready_of(self.wanted) != ready:
            return False
        shown = self.show()
        return shown["stage"] == "proven" and {instance["id"] for instance in shown["instances"]} == ready

    def settle(self) -> None:
        """Waits until the filler has recovered. After that, no earlier fault excuses a missing instance."""
        self.cluster.until(f"exactly {MAX} ready instances run revision {self.wanted}", self.is_settled, pause_s=1)
        now = self.record.now()
        self.record.note("settled")
        for outage in self.record.outages:
            outage.recovered_by = min(outage.recovered_by, now)
        for gang in self.record.gangs:
            gang.recovered_by = min(gang.recovered_by, now)
        for rollout in self.record.rollouts:
            rollout.ended = min(rollout.ended, now)
