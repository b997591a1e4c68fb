"""Draws the script of a run. A scenario is a gang, a drain or a deployment, during which at most one fault occurs."""

import random
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

from faults import crash, dead_leader, dead_node, hang, stall
from record import Gang
from service import Service
from settings import DEFECTS, FILLER, GPUS, MAX, MIN, NODE_GPUS, NODES, WARM_UP

from dev.testbed import Failure

Fault = Callable[[Service, random.Random], None]
Scenario = Callable[[Service, random.Random], AbstractContextManager[None]]
Choices = list[tuple[Scenario, list[Fault | None]]]


@contextmanager
def steady(_service: Service, _rng: random.Random) -> Iterator[None]:
    yield


@contextmanager
def gang(service: Service, rng: random.Random, kind: str, workers: int, gpus: int) -> Iterator[None]:
    cluster, submitted = service.cluster, Gang(workers * gpus, service.record.now())
    service.record.fault(kind, f"{workers} x {gpus} GPUs")
    service.record.gangs.append(submitted)
    job = service.rowen("submit", "--parsable", "-n", str(workers), "-g", str(gpus), "--", "sleep", "900").strip()
    yield
    cluster.until(f"job {job} is running", lambda: cluster.json("job", "show", job)["state"] == "running", pause_s=1)
    time.sleep(rng.uniform(3, WARM_UP))
    service.rowen("cancel", job)
    submitted.recovered_by = service.record.now() + WARM_UP


def small_gang(service: Service, rng: random.Random) -> AbstractContextManager[None]:
    return gang(service, rng, "gang that leaves room for max", 2, NODE_GPUS)


def large_gang(service: Service, rng: random.Random) -> AbstractContextManager[None]:
    return gang(service, rng, "gang that leaves room for min", NODES - 1, NODE_GPUS)


def huge_gang(service: Service, rng: random.Random) -> AbstractContextManager[None]:
    return gang(service, rng, "gang that leaves room for one instance", GPUS - 1, 1)


@contextmanager
def drain(service: Service, rng: random.Random) -> Iterator[None]:
    used = sorted({endpoint.node for endpoint in service.record.ready()})
    nodes = rng.sample(used, min(len(used), rng.randint(1, 2)))
    service.record.fault("drain", ", ".join(nodes))
    service.rowen("node", "drain", *nodes)
    yield
    are_empty = lambda: not any(instance["node"] in nodes for instance in service.show()["instances"])
    service.cluster.until(f"no instance is left on {nodes}", are_empty, pause_s=1)
    service.rowen("node", "undrain", *nodes)


@contextmanager
def scale(service: Service, _rng: random.Random) -> Iterator[None]:
    service.record.fault("scaling", f"to {MIN} and back")
    service.rowen("filler", "scale", FILLER, str(MIN))
    service.cluster.until(f"{MIN} instances are ready", lambda: len(service.ready()) == MIN)
    yield
    service.cluster.until(f"{MIN} instances are ready again", lambda: len(service.ready()) == MIN)
    service.rowen("filler", "scale", FILLER, str(MAX))


@contextmanager
def good_deploy(service: Service, _rng: random.Random) -> Iterator[None]:
    service.record.fault("good deployment", f"revision {service.revisions + 1}")
    service.wanted, outages = service.deploy(), len(service.record.outages)
    yield
    # A failure of the new revision rolls it back.
    if len(service.record.outages) > outages:
        service.wanted = service.deploy()


@contextmanager
def canary(service: Service, rng: random.Random) -> Iterator[None]:
    decision = rng.choice(["promote", "rollback"])
    service.record.fault("canary", f"revision {service.revisions + 1}, then {decision}")
    revision = service.deploy("--canary")
    service.cluster.until("the canary is ready", lambda: service.ready_of(revision))
    yield
    time.sleep(rng.uniform(3, WARM_UP))
    service.expect_stage("canary")
    if len(canaries := service.ready_of(revision)) != 1:
        raise Failure(f"expected one ready canary, found {sorted(canaries)}")
    service.rowen("filler", decision, FILLER)
    if decision == "promote":
        service.wanted = revision


@contextmanager
def bad_deploy(service: Service, rng: random.Random) -> Iterator[None]:
    defect = rng.choice(DEFECTS)
    service.record.fault("bad deployment", f"revision {service.revisions + 1} has {defect}")
    revision = service.deploy(defect=defect)
    yield
    time.sleep(rng.uniform(5, 2 * WARM_UP))
    shown = service.show()
    if service.ready_of(revision) or not (shown["stage"] == "trial" or shown["rolled_back"]):
        raise Failure(f"revision {revision} was accepted although it has {defect}")
    if rng.random() < 0.7:
        service.rowen("filler", "rollback", FILLER)
    else:
        service.wanted = service.deploy()


@contextmanager
def gang_in_bad_deploy(service: Service, rng: random.Random) -> Iterator[None]:
    """The preempted instances must restart with the last working revision."""
    with bad_deploy(service, rng):
        time.sleep(rng.uniform(0, 5))
        with rng.choice([small_gang, large_gang, huge_gang])(service, rng):
            yield


# Engines and nodes fail only while a GPU is free for each replacement, so that the recovery has a deadline.
# An engine stalls only in the steady scenario, because otherwise it could be terminated before it resumes.
ANY: list[Fault | None] = [None, crash, hang, dead_node, dead_leader]
PREEMPTIONS: Choices = [
    (large_gang, [None, dead_leader]),
    (huge_gang, [None, dead_leader]),
    (drain, [None, dead_leader]),
]
ALL_FAULTS: Choices = [
    (steady, [crash, hang, stall, dead_node, dead_leader]),
    (small_gang, [None, crash, dead_leader]),
    (large_gang, [None, dead_leader]),
    (huge_gang, [None, dead_leader]),
    (drain, ANY),
    (scale, ANY),
    (good_deploy, ANY),
    (canary, [None, dead_leader]),
    (bad_deploy, ANY),
    (gang_in_bad_deploy, [None, dead_leader]),
]


def script(choices: Choices, seed: int) -> Iterator[tuple[Scenario, Fault | None]]:
    """Repeats all scenarios in random order, each with the fault that has been rarest so far."""
    if choices is PREEMPTIONS:
        # Even the shortest run has a preemption and a leader change.
        yield large_gang, dead_leader
    rng = random.Random(seed)
    counts: Counter[Fault | None] = Counter()
    while True:
        for scenario, faults in rng.sample(choices, len(choices)):
            # Half of the scenarios allow only a leader change or no fault, so these two have half the weight.
            frequency = lambda fault: counts[fault] / (2 if fault in (None, dead_leader) else 1)
            fault = min(rng.sample(faults, len(faults)), key=frequency)
            counts[fault] += 1
            yield scenario, fault


def play(service: Service, choices: Choices, seed: int, seconds: float) -> None:
    """Starts scenarios until the time is up, and finishes the last one."""
    end = service.record.now() + seconds
    for number, (scenario, fault) in enumerate(script(choices, seed)):
        # Each scenario has its own generator, so that its timing does not change the next scenario.
        rng = random.Random(f"{seed} scenario {number}")
        time.sleep(rng.uniform(1, 4))
        with scenario(service, rng):
            time.sleep(rng.uniform(0, 3))
            if fault:
                fault(service, rng)
        service.settle()
        if service.record.now() >= end:
            return
