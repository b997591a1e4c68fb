"""The faults and other events of together.py. Each takes the test's `Scene`, and returns once the cluster has recovered."""

import math
import time
import urllib.error
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

import run
from customers import SITES
from network import SITES as REPLICA_SITES

from dev.testbed import check, output

NODES = [f"{site}-{number}" for site in SITES for number in run.NODES]


class Scene(NamedTuple):
    fleet: Any
    customers: Any
    long_run: Any

    def choose(self, choices):
        return self.customers.random.choice(choices)

    def endure(self, *problem):
        """Waits until `rowen status` names a fault, and lets the fault last a little longer."""
        self.fleet.await_status(*problem)
        time.sleep(self.customers.random.uniform(5, 20))


def drain(scene):
    node = scene.choose(NODES)
    attempt = scene.long_run.loses(node)
    scene.fleet.run("node", "drain", node, "--reason", "maintenance")
    scene.endure("node_cordoned", node)
    scene.fleet.run("node", "undrain", node)
    scene.fleet.await_status("node_cordoned", node, is_listed=False)
    if attempt:
        scene.long_run.await_attempt(attempt)


def lower_power(scene):
    site = scene.choose(SITES)
    scene.fleet.run("power", "set", f"site={site}", "4kW", "--name", "event", "--ramp", "1s")
    scene.endure("power_limit_exceeded", site)
    scene.fleet.run("power", "set", f"site={site}", "none", "--name", "event")
    scene.fleet.await_status("power_limit_exceeded", site, is_listed=False)


def slow_leader(scene):
    scene.fleet.network.slow(scene.fleet.leader())
    scene.endure("replica_slow")
    scene.fleet.network.heal()
    scene.fleet.await_status("replica_slow", is_listed=False)


def cut(scene):
    scene.fleet.network.cut(site := scene.choose(SITES))
    scene.endure("site_unreachable", site)
    scene.fleet.network.heal()
    scene.fleet.await_status("site_unreachable", site, is_listed=False)


def crash(scene):
    scene.long_run.fail("crash")


def hang(scene):
    scene.long_run.fail("hang")


def dead_node(scene):
    """Kills an agent of the long run. Its worker stops by itself when the tolerance has passed."""
    node = scene.choose(scene.long_run.latest()[1])
    attempt = scene.long_run.loses(node)
    scene.fleet.kill(node)
    is_down = lambda: scene.fleet.json("node", "show", node).get("state") == "down"
    scene.fleet.until(f"{node} to be down", is_down, pause_s=2)
    scene.long_run.await_attempt(attempt)
    scene.fleet.start(node)
    scene.fleet.until(f"{node} to return", lambda: not is_down(), pause_s=2)


def dead_leader(scene):
    """The agents must reach the next leader over the connections that they already have."""
    fleet = scene.fleet

    def connections():
        """Returns each agent's connections to the replicas, as pairs of the two addresses."""
        lines = [line for site in SITES for line in output("ss", "-N", site, "-Htnp", "state", "established", "dport = :7077").splitlines()]
        of = lambda node: {tuple(line.split()[2:4]) for line in lines if f"pid={fleet.processes[node].pid}," in line}
        return {node: of(node) for node in NODES}

    def complete():
        found = connections()
        return all({peer for _, peer in own} == set(fleet.addresses) for own in found.values()) and found

    before = fleet.until("each agent to connect to every replica", complete)
    old = fleet.leader()
    fleet.kill(f"{old}-replica")
    new = fleet.addresses[REPLICA_SITES.index(fleet.leader())]
    scene.endure("replica_down")
    for node, now in connections().items():
        kept = {pair for pair in now & before[node] if pair[1] == new}
        check(kept, f"{node} has replaced its standby connection to the new leader")
    down = [node for node in NODES if fleet.json("node", "show", node)["state"] != "up"]
    check(not down, f"these nodes have not reached the new leader: {down}")
    fleet.start(f"{old}-replica")
    fleet.await_status("replica_down", is_listed=False)


