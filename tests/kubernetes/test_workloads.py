"""Checks each kind of workload, and the settings in docs/reference/kubernetes.md.

The controllers of JobSet, LeaderWorkerSet, Kubeflow and KubeRay do not run. Their tests use the minimal definitions in
operators.py, and create the objects that the controllers' source code creates.
"""

import re

import operators
import pytest
from cluster import NODE
from manifests import (
    FILLER,
    KUEUE,
    claim_template,
    claiming_pod,
    container,
    deployment,
    job,
    kueue_group,
    labeled,
    owned,
    pod,
    template,
)
from operators import create_jobs, custom, member_of, pod_group, replicated_job
from programs import wait

from api import condition


def sizes(runs):
    return sorted(len(run.gpus) for run in runs)


def test_two_jobs_of_six_run_in_turn(team):
    first = team.start(job("first", 6, template()), 6)
    second = team.create(job("second", 6, template()))
    team.waiting("second")
    assert team.job("first")["spec"]["name"] == f"{team.name}.first"
    team.journal.finish("first")
    runs = team.journal.started("second", 6)
    assert sizes(runs) == [1] * 6
    assert min(run.first_s for run in runs) >= max(run.last_s for run in team.journal.runs("first"))
    team.journal.finish("second")
    team.succeeded(first)
    team.succeeded(second)
    wait("both jobs to complete", lambda: team.job("first")["state"] == team.job("second")["state"] == "completed")


def test_kube_scheduler_binds_six_and_two(team, kubernetes, api):
    """The Node advertises these GPUs as it would for a device plugin."""
    api.patch(kubernetes.node(), {"status": {"capacity": {"example.com/gpu": "8"}}}, "status")
    wait("the kubelet to count the GPUs", lambda: "example.com/gpu" in kubernetes.node()["status"]["allocatable"])
    pods = template(0, limits={"example.com/gpu": 1}, schedulerName="default-scheduler")
    team.start(job("first", 6, pods), 6)
    team.start(job("second", 6, pods), 2)
    wait("four pods to be rejected", lambda: len(team.events("second", "FailedScheduling")) >= 4)
    assert (len(team.bound("first")), len(team.bound("second"))) == (6, 2)


@pytest.mark.parametrize("code", [0, 1])
def test_next_pod_of_a_job_takes_over_the_gpus(team, code):
    train = team.start(job("train", 2, template(2), completions=3 if code == 0 else 2), 2)
    ended = team.journal.runs()[0]
    team.journal.finish(ended.name, code)
    assert team.journal.started("train", 3)[2].gpus == ended.gpus
    assert len(team.job_ids()) == 1
    team.journal.finish("train")
    team.succeeded(train)


def test_failed_pod_fails_its_job(team):
    team.start(pod("train"))
    team.journal.finish("train", 3)
    wait("the job to fail", lambda: team.job()["state"] == "failed")


def test_each_pod_of_a_deployment_is_a_job(team, rowen, api):
    serve = team.start(deployment("serve", 3, template(3)), 2)
    wait("the third job", lambda: len(rowen.jobs()) == 3)
    assert len(team.job_ids()) == 2
    api.patch(serve, {"spec": {"replicas": 1}})
    wait("one job to remain", lambda: len(rowen.jobs()) == 1 and rowen.idle_gpus() == 5)
    assert sizes(team.journal.alive()) == [3]


def test_filler_is_preempted_returns_and_scales_down(team, rowen, api):
    serve = team.start(labeled(deployment("serve", 5, template(2, ticks=10)), FILLER), 4)
    assert not rowen.jobs()
    (filler,) = rowen.fillers()
    assert filler["spec"]["value_micros_per_gpu_hour"] == 1_500_000
    assert all("rowen.dev/filler" in bound["metadata"]["annotations"] for bound in team.bound())

    team.start(pod("train", 4))
    assert len(team.journal.alive("serve")) == 2
    assert sum(run.sigterm_s is not None for run in team.journal.runs("serve")) == 2
    team.journal.finish("train")
    team.journal.started("serve", 6)

    api.patch(serve, {"spec": {"replicas": 1}})
    wait("one instance to remain", lambda: rowen.idle_gpus() == 6 and len(team.pods("serve")) == 1)
    assert len(team.journal.alive("serve")) == 1
    assert len(team.journal.runs("serve")) == 6, "Rowen stopped the pod that the ReplicaSet kept"


