"""Checks that unchanged Jobs survive preemptions, failures, quotas and edits, with the real Job controller."""

import time

import pytest
from manifests import FILLER, GPU, HIGH, KUEUE, container, deployment, job, kueue_group, labeled, pod, template
from programs import wait

from api import condition, resource

NAMESPACES = [{"match": "impatient", "replacement_seconds": 2}]


def is_suspended(team, item):
    return team.api.get(item)["spec"]["suspend"]


def reason(team, item):
    return team.api.get(item)["metadata"].get("annotations", {}).get("rowen.dev/reason", "")


def job_of(team, name):
    return wait(f"the job of {name}", lambda: [one for one in team.rowen.jobs() if one["spec"]["name"] == f"{team.name}.{name}"])[0]


def limit_gpus(team, count):
    team.limit(f"requests.{GPU}", count)


def test_job_of_eight_completes_after_ten_preemptions(team, api):
    train = team.start(job("train", 8, template(grace_s=30)), 8)
    first = team.job_ids("train")
    for number in range(10):
        team.start(pod(f"urgent{number}", labels=HIGH))
        assert is_suspended(team, train)
        team.journal.finish(f"urgent{number}")
        team.journal.started("train", 8 * (number + 2))
    assert team.job_ids("train") == first
    team.journal.finish("train")
    team.succeeded(train)
    assert not api.get(train)["status"].get("failed")


def test_pod_that_is_preempted_alone_costs_no_retry(team, api):
    sweep = team.start(labeled(job("sweep", 2, template(4), backoffLimit=0), {"rowen.dev/gang": "false"}), 2)
    team.start(pod("urgent", 4, labels=HIGH))
    assert len(team.journal.alive("sweep")) == 1
    team.journal.finish("urgent")
    team.journal.started("sweep", 3)
    team.journal.finish("sweep")
    team.succeeded(sweep)


@pytest.mark.parametrize("suspend", [False, True])
def test_waiting_does_not_use_up_a_deadline(team, suspend):
    team.start(pod("first", 8))
    train = job("train", 1, template(), activeDeadlineSeconds=20, suspend=suspend)
    train = team.create(labeled(train, {f"{KUEUE}/queue-name": "default"}))
    queued = job_of(team, "train")["id"]
    time.sleep(22)
    assert f"job {queued}" in reason(team, train)
    assert not team.pods("train")
    team.journal.finish("first")
    team.journal.started("train")
    assert team.job("train")["id"] == queued
    team.journal.finish("train")
    team.succeeded(train)


def test_gangs_take_turns_within_a_quota(team):
    limit_gpus(team, 3)
    team.start(job("first", 2, template()), 2)
    later = [team.create(job(name, 2, template())) for name in ("later-a", "later-b")]
    wait("both to wait", lambda: all("ResourceQuota gpus" in reason(team, one) for one in later))
    team.start(job("small", 1, template()))
    for count in (2, 4):
        team.journal.finish("")
        team.journal.started("later", count)
    team.journal.finish("")
    for one in later:
        team.succeeded(one)


@pytest.mark.parametrize("limit", ["cluster", "quota", "queue"])
def test_job_that_can_never_start_whole_starts_as_it_fits(new_team, rowen, limit):
    team = new_team()
    if limit == "quota":
        limit_gpus(team, 4)
    rowen.run("queue", "set", "research", "--limit", 4 if limit == "queue" else 64)
    pods = template(4 if limit == "cluster" else 2, {"rowen.dev/queue": "research"})
    sweep = team.start(job("sweep", 3, pods), 2)
    assert team.events("sweep", "Split")
    team.journal.finish("sweep")
    team.journal.started("sweep", 3)
    team.journal.finish("sweep")
    team.succeeded(sweep)


def test_sweep_yields_its_quota_to_a_higher_priority(team):
    limit_gpus(team, 2)
    team.start(labeled(job("sweep", 3, template(), completions=50), {"rowen.dev/gang": "false"}), 2)
    urgent = team.create(job("urgent", 2, template(labels=HIGH)))
    wait("it to wait", lambda: "ResourceQuota" in reason(team, urgent))
    team.journal.finish("sweep")
    team.journal.started("urgent", 2)
    assert len(team.journal.runs("sweep")) == 2


def test_next_pods_of_a_sweep_wait_for_their_turn(team):
    team.start(labeled(job("sweep", 2, template(4), completions=50), {}, {f"{KUEUE}/job-min-parallelism": "2"}), 2)
    team.create(pod("older", 8))
    job_of(team, "older")
    team.journal.finish("sweep")
    assert team.journal.started("", 3)[2].name.startswith("older")


