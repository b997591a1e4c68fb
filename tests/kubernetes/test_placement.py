"""Checks where pods are bound among four Nodes, which have simulated agents and no kubelets."""

import itertools

import operators
import pytest
from cluster import start_kubernetes
from manifests import HOSTNAME, container, deployment, job, kueue_group, node, pod, required, template
from programs import wait
from scheduler import Rowen
from team import Team

from api import collection, resource

NODES = ["n1", "n2", "n3", "n4"]
PORTS = [{"containerPort": 80, "hostPort": 14080}]
PROTECTIONS = {"cluster-autoscaler.kubernetes.io/scale-down-disabled", "karpenter.sh/do-not-disrupt"}
NUMBERS = itertools.count(1)


@pytest.fixture(scope="module")
def rowen(tmp_path_factory):
    with start_kubernetes(tmp_path_factory.mktemp("c"), node=False) as kubernetes:
        operators.install_definitions(kubernetes.api)
        for name in NODES:
            kubernetes.api.create(node(name, {"ephemeral-storage": "1000Gi", "rdma/ib": "1"}))
        rowen = Rowen(kubernetes)
        rowen.start_simulated_agents(len(NODES))
        rowen.start_kube({"namespaces": [{"match": "*", "filler_value": 1}]})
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


def test_autoscalers_keep_a_node_while_it_runs_a_slurm_job(team, rowen):
    first, own = resource("v1", "Node", "n1"), {"karpenter.sh/do-not-disrupt": "true"}
    annotations = lambda name: team.api.get(resource("v1", "Node", name))["metadata"].get("annotations", {})
    team.api.patch(first, {"metadata": {"annotations": own}})
    team.create(pod("train", nodeSelector={HOSTNAME: "n3"}))
    wait("the binding", team.bound)
    batch = team.sbatch("batch", 1, "--nodes=2", "--nodelist=n[1-2]")
    protected = lambda: [name for name in NODES if all(annotations(name).get(key) == "true" for key in PROTECTIONS)]
    wait("the annotations", lambda: protected() == ["n1", "n2"])
    rowen.run("cancel", batch)
    wait("only the operator's annotation to remain", lambda: list(map(annotations, NODES)) == [own, {}, {}, {}])


@pytest.mark.parametrize("key", ["ToBeDeletedByClusterAutoscaler", "karpenter.sh/disrupted"])
def test_node_that_an_autoscaler_is_deleting_takes_no_work(team, rowen, key):
    set_taints = lambda *taints: team.api.patch(resource("v1", "Node", "n1"), {"spec": {"taints": taints}})
    set_taints({"key": key, "effect": "NoSchedule"})
    wait("the cordon", lambda: rowen.node()["duty"] != "in service")
    batch = team.sbatch("batch", 1, "--nodelist=n1")
    team.create(pod("train", nodeSelector={HOSTNAME: "n1"}, tolerations=[{"operator": "Exists"}]))
    team.waiting("train", "cordoned")
    is_running = lambda: rowen.get(f"jobs/{batch}")["state"] == "running"
    assert not is_running()
    set_taints()
    wait("both to start", lambda: team.bound() and is_running())
    rowen.run("cancel", batch)
