"""Draws what happens to the filler. A scene is a gang, a drain or a deploy, and at most one blow falls within it."""

import random
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

from blows import crash, dead_leader, dead_node, hang, stall
from cluster import Broken
from record import Gang
from service import Service
from terms import FILLER, FLAWS, GPUS, MAX, MIN, NODE_GPUS, NODES, WARM

Blow = Callable[[Service, random.Random], None]
Scene = Callable[[Service, random.Random], AbstractContextManager[None]]


@contextmanager
def calm(_service: Service, _draw: random.Random) -> Iterator[None]:
    yield


@contextmanager
def gang(service: Service, draw: random.Random, kind: str, workers: int, gpus: int) -> Iterator[None]:
    service.record.fault(kind, f"{workers} x {gpus} GPUs")
    held = Gang(workers * gpus, service.record.now())
    service.record.gangs.append(held)
    job = service.rowen("submit", "--parsable", "-n", str(workers), "-g", str(gpus), "--", "sleep", "900").strip()
    yield
    service.until(f"job {job} runs", lambda: service.cluster.ask("job", "show", job)["state"] == "running", 1)
    time.sleep(draw.uniform(3, WARM))
    service.rowen("cancel", job)
    held.mended_by = service.record.now() + WARM


def small_gang(service: Service, draw: random.Random) -> AbstractContextManager[None]:
    return gang(service, draw, "gang that leaves room for max", 2, NODE_GPUS)


def large_gang(service: Service, draw: random.Random) -> AbstractContextManager[None]:
    return gang(service, draw, "gang that leaves room for min", NODES - 1, NODE_GPUS)


def huge_gang(service: Service, draw: random.Random) -> AbstractContextManager[None]:
    return gang(service, draw, "gang that leaves no room for min", *draw.choice([(GPUS - 1, 1), (NODES, NODE_GPUS)]))


@contextmanager
def drain(service: Service, draw: random.Random) -> Iterator[None]:
    used = sorted({one.node for one in service.record.ready()})
    nodes = draw.sample(used, min(len(used), draw.randint(1, 2)))
    service.record.fault("drain", ", ".join(nodes))
    service.rowen("node", "drain", *nodes)
    yield
    is_empty = lambda: not any(one["node"] in nodes for one in service.show()["instances"])
    service.until(f"no instance is left on {nodes}", is_empty, 1)
    service.rowen("node", "undrain", *nodes)


@contextmanager
def scale(service: Service, _draw: random.Random) -> Iterator[None]:
    service.record.fault("scaling", f"to {MIN} and back")
    service.rowen("filler", "scale", FILLER, str(MIN))
    service.until(f"{MIN} instances are on the list", lambda: len(service.listed()) == MIN)
    yield
    service.until(f"{MIN} instances are on the list again", lambda: len(service.listed()) == MIN)
    service.rowen("filler", "scale", FILLER, str(MAX))


@contextmanager
def good_deploy(service: Service, _draw: random.Random) -> Iterator[None]:
    service.record.fault("good deploy", f"revision {service.revisions + 1}")
    service.wanted, harms = service.deploy(), len(service.record.harms)
    yield
    # A rollout pauses after the end of an engine, until the next deploy.
    if len(service.record.harms) > harms:
        service.wanted = service.deploy()


@contextmanager
def canary(service: Service, draw: random.Random) -> Iterator[None]:
    verdict = draw.choice(["promote", "rollback"])
    service.record.fault("canary", f"revision {service.revisions + 1}, then {verdict}")
    revision = service.deploy("--canary")
    service.until("the canary is on the list", lambda: service.listed_of(revision))
    yield
    time.sleep(draw.uniform(3, WARM))
    service.expect_stage("canary")
    if len(canaries := service.listed_of(revision)) != 1:
        raise Broken(f"the canaries on the list are {sorted(canaries)}, not one")
    service.rowen("filler", verdict, FILLER)
    if verdict == "promote":
        service.wanted = revision


@contextmanager
def bad_deploy(service: Service, draw: random.Random) -> Iterator[None]:
    flaw = FLAWS[service.record.faults["bad deploy"] % len(FLAWS)]
    service.record.fault("bad deploy", f"revision {service.revisions + 1} has {flaw}")
    revision = service.deploy(flaw=flaw)
    yield
    time.sleep(draw.uniform(5, 2 * WARM))
    service.expect_stage("trial")
    if listed := service.listed_of(revision):
        raise Broken(f"the instances {sorted(listed)} are on the list with {flaw}")
    if draw.random() < 0.7:
        service.rowen("filler", "rollback", FILLER)
    else:
        service.wanted = service.deploy()


@contextmanager
def gang_in_bad_deploy(service: Service, draw: random.Random) -> Iterator[None]:
    """What the gang evicts has to start again with the last file that worked."""
    with bad_deploy(service, draw):
        time.sleep(draw.uniform(0, 5))
        with draw.choice([small_gang, large_gang, huge_gang])(service, draw):
            yield


# Engines and nodes are only struck where a GPU is free for each successor, so the time for it is known.
# Only a calm scene has a stall, because elsewhere the engine may be told to end before it is back.
ANY: list[Blow | None] = [None, crash, hang, dead_node, dead_leader]
SCENES: list[tuple[Scene, list[Blow | None]]] = [
    (calm, [crash, hang, stall, dead_node, dead_leader]),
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


def script(seed: int) -> Iterator[tuple[Scene, Blow | None]]:
    """Deals all scenes in a drawn order, again and again, each with the blow that has been rarest so far."""
    draw = random.Random(seed)
    dealt: Counter[Blow | None] = Counter()
    while True:
        for scene, blows in draw.sample(SCENES, len(SCENES)):
            # Half of the scenes allow only a dead leader or no blow, so these two count for less.
            rarity = lambda one: dealt[one] / (2 if one in (None, dead_leader) else 1)
            blow = min(draw.sample(blows, len(blows)), key=rarity)
            dealt[blow] += 1
            yield scene, blow


def play(service: Service, seed: int, seconds: float) -> None:
    """Begins scenes until the time is over, and plays the last one to its end."""
    end = service.record.now() + seconds
    for number, (scene, blow) in enumerate(script(seed)):
        if service.record.now() >= end:
            return
        # Each scene has its own draws, so that the timing of one does not change the next.
        draw = random.Random(f"{seed} scene {number}")
        with scene(service, draw):
            time.sleep(draw.uniform(0, 3))
            if blow:
                blow(service, draw)
        service.settle()
        time.sleep(draw.uniform(1, 4))
