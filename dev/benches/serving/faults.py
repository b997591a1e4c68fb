"""Faults that kill or stop the processes of an engine, a node or the leader."""

import random
import signal
import time

from cluster import Process
from record import Endpoint, Outage
from service import Service
from settings import CRASH_DETECTION, DEAD_NODE_DETECTION, HANG_DETECTION, REPLACE_AFTER, WARM_UP

from dev.testbed import Failure


def choose_victim(service: Service, rng: random.Random) -> tuple[Endpoint, Process]:
    engines = service.cluster.engines()
    candidates = [endpoint for endpoint in service.record.ready() if endpoint.instance in engines]
    if not candidates:
        raise Failure("no instance in the endpoints is running")
    victim = candidates[int(rng.random() * len(candidates))]
    return victim, engines[victim.instance].process


def record_outage(service: Service, kind: str, instance: int, detection: float, replacement: float = 0) -> Outage:
    now = service.record.now()
    service.record.outages.append(Outage(kind, instance, now, now + detection, now + detection + replacement + WARM_UP))
    return service.record.outages[-1]


def until_removed(service: Service, instance: int) -> None:
    is_removed = lambda: instance not in service.ready()
    service.cluster.until(f"instance {instance} has left the endpoints", is_removed, pause_s=0.1)


def crash(service: Service, rng: random.Random) -> None:
    victim, engine = choose_victim(service, rng)
    record_outage(service, "crashed engine", victim.instance, CRASH_DETECTION)
    engine.signal(signal.SIGKILL)
    service.record.fault("crashed engine", f"instance {victim.instance} on {victim.node}")
    until_removed(service, victim.instance)


def hang(service: Service, rng: random.Random) -> None:
    """Stops an engine permanently, so that Rowen must replace it."""
    victim, engine = choose_victim(service, rng)
    record_outage(service, "hung engine", victim.instance, HANG_DETECTION, REPLACE_AFTER)
    engine.signal(signal.SIGSTOP)
    service.record.fault("hung engine", f"instance {victim.instance} on {victim.node}")
    until_removed(service, victim.instance)
    # The scenario must not continue, for example with another deployment, until Rowen has replaced the engine.
    time.sleep(REPLACE_AFTER + CRASH_DETECTION)


def stall(service: Service, rng: random.Random) -> None:
    """Stops an engine until it has left the endpoints, and then expects it to return."""
    victim, engine = choose_victim(service, rng)
    outage = record_outage(service, "stalled engine", victim.instance, HANG_DETECTION)
    engine.signal(signal.SIGSTOP)
    service.record.fault("stalled engine", f"instance {victim.instance} on {victim.node}")
    until_removed(service, victim.instance)
    outage.resumed = service.record.now()
    engine.signal(signal.SIGCONT)
    service.cluster.until(f"instance {victim.instance} is ready again", lambda: victim.instance in service.ready())


def dead_node(service: Service, rng: random.Random) -> None:
    """Kills the agent and the tasks of a node, and restarts the agent later."""
    cluster, node = service.cluster, choose_victim(service, rng)[0].node
    cluster.kill(node)
    killed: set[int] = set()
    # A single pass can miss an instance that is starting.
    for _ in range(3):
        for instance, engine in cluster.engines().items():
            if engine.node == node and instance not in killed:
                killed.add(instance)
                record_outage(service, "dead node", instance, DEAD_NODE_DETECTION)
        for task in cluster.tasks_of(node):
            task.signal(signal.SIGKILL)
        time.sleep(0.05)
    service.record.fault("dead node", f"{node} with the instances {sorted(killed)}")
    # Some nodes stay down past the deadline for replacing their instances.
    time.sleep(DEAD_NODE_DETECTION + rng.uniform(0, 2 * WARM_UP))
    service.record.note(f"{node} restarts")
    cluster.start(node)
    cluster.until(f"{node} is up", cluster.all_nodes_are_up)


def dead_leader(service: Service, _rng: random.Random) -> None:
    """Kills the leader, and restarts it after another replica has been elected."""
    cluster, leader = service.cluster, service.cluster.leader()
    if leader is None:
        raise Failure("the cluster has no leader")
    cluster.kill(leader)
    service.record.fault("leader change", f"{leader} is killed")
    cluster.until("another replica is the leader", lambda: cluster.leader() not in (None, leader))
    service.record.note(f"{leader} restarts")
    cluster.start(leader)
