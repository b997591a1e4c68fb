"""Checks pods together with Rowen's job commands, health checks and sales, and with Kubernetes' quotas and policies."""

import pytest
from cluster import NODE
from manifests import (
    FILLER,
    GPU,
    IGNORE_DISRUPTIONS,
    LOW,
    container,
    deployment,
    job,
    kueue_group,
    labeled,
    owned,
    pod,
    template,
)
from programs import wait

from api import ApiError, condition, path_of, resource

ADMISSION = "admissionregistration.k8s.io/v1"
NAMESPACES = [
    {"match": "buyer-unbilled", "tenant": "acme", "filler_value": 1.5},
    {"match": "buyer-leased", "tenant": "acme", "queues": ["@leased"]},
]


def test_requeued_job_keeps_its_id_although_gpus_are_free(team, rowen):
    team.start(job("train", 1, template(), podFailurePolicy=IGNORE_DISRUPTIONS))
    earlier = team.job_ids()
    rowen.run("job", "requeue", *earlier)
    team.journal.started("train", 2)
    assert team.job_ids() == earlier


def test_time_limit_and_cancel_suspend_a_job(team, rowen, api):
    limited = team.create(labeled(job("limited", 1, template()), {"rowen.dev/time-limit-seconds": "8"}))
    canceled = team.start(job("canceled", 1, template()))
    rowen.run("cancel", *team.job_ids("canceled"))
    wait("both Jobs to be suspended", lambda: all(api.get(item)["spec"]["suspend"] for item in (limited, canceled)), 30)
    wait("the pods and jobs to end", lambda: not team.pods() and not rowen.jobs())


def test_signals_and_reruns_are_rejected(team, rowen):
    team.start(pod("train"))
    with pytest.raises(AssertionError, match="pod|Kubernetes"):
        rowen.run("job", "signal", *team.job_ids(), "KILL")
    team.journal.finish("train")
    wait("the job to complete", lambda: team.job()["state"] == "completed")
    with pytest.raises(AssertionError, match="pod|Kubernetes"):
        rowen.run("job", "requeue", *team.job_ids())


def test_hold_survives_an_edit_of_the_pod(team, rowen, api):
    team.start(pod("other", 8))
    held = team.create(pod("held"))
    wait("the job", lambda: len(rowen.jobs()) == 2)
    rowen.run("job", "hold", f"{team.name}.held")
    api.patch(held, {"metadata": {"labels": {"rowen.dev/time-limit-seconds": "600"}}})
    team.journal.finish("other")
    team.start(pod("later"))
    team.waiting("held", "hold")
    rowen.run("job", "release", f"{team.name}.held")
    team.journal.started("held")
    assert team.job("held")["spec"]["time_limit_ms"] == 600_000


def test_kubernetes_cordon_is_restored_after_undrain(rowen, kubernetes):
    kubernetes.kubectl("cordon", NODE)
    try:
        wait("the cordon", lambda: rowen.node()["duty"] == "cordoned")
        rowen.run("node", "undrain", NODE)
        wait("the cordon to return", lambda: rowen.node()["duty"] == "cordoned", 15)
    finally:
        kubernetes.kubectl("uncordon", NODE)
    wait("the cordon to end", lambda: rowen.node()["duty"] == "in service")


def test_gang_without_gpus_starts_on_an_idle_gpu_node(team):
    team.start(job("prepare", 2, template(0, limits={"cpu": "1"})), 2)


def test_node_with_the_resource_of_a_device_plugin_is_rejected(team, kubernetes, api):
    """A removed plugin leaves a count of 0, with which the kubelet would fail the pod."""
    advertise = lambda count: {"status": {"capacity": {GPU: count}, "allocatable": {GPU: count}}}
    api.patch(kubernetes.node(), advertise("0"), "status")
    try:
        team.start(pod("probe", 0, schedulerName="default-scheduler"))
        team.create(pod("train"))
        team.waiting("train", GPU)
    finally:
        api.patch(kubernetes.node(), advertise(None), "status")
    team.journal.started("train")


def test_gang_is_stopped_if_one_binding_is_rejected(team, rowen, api):
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods/binding"]}
    validation = {"expression": "object.metadata.name != 'gang-denied'", "message": "denied by the site"}
    spec = {"matchConstraints": {"resourceRules": [rule]}, "validations": [validation]}
    api.create(resource(ADMISSION, "ValidatingAdmissionPolicy", "deny", spec=spec))
    spec = {"policyName": "deny", "validationActions": ["Deny"]}
    api.create(resource(ADMISSION, "ValidatingAdmissionPolicyBinding", "deny", spec=spec))
    denied = team.create(pod("gang-denied", **kueue_group("gang", 2)))

    def is_enforced():
        binding = resource("v1", "Binding", "gang-denied", target={"name": NODE})
        try:
            api.request("POST", f"{path_of(denied)}/binding?dryRun=All", binding)
        except ApiError as error:
            return validation["message"] in str(error)

    wait("the policy to apply", is_enforced)
    team.create(pod("gang-allowed", **kueue_group("gang", 2)))
    team.waiting("gang-denied", validation["message"])
    wait("the gang to stop", lambda: rowen.idle_gpus() == 8 and not team.bound(), 30)
    wait("the job to end, after its minute of waiting for a new pod", lambda: not rowen.jobs(), 75)


def test_gang_that_exceeds_a_quota_releases_its_claims(team, rowen):
    team.limit_claims(1)
    for name in ("large-a", "large-b"):
        team.create(pod(name, **kueue_group("large", 2)))
    team.waiting("large", "quota")
    wait("the GPUs to be released", lambda: rowen.idle_gpus() == 8)
    team.start(pod("small"))