def test_job_set_keeps_gpus_for_dependent_jobs(team, rowen):
    entries = [replicated_job("head", 1, 1, template(0)), replicated_job("work", 2, 2, template(2), head="Ready")]
    job_set = team.create(custom("JobSet", "train", replicatedJobs=entries))
    create_jobs(team, job_set, "head")
    team.journal.started("train-head")
    assert rowen.idle_gpus() == 0
    team.create(pod("other"))
    team.waiting("other")
    create_jobs(team, job_set, "work")
    assert sizes(team.journal.started("train", 5)) == [0, 2, 2, 2, 2]
    assert team.job("train")["spec"]["name"] == f"{team.name}.train"
    team.journal.finish("train")
    team.journal.started("other")


def test_train_job_takes_gpus_only_after_its_initializer(team, rowen):
    """The PodGroup counts the initializer and the trainers, although they never run together."""
    owner = team.create(custom("TrainJob", "train"))
    team.create(pod_group(owner, 3))
    entries = [
        replicated_job("data", 1, 1, template(0, member_of(owner))),
        replicated_job("node", 1, 2, template(4, member_of(owner)), data="Complete"),
    ]
    job_set = team.create(owned(custom("JobSet", "train", replicatedJobs=entries), owner))
    (initializer,) = create_jobs(team, job_set, "data")
    team.journal.started("train-data")
    assert rowen.idle_gpus() == 8
    team.journal.finish("train-data")
    team.succeeded(initializer)
    create_jobs(team, job_set, "node")
    assert sizes(team.journal.started("train-node", 2)) == [4, 4]
    assert team.job("train-node")["id"] != team.job("train-data")["id"]


def test_leader_worker_set_keeps_gpus_until_the_leader_is_ready(team, rowen, api):
    templates = {"size": 3, "leaderTemplate": template(1), "workerTemplate": template(3)}
    spec = {"replicas": 1, "startupPolicy": "LeaderReady", "leaderWorkerTemplate": templates}
    lws = team.create(custom("LeaderWorkerSet", "serve", **spec))
    operators.create_leader(team, lws)
    team.journal.started("serve")
    assert rowen.idle_gpus() == 1
    (leader,) = team.pods()
    operators.create_workers(team, lws, leader)
    assert sizes(team.journal.started("serve", 3)) == [1, 3, 3]
    assert len(team.job_ids()) == 1

    # The controller restarts a group like this. The new pods have the same names and the same group key.
    api.delete(leader, propagationPolicy="Foreground")
    team.journal.started("serve", 4)
    operators.create_workers(team, lws, api.get(leader))
    team.journal.started("serve", 6)
    assert sizes(team.journal.alive()) == [1, 3, 3]
    assert len(team.job_ids()) == 1


def test_pytorch_job_waits_for_all_members(team):
    owner = team.create(labeled(custom("PyTorchJob", "train"), {"rowen.dev/queue": "research"}))
    team.create(pod_group(owner, 3))

    def create(role, index):
        labels = {"training.kubeflow.org/replica-type": role, "training.kubeflow.org/replica-index": str(index)}
        team.create(owned(pod(f"train-{role}-{index}", 2, labels=member_of(owner) | labels), owner))

    create("master", 0)
    create("worker", 0)
    team.waiting("train")
    create("worker", 1)
    assert sizes(team.journal.started("train", 3)) == [2, 2, 2]
    assert team.job()["spec"]["queue"] == "research"


def test_mpi_job_includes_the_pod_of_its_launcher_job(team):
    owner = team.create(custom("MPIJob", "train"))
    team.create(pod_group(owner, 3))
    for index in range(2):
        team.create(owned(pod(f"train-worker-{index}", 4, labels=member_of(owner)), owner))
    team.create(owned(job("train-launcher", 1, template(0, member_of(owner))), owner))
    assert sizes(team.journal.started("train", 3)) == [0, 4, 4]
    assert len(team.job_ids()) == 1