def suspend_buyer(scene):
    fleet, customers = scene.fleet, scene.customers

    def statuses():
        def status(site):
            try:
                return customers.call("acme", "models", site=site).status
            except urllib.error.HTTPError as response:
                return response.code

        return {status(site) for site in SITES}

    customers.suspended_until = math.inf
    fleet.run("buyer", "suspend", "acme", "--yes")
    fleet.until("both gateways to refuse the buyer", lambda: statuses() == {403})
    check(not customers.request("lease", "list", env=customers.buyer), "the token of a suspended buyer works")
    time.sleep(customers.random.uniform(5, 20))
    fleet.run("buyer", "resume", "acme")
    fleet.until("both gateways to accept the buyer", lambda: statuses() == {200})
    # A client may not have read its rejection yet.
    customers.suspended_until = time.monotonic() + 5


def exhaust_budget(scene):
    """A job that needs more than the budget waits while the queue's other jobs run, until the budget is raised."""
    fleet, customers = scene.fleet, scene.customers
    name = customers.name("costly")
    check(customers.submit(name, 2, {"queue": "students", "time_limit": "2000h"}), "a job over the budget was rejected")
    customers.jobs.append(name)
    time.sleep(10)
    why = fleet.json("why", name)["why"]
    check(why.get("limit") == "budget", f"{name} does not wait for its budget: {why}")
    fleet.run("queue", "set", "students", "--budget", "3000")
    fleet.until(f"{name} to start", lambda: any(entry.name == name for entry in fleet.journal()))
    fleet.run("queue", "set", "students", "--budget", "1000")


def burst(scene):
    """Makes the autoscaled model grow."""
    with ThreadPoolExecutor(3) as pool:
        for answer in [pool.submit(scene.customers.ask, "sim-2", "acme", 100) for _ in range(3)]:
            answer.result()


def keep_warm(scene):
    """After a burst, the idle instances stay, and then yield to another filler. The cluster must have room for them."""
    fleet = scene.fleet
    state = lambda: fleet.json("filler", "show", "bursty")
    fleet.run("filler", "scale", "sim", "2")
    ready = lambda: sum(instance["state"] == "ready" for instance in state()["instances"])
    fleet.until("the model to grow", lambda: burst(scene) or ready() > 1)
    # An instance counts as needed for the `idle` period, which is five minutes by default.
    fleet.until("an instance to be warm", lambda: state()["warm_instances"], timeout_s=360, pause_s=2)
    fleet.run("filler", "scale", "sim", "18")
    fleet.until("the warm instances to yield", lambda: not state()["warm_instances"], pause_s=2)


def move_small_jobs(scene):
    """Leaves one declared job on each free node, so that a gang of whole nodes fits only if two of them move."""
    fleet, customers = scene.fleet, scene.customers
    # By default, a job would move only after 30 minutes.
    small = [customers.name("small") for _ in range(2 * (len(NODES) - len(scene.long_run.latest()[1])))]
    for name in small:
        customers.submit(name, "infinity", {"checkpoint_on_notice": True, "move_after": "1s"})
    entries = lambda: [entry for entry in fleet.journal() if entry.name in small]
    fleet.until("the small jobs to fill the cluster", lambda: len(entries()) == len(small))
    staying = set({entry.node: entry.name for entry in entries()}.values())
    fleet.run("cancel", "--yes", *set(small) - staying)

    customers.submit(gang := customers.name("gang"), 2, {"workers": 2, "resources": {"gpus": 2}})
    customers.jobs.append(gang)
    fleet.until(f"{gang} to start", lambda: any(entry.name == gang for entry in fleet.journal()))
    fleet.until("two small jobs to continue elsewhere", lambda: len(entries()) == len(small) + 2)
    fleet.run("cancel", "--yes", *staying)