def test_completed_pods_do_not_count_toward_a_quota(team):
    team.limit_devices(1)
    team.succeeded(team.create(job("steps", 1, template(containers=[container(command=["true"])]), completions=3)))


def test_gpus_of_an_init_container_count_once_toward_a_quota(team):
    team.limit_devices(4)
    team.start(pod("train", 4, initContainers=[container(4, "init")]))
    team.journal.finish("train.init")
    assert [len(run.gpus) for run in team.journal.started("train", 2)] == [4, 4]


def test_buyer_cannot_run_unbilled_pods(new_team, rowen):
    rowen.run("buyer", "set", "acme", "--credit", "1000")
    team = new_team("buyer-unbilled")
    team.create(pod("train"))
    team.create(labeled(deployment("serve", 1, template()), FILLER))
    team.waiting("train")
    team.waiting("serve")


def test_only_the_buyers_pods_use_its_lease(new_team, rowen):
    rowen.run("buyer", "set", "acme", "--credit", "1000")
    rowen.run("price", "set", "H100", "--kind", "on-demand", "--per-gpu-hour", "3.60")
    buyer, other = new_team("buyer-leased"), new_team()
    quote = rowen.json("quote", "--gpus", 8, "--for", "1h", "--kind", "on-demand")
    rowen.run("lease", "buy", quote["quote"]["body"]["quote"], "--tenant", "acme")
    taints = lambda: [taint["key"] for taint in rowen.kubernetes.node()["spec"].get("taints", [])]
    try:
        wait("the taint", lambda: taints() == ["rowen.dev/leased"])
        other.create(pod("web", 0, schedulerName="default-scheduler"))
        other.waiting("web", "taint")
        other.create(pod("train"))
        buyer.start(pod("train", 2))
        other.waiting("train", "lease")
    finally:
        rowen.run("lease", "end", 1)
    other.journal.started("train")
    other.journal.started("web")
    assert not buyer.journal.alive()


def test_job_is_held_after_two_failed_prologs(team, rowen, kubernetes):
    set_checks = lambda *checks: rowen.run("health", "set", kubernetes.write("health.yaml", {"checks": checks}))
    set_checks({"name": "mounts", "when": "prolog", "command": "false"})
    try:
        team.create(pod("train"))
        for _ in range(2):
            wait("the prolog to cordon the node", lambda: rowen.node()["duty"] != "in service", 30)
            rowen.run("node", "undrain", NODE)
        team.waiting("train", "hold")
    finally:
        set_checks()
    (held,) = rowen.jobs()
    rowen.run("job", "release", held["id"])
    team.journal.started("train")
    assert team.job()["id"] == held["id"]


def test_job_ends_when_a_preempted_workload_is_deleted(team, rowen, api):
    victim = team.start(job("victim", 1, template(8, LOW), podFailurePolicy=IGNORE_DISRUPTIONS))
    team.sbatch("slurm", 8)
    team.journal.started("slurm")
    api.delete(victim)
    wait("the victim's job to end", lambda: len(rowen.jobs()) == 1, 20)


def test_kubelet_mounts_a_local_volume_that_waited_for_its_pod(team, api, tmp_path):
    late = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}
    api.create(resource("storage.k8s.io/v1", "StorageClass", "local", **late))
    common, size = {"storageClassName": "local", "accessModes": ["ReadWriteOnce"]}, {"storage": "1Gi"}
    disk = common | {"capacity": size, "hostPath": {"path": str(tmp_path)}}
    api.create(resource("v1", "PersistentVolume", "disk", spec=disk))
    claim = {"volumeClaimTemplate": {"spec": common | {"resources": {"requests": size}}}}
    writer = container(command=["touch", "/data/result"], volumeMounts=[{"name": "data", "mountPath": "/data"}])
    pods = template(containers=[writer], volumes=[{"name": "data", "ephemeral": claim}])
    team.succeeded(team.create(job("train", 1, pods)))
    assert (tmp_path / "result").exists()


def test_the_time_limit_ends_the_job_of_a_cron_job(team, api):
    spec = {"schedule": "0 0 1 1 *", "suspend": True, "jobTemplate": {"spec": job("", 1, template())["spec"]}}
    cron = team.create(resource("batch/v1", "CronJob", "nightly", spec=spec))
    limited = team.create(owned(labeled(job("limited", 1, template()), {"rowen.dev/time-limit-seconds": "8"}), cron))
    wait("the Job to fail", lambda: condition(api.get(limited), "Failed"), 40)


def test_a_job_that_succeeds_before_all_its_pods_is_completed(team, rowen):
    policy = {"rules": [{"succeededIndexes": "0"}]}
    created = team.start(job("train", 2, template(), completionMode="Indexed", successPolicy=policy), 2)
    (number,) = team.job_ids()
    team.journal.finish("train-0")
    team.succeeded(created)
    wait("the job to end", lambda: not rowen.jobs())
    assert rowen.get(f"jobs/{number}")["state"] == "completed"


def test_only_a_wait_for_capacity_is_unschedulable(team, rowen):
    reason = lambda name: condition(team.pods(name)[0], "PodScheduled").get("reason")
    team.start(pod("other", 8))
    team.create(pod("next"))
    wait("the wait for capacity", lambda: reason("next") == "Unschedulable", 30)
    rowen.run("queue", "set", "default", "--limit=9")
    try:
        team.create(pod("over"))
        wait("the wait for the limit", lambda: reason("over") == "Waiting", 30)
        assert reason("next") == "Unschedulable"
    finally:
        rowen.run("queue", "set", "default", "--limit=none")
    rowen.run("job", "hold", f"{team.name}.next")
    wait("the hold", lambda: reason("next") == "Waiting", 30)