def test_ray_cluster_starts_together_and_grows_by_single_pods(team):
    owner = team.create(custom("RayCluster", "ray"))
    team.create(pod_group(owner, 3))

    def create(name, gpus):
        labels = member_of(owner) | {"ray.io/cluster": "ray", "ray.io/node-type": "worker" if gpus else "head"}
        spec = {"schedulerName": operators.KUBERAY_SCHEDULER, "restartPolicy": "Always"}
        team.create(owned(pod(name, gpus, labels=labels, **spec), owner))

    team.start(pod("other", 6))
    for name, gpus in (("ray-head", 0), ("ray-worker-b", 2), ("ray-worker-c", 2)):
        create(name, gpus)
    team.waiting("ray")
    team.journal.finish("other")
    team.journal.started("ray", 3)
    assert len(team.job("ray")["spec"]["roles"]) == 2
    create("ray-worker-a", 2)
    team.journal.started("ray", 4)
    assert sizes(team.journal.alive("ray")) == [0, 2, 2, 2]
    assert len(team.job_ids("ray")) == 2


def test_claim_template(team):
    team.create(claim_template("three", 3))
    team.start(claiming_pod("train", "three"))
    (run,) = team.journal.runs()
    assert len(run.gpus) == 3 and run.gpus == set(team.job()["tasks"][0]["gpus"])


def test_containers_have_separate_gpus_and_reuse_those_of_init_containers(team, rowen):
    containers = [container(1, "one"), container(0, "none"), container(2, "two")]
    team.start(pod("train", initContainers=[container(2, "init")], containers=containers))
    team.journal.finish("train.init")
    found = {run.name: len(run.gpus) for run in team.journal.started("train", 4)}
    assert found == {"train.init": 2, "train.one": 1, "train.none": 0, "train.two": 2}
    assert rowen.idle_gpus() == 5


def test_namespace_rule_limits_what_a_pod_can_choose(new_team, rowen):
    rowen.run("queue", "set", "team-vision", "--tenant", "team-vision", "--limit", "2")
    vision, stranger = new_team("team-vision"), new_team("stranger")
    vision.start(pod("train", 2, priorityClassName="high"))
    spec = vision.job()["spec"]
    assert (spec["tenant"], spec["queue"], spec["priority"]) == ("team-vision", "team-vision", 30)

    vision.create(pod("excess"))
    vision.create(pod("elsewhere", labels={"rowen.dev/queue": "research"}))
    vision.create(labeled(deployment("serve", 1, template()), FILLER))
    stranger.create(pod("train"))
    vision.waiting("excess", "limit")
    vision.waiting("elsewhere", "research")
    vision.waiting("serve", "filler")
    stranger.waiting("train", "namespace")


def test_guarantee_reclaims_gpus_from_pods(team, rowen):
    rowen.run("queue", "set", "research", "--guarantee", "4")
    try:
        team.start(pod("borrower", 8, priorityClassName="high"))
        assert team.job()["spec"]["priority"] == 80
        team.start(pod("owner", 4, labels={"rowen.dev/queue": "research"}))
        wait("the borrower's job to end", lambda: not team.pods("borrower") and len(rowen.jobs()) == 1)
    finally:
        rowen.run("queue", "set", "research", "--guarantee", "0")


def test_kueue_job_is_resumed_with_its_settings(team, rowen, api):
    settings = {"queue-name": "user-queue", "priority-class": "high", "max-exec-time-seconds": "600"}
    labels = {f"{KUEUE}/{key}": value for key, value in settings.items()}
    pods = template(annotations={f"{KUEUE}/podset-required-topology": "example.com/block"})
    train = team.start(labeled(job("train", 2, pods, suspend=True), labels), 2)
    spec = team.job()["spec"]
    assert (spec["queue"], spec["priority"], spec["time_limit_ms"]) == ("research", 80, 600_000)
    assert spec["required_level"] == "block"

    api.patch(train, {"spec": {"suspend": True}})
    wait("the GPUs to be released", lambda: rowen.idle_gpus() == 8)
    assert api.get(train)["spec"]["suspend"], "a Job that its user suspended was resumed"


def test_kueue_pod_group(team):
    group = kueue_group("train", 2)
    team.create(pod("train-a", **group))
    team.waiting("train")
    team.create(pod("train-b", **group))
    team.journal.started("train", 2)
    assert len(team.job_ids()) == 1


