"""Shares one cluster among the tests of a file. A test with a team fails if a GPU had two owners or is not released."""

import itertools
from collections.abc import Iterator
from pathlib import Path

import operators
import pytest
from cluster import NODE, Kubernetes, start_kubernetes
from manifests import pod
from scheduler import Rowen
from team import Team

from api import ApiError, collection, resource
from dev.testbed import output, wait

CONFIG = {
    "namespaces": [
        {"match": "team-vision", "tenant": "{namespace}", "queues": ["{namespace}"], "priority": 30},
        {"match": "buyer", "tenant": "acme", "queues": ["market"]},
        {
            "match": "team-*",
            "queues": ["default", "research"],
            "queue_aliases": {"user-queue": "research"},
            "priorities": {"low": 10, "high": 80},
            "max_grace_seconds": 6,
            "filler_value": 1.5,
        },
    ],
    "topology_labels": {"example.com/block": "block"},
    "scheduler_names": ["rowen", operators.KUBERAY_SCHEDULER],
}
NUMBERS = itertools.count(1)


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory):
    with start_kubernetes(tmp_path_factory.mktemp("c")) as cluster:
        yield cluster


@pytest.fixture
def api(kubernetes):
    return kubernetes.api


@pytest.fixture(scope="module")
def rowen(kubernetes, request):
    """A file can set REPLICAS [default: 1], and add rules with NAMESPACES."""
    operators.install_definitions(kubernetes.api)
    kubernetes.api.create(resource("scheduling.k8s.io/v1", "PriorityClass", "high", value=1000))
    rowen = Rowen(kubernetes, getattr(request.module, "REPLICAS", 1))
    rowen.start_agent()
    rowen.run("queue", "set", "default", "--preempts", "true")
    rowen.run("queue", "set", "research")
    rowen.start_kube(CONFIG | {"namespaces": getattr(request.module, "NAMESPACES", []) + CONFIG["namespaces"]})
    return rowen


@pytest.fixture
def new_team(rowen):
    teams = []

    def create(name=None):
        teams.append(Team(rowen, name or f"team-{next(NUMBERS)}"))
        return teams[-1]

    yield create
    for team in teams:
        team.describe()
        team.delete_workloads()
    for program in (rowen.kube, rowen.agent, *rowen.replicas.values()):
        program.assert_running()
    wait("the jobs and fillers to end", lambda: not rowen.jobs() and not rowen.fillers(), 30)
    wait("all GPUs to be idle", lambda: rowen.idle_gpus() == 8, 30)
    for team in teams:
        team.journal.check()


@pytest.fixture
def team(new_team):
    return new_team()


@pytest.fixture
def admission_policy(kubernetes: Kubernetes) -> Iterator[None]:
    def is_enforced() -> bool:
        try:
            probe = pod("probe", nodeName=NODE)
            kubernetes.api.request("POST", f"{collection('v1', 'Pod', 'default')}?dryRun=All", probe)
        except ApiError as error:
            return "cannot set nodeName" in str(error)
        return False

    chart = Path(__file__).parents[2] / "deploy/helm/rowen"
    values = "--set=image.repository=rowen,gateway.count=0"
    policy = output("helm", "template", chart, values, "-stemplates/admission-policy.yaml")
    kubernetes.kubectl("create", "--validate=false", "-f-", stdin=policy)
    wait("the policy to apply", is_enforced)
    yield
    kubernetes.kubectl("delete", "-f-", stdin=policy)
    wait("the policy to be removed", lambda: not is_enforced())
