"""Checks where pods are bound among four Nodes, which have simulated agents and no kubelets."""

import itertools

import operators
import pytest
from cluster import start_kubernetes
from manifests import HOSTNAME, container, deployment, job, kueue_group, node, pod, required, template
from programs import wait
from scheduler import Rowen
from team import Team

from api import collection

NODES = ["n1", "n2", "n3", "n4"]
PORTS = [{"containerPort": 80, "hostPort": 14080}]
NUMBERS = itertools.count(1)


@pytest.fixture(scope="module")
def rowen(tmp_path_factory):
    with start_kubernetes(tmp_path_factory.mktemp("c"), node=False) as kubernetes:
        operators.install_definitions(kubernetes.api)
        for name in NODES:
            kubernetes.api.create(node(name, {"ephemeral-storage": "1000Gi", "rdma/ib": "1"}))
        rowen = Rowen(kubernetes)
        rowen.start_simulated_agents(len(NODES))
        rowen.start_kube({"namespaces": [{"match": "*"}]})
        yield rowen


@pytest.fixture
def team(rowen):
    team = Team(rowen, f"team-{next(NUMBERS)}")
    yield team
    team.describe()
    for item in team.objects:
        team.api.delete(item)
    # No kubelet confirms a deletion, and a controller can still be replacing pods.
    delete_pods = lambda: team.api.request("DELETE", collection("v1", "Pod", team.name), {"gracePeriodSeconds": 0})
    wait("the pods and jobs to end", lambda: not delete_pods()["items"] and not rowen.jobs())


def check_separate_nodes(team, prefix, pods):
    # rowen-kube abandons a node that does not accept a pod after 15 seconds. These pods must not need that.
    wait(f"{pods} bindings", lambda: len(team.bound(prefix)) == pods, 14)
    assert len({bound["spec"]["nodeName"] for bound in team.bound(prefix)}) == pods


def test_roles_with_the_same_host_port(team):
    for number, cores in enumerate("244"):
        containers = [container(limits={"cpu": cores}, ports=PORTS)]
        team.create(pod(f"train-{number}", containers=containers, **kueue_group("train", 3)))
    check_separate_nodes(team, "train", 3)


def test_roles_with_anti_affinity(team):
    group = kueue_group("train", 3)
    term = {"topologyKey": HOSTNAME, "labelSelector": {"matchLabels": group["labels"]}}
    for number, gpus in enumerate([0, 4, 4]):
        team.create(pod(f"train-{number}", gpus, affinity={"podAntiAffinity": required([term])}, **group))
    check_separate_nodes(team, "train", 3)


def test_leader_and_later_worker_that_each_need_the_only_nic_of_a_node(team):
    templates = dict.fromkeys(("leaderTemplate", "workerTemplate"), template(4, limits={"rdma/ib": 1}))
    lws = team.create(operators.custom("LeaderWorkerSet", "serve", leaderWorkerTemplate=templates | {"size": 2}))
    operators.create_leader(team, lws)
    operators.create_workers(team, lws, *wait("the leader", team.bound))
    check_separate_nodes(team, "serve", 2)


def test_gang_on_nodes_whose_storage_is_partly_used(team):
    for name in NODES:
        team.create(pod(name, 0, limits={"ephemeral-storage": "500Gi"}, nodeName=name, schedulerName="manual"))
    team.create(job("train", 2, template(limits={"ephemeral-storage": "400Gi"})))
    check_separate_nodes(team, "train", 2)


def test_deployment_with_a_host_port(team):
    team.create(deployment("serve", 4, template(containers=[container(ports=PORTS)])))
    check_separate_nodes(team, "serve", 4)
