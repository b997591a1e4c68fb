"""Compares the order of hooks and signals in a preemption with their order after `kubectl delete`."""

from contextlib import nullcontext

import pytest
from manifests import LOW, container, job, template
from scheduler import Rowen
from team import Team

from api import resource
from dev.testbed import wait

NAMESPACES = [{"match": "team-*", "priorities": {"low": 10}}]
ORDER = ["mount hooked", "main hooked"] + [
    f"{name} {event}" for name in ("main", "logs", "mount") for event in ("signaled", "exited")
]


def events(team: Team) -> list[str]:
    path = team.journal.directory / "events"
    return path.read_text().splitlines() if path.exists() else []


def start(team: Team, kind: str, hook_s: int = 0, save_s: int = 1) -> None:
    """Starts a pod with two sidecars and 30 seconds of grace. Every hook and signal is recorded, even a repeated one."""

    def recorder(name: str, gpus: int, hook_s: float, save_s: int, **fields: object) -> dict:
        record = f">>/journals/{team.name}/events echo {name}"
        script = f"trap '{record} signaled; stop=1' TERM; {record} ready; until [ $stop ]; do sleep 0.1; done"
        if hook_s:
            fields["lifecycle"] = {"preStop": {"exec": {"command": ["sh", "-c", f"sleep {hook_s}; {record} hooked"]}}}
        return container(gpus, name, command=["sh", "-c", f"{script}; sleep {save_s}; {record} exited"], **fields)

    sidecars = [recorder(name, 0, hook, 1, restartPolicy="Always") for name, hook in (("mount", 0.1), ("logs", 0))]
    spec = template(labels=LOW, grace_s=30, containers=[recorder("main", 8, hook_s, save_s)], initContainers=sidecars)
    team.create(job("train", 1, spec) if kind == "Job" else resource("v1", "Pod", "train", **spec))
    wait("the containers", lambda: len(events(team)) == 3 and team.pods()[0]["status"]["phase"] == "Running")
    (team.journal.directory / "events").unlink()


def preempt(team: Team) -> list[str]:
    team.sbatch("slurm", 8)
    team.journal.started("slurm")
    return events(team)


@pytest.mark.parametrize(("kind", "hook_s", "save_s"), [("Pod", 17, 1), ("Job", 2, 15), ("Pod", 0, 17)])
def test_preemption_has_the_order_of_a_deletion(team: Team, rowen: Rowen, kind: str, hook_s: int, save_s: int) -> None:
    """The hook or the checkpoint is still running after half of the grace period."""
    # Without a hook of its own, the main container is signaled while the sidecar's hook runs.
    ordered = lambda found: [event for event in found if hook_s or "hooked" not in event]
    start(team, kind, hook_s, save_s)
    rowen.kubernetes.kubectl("delete", "--namespace", team.name, kind, "train")
    wait("the pod and its job to end", lambda: not team.pods() and not rowen.jobs())
    deleted = events(team)
    (team.journal.directory / "events").unlink()
    start(team, kind, hook_s, save_s)
    assert ordered(preempt(team)) == ordered(deleted) == ordered(ORDER)


@pytest.mark.parametrize("frozen", ["kubelet", "rowen-kube"])
def test_node_keeps_the_order_if_the_kubelet_does_not_act(team: Team, rowen: Rowen, frozen: str) -> None:
    start(team, "Pod", hook_s=2)
    with rowen.kubernetes.programs.get(frozen, rowen.kube).frozen():
        found = preempt(team)
    # Hooks run at least once. A running kubelet repeats the sidecar's hook when it sees the main container exit.
    assert (found if frozen == "kubelet" else list(dict.fromkeys(found))) == ORDER


@pytest.mark.parametrize("is_frozen", [False, True])
def test_endless_hook_does_not_keep_the_gpus(team: Team, rowen: Rowen, is_frozen: bool) -> None:
    start(team, "Pod", hook_s=1000, save_s=1000)
    with rowen.kubernetes.programs["kubelet"].frozen() if is_frozen else nullcontext():
        found = preempt(team)
    assert not is_frozen or found == ["mount hooked", "main signaled"]