def test_describe_shows_the_expected_start_and_short_pods_backfill(team, kubernetes):
    team.start(pod("first", 6, activeDeadlineSeconds=3600))
    team.create(pod("large", 8))
    team.waiting("large", "expected")
    description = kubernetes.kubectl("describe", "pod", "large", "--namespace", team.name)
    assert re.search(r"FailedScheduling.*expected.*\d\d:\d\d", description, re.IGNORECASE), description
    team.create(pod("long", 2, labels={"rowen.dev/time-limit-seconds": "7200"}))
    team.waiting("long")
    team.start(pod("short", 2, labels={"rowen.dev/time-limit-seconds": "600"}))


def test_time_limit_and_cancel_delete_pods(team, rowen):
    team.start(pod("canceled"))
    team.start(pod("limited", annotations={"rowen.dev/time-limit-seconds": "10"}))
    rowen.run("cancel", team.job("canceled")["id"])
    wait("the pods and jobs to end", lambda: not team.pods() and not rowen.jobs())
    assert all(run.sigterm_s for run in team.journal.runs())


def test_kubectl_cordon_holds_back_pods_and_slurm_jobs(team, rowen, kubernetes):
    team.start(pod("earlier"))
    kubernetes.kubectl("cordon", NODE)
    try:
        wait("Rowen to cordon the node", lambda: rowen.node()["duty"] == "cordoned")
        team.sbatch("later-slurm", 1)
        team.create(pod("later-pod"))
        team.waiting("later-pod")
        assert [run.name for run in team.journal.alive()] == ["earlier.main"]
    finally:
        kubernetes.kubectl("uncordon", NODE)
    team.journal.started("later", 2)


def test_taint_holds_back_only_pods_without_a_toleration(team, kubernetes):
    kubernetes.kubectl("taint", "node", NODE, "dedicated=gpu:NoSchedule")
    try:
        team.start(pod("tolerant", tolerations=[{"key": "dedicated", "value": "gpu"}]))
        team.create(pod("plain"))
        team.sbatch("slurm", 1)
        team.journal.started("slurm")
        team.waiting("plain", "taint")
    finally:
        kubernetes.kubectl("taint", "node", NODE, "dedicated-")
    team.journal.started("plain")


def test_rowen_drain_stops_pods_and_is_visible_on_the_node(team, rowen, kubernetes):
    unavailable = lambda: condition(kubernetes.node(), "RowenUnavailable")
    team.start(deployment("serve", 1, template()))
    rowen.run("node", "drain", NODE, "--reason", "loose cable")
    try:
        wait("the condition", lambda: "loose cable" in unavailable().get("message", ""))
        assert unavailable()["status"] == "True"
        wait("the node to be drained", lambda: rowen.node()["duty"] == "drained" and not team.bound())
        assert not team.journal.alive()
    finally:
        rowen.run("node", "undrain", NODE)
    wait("the condition to clear", lambda: unavailable().get("status") != "True")
    team.journal.started("serve", 2)


def test_pods_are_billed_and_have_goodput(new_team, rowen):
    rowen.run("queue", "set", "market")
    rowen.run("market", "set", "--queue", "market")
    # At this price, a GPU costs one millionth of a dollar per millisecond.
    rowen.run("price", "set", "H100", "--kind", "on-demand", "--per-gpu-hour", "3.60")
    rowen.run("buyer", "set", "acme", "--credit", "1000")
    team = new_team("buyer")
    team.start(job("train", 2, template(2)), 2)
    wait("three seconds of work", lambda: all(run.last_s > run.first_s + 3 for run in team.journal.runs()))
    team.journal.finish("train")
    wait("the job to complete", lambda: team.job()["state"] == "completed")

    used_gpu_ms = sum((run.last_s - run.first_s) * len(run.gpus) * 1000 for run in team.journal.runs())
    ended = team.job()
    assert used_gpu_ms <= ended["goodput"]["productive_gpu_ms"] <= ended["gpu_ms"] <= used_gpu_ms + 4 * 15_000
    assert ended["goodput"]["lost_gpu_ms"] == 0
    billed = lambda: rowen.json("invoice", "--tenant", "acme")["total_micros"]
    wait("the invoice to match the job's GPU time", lambda: billed() == ended["gpu_ms"], pause_s=1)