def test_jobs_that_cannot_start_hold_no_quota(team):
    limit_gpus(team, 1)
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "absent"}}]
    for name, pods, word in [("a", template(volumes=volumes), "absent"), ("b", template(limits={"cpu": 999}), "never")]:
        stuck = team.create(job(name, 1, pods))
        wait("it to be suspended", lambda stuck=stuck, word=word: word in reason(team, stuck))
    team.start(labeled(job("valid", 1, template(), suspend=True), {f"{KUEUE}/queue-name": "default"}))


def test_pod_over_a_device_quota_is_not_placed(team, rowen):
    team.limit_devices(1)
    team.start(pod("first"))
    team.create(pod("second"))
    team.waiting("second", "ResourceQuota gpus has left")
    assert len(rowen.jobs()) == 1
    team.journal.finish("first")
    team.journal.started("second")


def test_resumed_job_fails_at_its_deadline(team, api):
    train = job("train", 1, template(), activeDeadlineSeconds=5, suspend=True)
    train = team.create(labeled(train, {f"{KUEUE}/queue-name": "default"}))
    assert wait("the Job to fail", lambda: condition(api.get(train), "Failed"))["reason"] == "DeadlineExceeded"


def test_finished_pod_releases_its_gpus(team, rowen):
    train = team.start(job("train", 2, template(4), completionMode="Indexed"), 2)
    team.journal.finish("train-0")
    team.start(pod("next", 4))
    assert team.journal.alive("train-1")
    team.journal.finish("train")
    team.succeeded(train)
    wait("the job to complete", lambda: team.job("train")["state"] == "completed")


@pytest.mark.parametrize(("namespace", "successor"), [(None, "train"), ("impatient", "younger")])
def test_failed_gang_keeps_its_gpus_for_a_limited_time(new_team, namespace, successor):
    team = new_team(namespace)
    team.start(job("train", 1, template(8)))
    team.create(pod("younger", 8))
    job_of(team, "younger")
    team.journal.finish("train", 1)
    assert team.journal.started("", 2)[1].name.startswith(successor)
    team.journal.finish("younger")
    team.journal.started("train", 2)
    assert len(team.job_ids("train")) == 1


def test_gang_that_never_becomes_ready_gives_its_gpus_back(team, api):
    missing = container(8, image="localhost/missing:test", imagePullPolicy="Never")
    train = team.create(job("train", 1, template(containers=[missing], labels={"rowen.dev/ready-timeout-seconds": "8"})))
    wait("the pod to be bound", team.bound)
    team.start(pod("next", 8))
    wait("the cause", lambda: "ErrImageNeverPull" in reason(team, train))
    assert not condition(api.get(train), "Failed")


def test_edit_costs_the_place_only_if_the_job_grows(team, api):
    team.start(pod("first", 8))
    train = team.create(job("train", 2, template(), completions=3))
    queued = job_of(team, "train")["id"]
    api.patch(train, {"metadata": {"labels": {"rowen.dev/time-limit-seconds": "600"}}, "spec": {"parallelism": 1}})
    wait("the job to shrink", lambda: job_of(team, "train")["spec"]["workers"] == 1)
    assert job_of(team, "train")["id"] == queued
    api.patch(train, {"spec": {"parallelism": 3}})
    wait("the job to grow", lambda: job_of(team, "train")["spec"]["workers"] == 3)
    assert job_of(team, "train")["id"] != queued


def test_pod_group_is_a_gang_beside_its_earlier_run(team):
    for name in ("old-a", "old-b"):
        team.create(pod(name, **kueue_group("group", 2)))
    team.journal.started("old", 2)
    team.journal.finish("old")
    wait("the job to end", lambda: not team.rowen.jobs())
    team.create(pod("new-a", **kueue_group("group", 2)))
    team.waiting("new", "1 of 2")


@pytest.mark.parametrize(("kept", "other"), [("chat", "embed"), ("embed", "chat")])
def test_preemption_prefers_fillers_without_a_disruption_budget(team, api, kept, other):
    for name in ("chat", "embed"):
        team.start(deployment(name, 1, template(4, FILLER)))
    spec = {"minAvailable": 1, "selector": {"matchLabels": {"app": kept}}}
    budget = team.create(resource("policy/v1", "PodDisruptionBudget", "budget", spec=spec))
    wait("the budget to apply", lambda: api.get(budget)["status"].get("currentHealthy"))
    team.start(pod("train", 4))
    assert team.journal.alive(kept)
    assert not team.journal.alive(other)


def test_pod_with_a_tolerance_outlasts_the_heartbeat_timeout(team, rowen):
    rowen.run("queue", "set", "default", "--max-tolerance", "5m")
    team.start(pod("plain"))
    team.start(pod("tolerant", labels={"rowen.dev/tolerance-seconds": "120"}))
    with rowen.agent.frozen():
        wait("the other pod to stop", lambda: not team.journal.alive("plain"))
        wait("the node to be lost", lambda: rowen.node()["state"] != "up")
    wait("the node to return", lambda: rowen.node()["state"] == "up")
    assert team.journal.alive("tolerant")
