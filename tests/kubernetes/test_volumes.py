"""Binds volumes on the four Nodes of test_placement.py. Kubernetes' controllers are real; the tests act as provisioner."""

import pytest
import test_placement
from manifests import FILLER, HOSTNAME, KUEUE, deployment, job, kueue_group, labeled, pod, template
from programs import wait

from api import resource

rowen, team = test_placement.rowen, test_placement.team
SELECTED = "volume.kubernetes.io/selected-node"
STATIC = "kubernetes.io/no-provisioner"


def create_class(team, provisioner="example.com/disk", nodes=()):
    fields = {"provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer"}
    fields["allowedTopologies"] = [{"matchLabelExpressions": [{"key": HOSTNAME, "values": [name]}]} for name in nodes]
    team.api.create(resource("storage.k8s.io/v1", "StorageClass", team.name, **fields))


def create_volume(team, name, nodes, size="2Gi", mode="ReadWriteOnce", **spec):
    term = {"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": nodes}]}
    spec |= {"storageClassName": team.name, "accessModes": [mode], "capacity": {"storage": size}}
    spec |= {"local": {"path": f"/mnt/{name}"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}
    team.api.create(resource("v1", "PersistentVolume", f"{team.name}.{name}", spec=spec))


def request(team, mode="ReadWriteOnce"):
    return {"storageClassName": team.name, "accessModes": [mode], "resources": {"requests": {"storage": "2Gi"}}}


def shared(team, mode):
    team.create(resource("v1", "PersistentVolumeClaim", "data", spec=request(team, mode)))
    return [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]


def ephemeral(team):
    return [{"name": "data", "ephemeral": {"volumeClaimTemplate": {"spec": request(team)}}}]


def claims(team):
    return team.api.list("v1", "PersistentVolumeClaim", team.name)


def node_of(claim):
    return claim["metadata"].get("annotations", {}).get(SELECTED)


def selected(team, count):
    wait(f"{count} claims with a node", lambda: len(list(filter(node_of, claims(team)))) == count)
    return claims(team)


def provision(team, claim, nodes=None):
    reference = {key: claim["metadata"][key] for key in ("namespace", "name", "uid")}
    (mode,) = claim["spec"]["accessModes"]
    create_volume(team, reference["name"], nodes or [node_of(claim)], mode=mode, claimRef=reference)


def bound_nodes(team, count, prefix=""):
    """Returns the nodes in the order of the pods' names, which is also the order of their ephemeral claims."""
    wait(f"{count} bindings", lambda: len(team.bound(prefix)) == count)
    return [bound["spec"]["nodeName"] for bound in team.bound(prefix)]


def test_gang_is_bound_when_all_its_volumes_are_provisioned(team):
    """The pods would exceed the limit of 16 roles if each had a class."""
    create_class(team, nodes=["n2", "n3", "n4"])
    team.create(job("train", 20, template(volumes=ephemeral(team))))
    *early, last = selected(team, 20)
    for claim in early:
        provision(team, claim)
    team.waiting("train", last["metadata"]["name"])
    provision(team, last)
    nodes = bound_nodes(team, 20)
    assert nodes == [node_of(claim) for claim in claims(team)] and "n1" not in nodes


def test_suspended_job_is_placed_where_its_volumes_can_be(team):
    create_class(team, STATIC)
    train = job("train", 1, template(volumes=ephemeral(team)), suspend=True, activeDeadlineSeconds=600)
    team.create(labeled(train, {f"{KUEUE}/queue-name": "default"}))
    wait("the reason", lambda: "volumes of class" in str(team.events("train", "Pending")))
    assert not team.pods()
    create_volume(team, "only", ["n3"])
    assert bound_nodes(team, 1) == ["n3"]


def test_gang_takes_the_smallest_local_volumes_that_fit(team):
    create_class(team, STATIC)
    for name in ("n1-1", "n2-9", "n2-3", "n3-2", "n4-2"):
        create_volume(team, name, [name[:2]], f"{name[3:]}Gi")
    team.create(job("train", 3, template(volumes=ephemeral(team))))
    nodes = bound_nodes(team, 3)
    volumes = [claim["spec"]["volumeName"].split(".")[1] for claim in claims(team)]
    assert sorted(zip(nodes, volumes, strict=True)) == [("n2", "n2-3"), ("n3", "n3-2"), ("n4", "n4-2")]
    team.create(job("wide", 2, template(volumes=ephemeral(team))))
    team.waiting("wide", "insufficient ReadWriteOnce volumes")
    team.create(pod("last", volumes=ephemeral(team)))
    assert bound_nodes(team, 1, "last") == ["n2"]


@pytest.mark.parametrize("is_filler", [False, True])
def test_pod_leaves_a_node_that_the_provisioner_rejects(team, is_filler):
    create_class(team)
    pods = template(8, volumes=ephemeral(team))
    team.create(labeled(deployment("serve", 2, pods), FILLER) if is_filler else job("train", 2, pods))
    kept, rejected = selected(team, 2)
    provision(team, kept)
    team.api.patch(rejected, {"metadata": {"annotations": {SELECTED: None}}})
    _, moved = selected(team, 2)
    assert node_of(moved) != node_of(rejected)
    provision(team, moved)
    assert bound_nodes(team, 2) == [node_of(kept), node_of(moved)]


def test_gang_moves_to_the_nodes_that_reach_its_shared_volume(team):
    create_class(team)
    team.create(job("train", 2, template(8, volumes=shared(team, "ReadWriteMany"))))
    (claim,) = selected(team, 1)
    idle = lambda name: all(gpu["state"] == "idle" for gpu in team.rowen.get(f"nodes/{name}")["gpus"])
    zone = [node_of(claim), next(filter(idle, test_placement.NODES))]
    provision(team, claim, zone)
    assert sorted(bound_nodes(team, 2)) == sorted(zone)


@pytest.mark.parametrize("sizes", [(3, 3), (2, 4)])
def test_read_write_once_keeps_pods_on_one_node(team, sizes):
    create_class(team, STATIC)
    create_volume(team, "disk", test_placement.NODES)
    volumes = shared(team, "ReadWriteOnce")
    halves = [team.create(pod(name, 4, nodeSelector={HOSTNAME: name})) for name in test_placement.NODES]
    bound_nodes(team, 4)
    for number, gpus in enumerate(sizes):
        team.create(pod(f"train-{number}", gpus, volumes=volumes, **kueue_group("train", 2)))
    team.create(job("wide", 2, template(8, volumes=volumes)))
    team.waiting("wide", "no node has 16 GPUs")
    team.waiting("train", "job")
    team.api.delete(halves[2], gracePeriodSeconds=0)
    assert bound_nodes(team, 2, "train") == ["n3", "n3"]
    team.create(pod("large", 4, volumes=volumes))
    team.waiting("large", "in use on n3")


def test_read_write_once_pod_admits_one_pod_at_a_time(team, rowen):
    create_class(team)
    volumes = shared(team, "ReadWriteOncePod")
    with rowen.kube.frozen():
        pods = {name: team.create(pod(name, volumes=volumes)) for name in "ab"}
    provision(team, *selected(team, 1))
    (first,) = wait("a binding", team.bound)
    (second,) = set(pods) - {first["metadata"]["name"]}
    team.create(job("gang", 2, template(volumes=volumes)))
    team.waiting("gang", "cannot share")
    team.waiting(second, "ReadWriteOncePod")
    wait("only one job to hold a GPU", lambda: [one["state"] for one in rowen.jobs()].count("running") == 1, 10)
    team.api.delete(first, gracePeriodSeconds=0)
    assert bound_nodes(team, 1, second) == [first["spec"]["nodeName"]]
