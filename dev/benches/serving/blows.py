"""Faults that strike processes: those of an engine, a node or the control plane."""

import random
import signal
import time
from contextlib import suppress

from cluster import Broken, Process
from record import Endpoint, Harm
from service import Service
from terms import CRASH_SEEN, DEAD_NODE_SEEN, HANG_SEEN, REPLACE_AFTER, WARM


def aim(service: Service, draw: random.Random) -> tuple[Endpoint, Process]:
    """Picks an engine on the list, if possible in the middle of a stream."""
    record, place = service.record, draw.random()
    for _ in range(3):
        ready = record.ready()
        if not ready:
            break
        victim = ready[int(place * len(ready))]
        engine, deadline = service.cluster.engines().get(victim.instance), record.now() + 5
        while record.now() < deadline:
            if any(one.to == victim and one.pieces and one.ended > deadline for one in record.requests[-30:]):
                break
            time.sleep(0.02)
        if engine and victim in record.ready():
            return victim, engine.process
    raise Broken("no engine that runs stays on the list")


def harm(service: Service, kind: str, instance: int, seen: float, replaced: float = 0) -> Harm:
    """Records that an engine is about to be struck."""
    now = service.record.now()
    service.record.harms.append(Harm(kind, instance, now, now + seen, now + seen + replaced + WARM))
    return service.record.harms[-1]


def until_dropped(service: Service, instance: int) -> None:
    service.until(f"instance {instance} is off the list", lambda: instance not in service.listed(), 0.1)


def crash(service: Service, draw: random.Random) -> None:
    victim, engine = aim(service, draw)
    harm(service, "crashed engine", victim.instance, CRASH_SEEN)
    engine.signal(signal.SIGKILL)
    service.record.fault("crashed engine", f"instance {victim.instance} on {victim.node}")
    until_dropped(service, victim.instance)


def hang(service: Service, draw: random.Random) -> None:
    """Stops an engine for good. It is up to Rowen to end it."""
    victim, engine = aim(service, draw)
    harm(service, "hung engine", victim.instance, HANG_SEEN, REPLACE_AFTER)
    engine.signal(signal.SIGSTOP)
    service.record.fault("hung engine", f"instance {victim.instance} on {victim.node}")
    until_dropped(service, victim.instance)
    # What follows, such as a deploy that ends the pause of a rollout, is to come after Rowen has given the engine up.
    time.sleep(REPLACE_AFTER + CRASH_SEEN)


def stall(service: Service, draw: random.Random) -> None:
    """Stops an engine until it is off the list. Then it has to come back, and its requests have to be answered."""
    victim, engine = aim(service, draw)
    stalled = harm(service, "stalled engine", victim.instance, HANG_SEEN)
    engine.signal(signal.SIGSTOP)
    service.record.fault("stalled engine", f"instance {victim.instance} on {victim.node}")
    until_dropped(service, victim.instance)
    stalled.resumed = service.record.now()
    engine.signal(signal.SIGCONT)
    service.until(f"instance {victim.instance} is back on the list", lambda: victim.instance in service.listed())


def dead_node(service: Service, draw: random.Random) -> None:
    """Kills all that runs on a node. Its agent is only stopped at first, or `rowen dev` would start it again."""
    cluster, node = service.cluster, aim(service, draw)[0].node
    agent = cluster.daemon("agent", node)
    if agent is None:
        raise Broken(f"{node} has no agent")
    agent.signal(signal.SIGSTOP)
    struck: set[int] = set()
    # An instance that is just starting may be missed by one look.
    for _ in range(3):
        for instance, engine in cluster.engines().items():
            if engine.node == node and instance not in struck:
                struck.add(instance)
                harm(service, "dead node", instance, DEAD_NODE_SEEN)
        for task in cluster.tasks_of(node):
            task.signal(signal.SIGKILL)
        time.sleep(0.05)
    service.record.fault("dead node", f"{node} with the instances {sorted(struck)}")
    # Some nodes stay away for longer than their instances are excused.
    time.sleep(DEAD_NODE_SEEN + draw.uniform(0, 2 * WARM))
    service.record.note(f"{node} starts again")
    agent.signal(signal.SIGKILL)
    service.until(f"{node} is up", lambda: all(one["state"] == "up" for one in cluster.ask("node", "list")["nodes"]))


def dead_leader(service: Service, _draw: random.Random) -> None:
    """Kills the only replica of the control plane, which `rowen dev` starts again."""
    leader = service.cluster.daemon("serve")
    if leader is None:
        raise Broken("there is no control plane")
    leader.signal(signal.SIGKILL)
    service.record.fault("dead leader", f"process {leader.pid}")

    def answers() -> bool:
        with suppress(Broken):
            return service.cluster.daemon("serve") not in (None, leader) and bool(service.show())
        return False

    service.until("the control plane answers again", answers)
    service.record.note("the control plane answers again")
