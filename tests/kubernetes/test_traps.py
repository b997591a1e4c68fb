"""Checks the behaviors of Kubernetes that could give a GPU two owners, lose a job or misplace a pod.

Two traps have no test. Rowen installs no webhook that could block its own pods. Privileged pods can reach every GPU,
which docs/reference/kubernetes.md lists as a limit.
"""

import binding
import pytest
from cluster import CDI_DIR, NODE
from journal import IGNORE_SIGTERM, now_s
from manifests import (
    DRA,
    GPU,
    HIGH,
    HOSTNAME,
    IGNORE_DISRUPTIONS,
    KUEUE,
    LOW,
    claim_template,
    claiming_pod,
    container,
    job,
    kueue_group,
    pod,
    required,
    template,
)
from programs import Program
from scheduler import LEASE, Rowen
from team import Team

from api import condition, resource
from dev.testbed import wait


def start_victim(team, **options):
    """Starts a pod of low priority that has all GPUs, and that only SIGKILL stops."""
    return team.start(pod("victim", 8, labels=LOW, ticks=IGNORE_SIGTERM, **options))


def preempt(team):
    team.sbatch("slurm", 8)
    team.journal.started("slurm")
    assert not team.journal.alive("victim")


def test_only_the_planner_chooses_gpus(team, kubernetes, api):
    """With a device plugin the kubelet would choose, and with ResourceSlices kube-scheduler could."""
    team.sbatch("slurm", 3)
    team.journal.started("slurm")
    team.start(pod("train", 2))
    assert team.journal.runs("train")[0].gpus == set(team.job()["tasks"][0]["gpus"])
    team.create(pod("other", schedulerName="default-scheduler"))
    team.waiting("other")
    assert GPU not in kubernetes.node()["status"]["allocatable"]
    assert not api.list(DRA, "ResourceSlice")


def test_agent_rejects_claims_that_rowen_did_not_allocate(team, api):
    team.sbatch("owner-slurm", 1)
    team.create(pod("owner-pod"))
    used = {gpu for run in team.journal.started("owner", 2) for gpu in run.gpus}
    gpus = [*used, min(set(range(8)) - used)]
    # A manifest that was copied from a running pod has its annotations.
    annotations = team.pods("owner-pod")[0]["metadata"]["annotations"]
    for gpu in gpus:
        second = team.create(pod(f"second-{gpu}", schedulerName="manual", annotations=annotations))
        binding.allocate(api, second, NODE, [gpu])
        binding.bind(api, second, NODE)
    wait("the refusals", lambda: all(team.events(f"second-{gpu}", "FailedPrepareDynamicResources") for gpu in gpus))
    assert not team.journal.runs("second")
    assert len(team.journal.alive("owner")) == 2


def share_claim(team: Team, name: str, **options: object) -> None:
    """Creates a pod of kube-scheduler that names the only claim in the namespace."""
    (claim,) = team.api.list(DRA, "ResourceClaim", team.name)
    claims = [{"name": "gpus", "resourceClaimName": claim["metadata"]["name"]}]
    containers = [container(ticks=IGNORE_SIGTERM, resources={"claims": [{"name": "gpus"}]})]
    team.create(pod(name, schedulerName="default-scheduler", resourceClaims=claims, containers=containers, **options))


def allow_overlap(team: Team, *names: str) -> None:
    team.journal.read()
    team.journal.overlaps -= {found for found in team.journal.overlaps if set(found[1:]) <= set(names)}


def test_agent_stops_every_pod_that_shares_a_claim(team: Team, rowen: Rowen) -> None:
    start_victim(team)
    with rowen.kube.frozen():
        team.create(pod("bystander", 0, schedulerName="default-scheduler"))
        share_claim(team, "guest", restartPolicy="Always")
        share_claim(team, "late", initContainers=[container(0, "init")])
        team.journal.started("", 4)
        assert len(team.journal.runs("guest")[0].gpus) == 8
        preempt(team)
        assert {run.name for run in team.journal.alive()} == {"bystander.main", "late.init", "slurm"}
        team.journal.finish("late")
        has_failed = lambda name: any("CDI" in message for message in team.events(name, "Failed"))
        wait("the restart and the late start to fail", lambda: has_failed("guest") and has_failed("late"))
    assert len(team.journal.runs()) == 5
    allow_overlap(team, "victim.main", "guest.main")


def test_container_that_has_resolved_a_shared_device_cannot_start_after_its_release(team: Team, rowen: Rowen) -> None:
    """The restored CDI spec stands for a runtime that read it just before the agent deleted it."""
    start_victim(team)
    (path,) = CDI_DIR.glob("*.json")
    spec = path.read_text()
    with rowen.kube.frozen():
        share_claim(team, "late", initContainers=[container(0, "init")])
        team.journal.started("late")
        preempt(team)
        path.write_text(spec)
        team.journal.finish("late")
        wait("the start", lambda: team.events("late", "Failed") or team.journal.runs("late.main"))
        path.unlink()
    assert not team.journal.runs("late.main")
    assert ".marker" in team.events("late", "Failed")[0]


def test_rowen_kube_deletes_a_pod_that_shares_a_claim(team: Team) -> None:
    team.start(pod("owner"))
    share_claim(team, "guest")
    wait("the pod to disappear", lambda: not team.pods("guest"))
    assert "cannot be shared" in wait("the event", lambda: team.events("guest", "Stopped"))[0]
    assert [run.name for run in team.journal.alive()] == ["owner.main"]
    # The guest can start before it is deleted, in which case each later record of the owner counts as an overlap.
    team.journal.finish("owner")
    wait("the owner to exit", lambda: not team.journal.alive())
    allow_overlap(team, "owner.main", "guest.main")


@pytest.mark.parametrize("owner", [pod("owner"), claiming_pod("owner", "one")], ids=["resource", "template"])
def test_policy_refuses_to_share_a_claim(admission_policy: None, team: Team, rowen: Rowen, owner: dict) -> None:
    team.create(claim_template("one", 1))
    team.start(owner)
    with rowen.kube.frozen():
        share_claim(team, "guest-direct", nodeName=NODE)
        share_claim(team, "guest-scheduled")
        team.waiting("guest-scheduled", "cannot be shared")
        wait("the kubelet's refusal", lambda: team.events("guest-direct", "FailedPrepareDynamicResources"))
        assert [run.name for run in team.journal.alive()] == ["owner.main"]
        (claim,) = team.api.list(DRA, "ResourceClaim", team.name)
        assert [user["name"] for user in claim["status"]["reservedFor"]] == ["owner"]


def test_pod_is_bound_only_after_its_victim_has_stopped(team):
    """After a refusal to prepare a claim, the kubelet would wait for over a minute."""
    start_victim(team, grace_s=6)
    team.create(pod("train", 8, labels=HIGH))
    wait("the binding", lambda: team.bound("train"), pause_s=0.05)
    assert not team.journal.alive("victim")
    victim, train = team.journal.started("", 2)
    assert train.first_s - victim.last_s < 15
    assert not team.events("train", "FailedPrepareDynamicResources")


def test_forced_deletion_does_not_free_gpus(team, kubernetes, api):
    victim = team.start(pod("victim", 8, ticks=IGNORE_SIGTERM, grace_s=6))
    team.sbatch("slurm", 8)
    with kubernetes.programs["kubelet"].frozen():
        api.delete(victim, gracePeriodSeconds=0)
        assert not team.pods()
        team.journal.started("slurm")
        assert not team.journal.alive("victim")


def test_node_enforces_the_grace_period_without_kubelet_and_api_server(team, kubernetes):
    start_victim(team, grace_s=6)
    with kubernetes.programs["kubelet"].frozen(), kubernetes.programs["kube-apiserver"].frozen():
        submitted_s = now_s()
        preempt(team)
    (victim,) = team.journal.runs("victim")
    assert victim.sigterm_s >= submitted_s + 2.5
    assert victim.last_s - victim.sigterm_s == pytest.approx(3, abs=1.5)


def test_pod_that_was_preempted_before_the_kubelet_saw_it_never_starts(team, rowen, kubernetes):
    with kubernetes.programs["kubelet"].frozen():
        team.create(pod("victim", 8, labels=LOW))
        wait("the binding", team.bound)
        preempt(team)
    wait("the pod to disappear", lambda: not team.pods())
    assert not team.journal.runs("victim")


def test_stopping_pod_keeps_its_gpus_while_the_runtime_is_down(team, kubernetes):
    start_victim(team)
    with kubernetes.programs["containerd"].frozen():
        team.sbatch("slurm", 8)
        overdue_s = now_s() + 8
        wait("the pod to outlive its deadline", lambda: team.journal.runs("victim")[0].last_s > overdue_s, 20)
        assert not team.journal.runs("slurm")
    team.journal.started("slurm")


def test_killed_container_cannot_restart(team, rowen):
    start_victim(team, restartPolicy="Always")
    with rowen.kube.frozen():
        preempt(team)
        wait("the restart to fail", lambda: any("CDI" in message for message in team.events("victim", "Failed")))
    assert len(team.journal.runs("victim")) == 1


def test_crashed_container_restarts_on_its_gpus(team, kubernetes):
    team.start(pod("serve", 2, restartPolicy="Always"))
    wait("the pod to run", lambda: team.pods()[0]["status"]["phase"] == "Running")
    kubernetes.kubectl("exec", "--namespace", team.name, "serve", "--", "sh", "-c", "(sleep 1; kill 1) >&- 2>&- &")
    first, second = team.journal.started("serve", 2)
    assert first.gpus == second.gpus
    assert team.job()["state"] == "running"


def test_namespace_caps_the_grace_period(team, api):
    victim = start_victim(team, grace_s=3600)
    team.sbatch("slurm", 8)
    assert 4 <= wait("the deletion", lambda: api.get(victim)["metadata"].get("deletionGracePeriodSeconds")) <= 6
    assert condition(api.get(victim), "DisruptionTarget")["status"] == "True"
    first, _ = team.journal.started("", 2)
    assert first.last_s - first.sigterm_s == pytest.approx(6, abs=2)


def test_preemption_does_not_count_toward_the_retry_limit(team):
    victim = team.start(job("victim", 2, template(4, LOW), backoffLimit=0, podFailurePolicy=IGNORE_DISRUPTIONS), 2)
    earlier = team.job()
    preempt(team)
    team.journal.finish("slurm")
    team.journal.started("victim", 4)
    assert team.job()["id"] == earlier["id"]
    assert team.job()["goodput"]["lost_gpu_ms"] > 0
    team.journal.finish("victim")
    team.succeeded(victim)


def test_no_pod_of_a_gang_is_bound_while_a_claim_is_missing(team, api):
    """A bound pod without a claim would run without GPUs."""
    quota = team.limit_claims(1)
    for name in ("train-a", "train-b"):
        team.create(pod(name, **kueue_group("train", 2)))
    team.waiting("train", "quota")
    api.delete(quota)
    wait("the next attempt, which follows a rejection after a minute", team.bound, 75)
    assert all(run.gpus for run in team.journal.started("train", 2))


def test_pod_with_a_node_name_receives_no_gpus(team, rowen):
    """Such a pod bypasses every scheduler, and `NoSchedule` taints."""
    team.create(pod("direct", nodeName=NODE))
    wait("the pod to run or end", lambda: team.journal.runs() or not team.pods())
    assert not any(run.gpus for run in team.journal.runs())
    assert rowen.idle_gpus() == 8


@pytest.mark.parametrize("name", ["cpu", "memory"])
def test_requests_of_other_pods_are_not_given_away(team, kubernetes, name):
    everything = {name: kubernetes.node()["status"]["allocatable"][name]}
    team.start(pod("other", 0, limits=everything, schedulerName="default-scheduler"))
    team.create(pod("later-pod", limits={"cpu": "1", "memory": "1Gi"}))
    team.waiting("later-pod")
    team.sbatch("later-slurm", 1, "--cpus-per-task=1", "--mem=1G")
    assert not team.journal.alive("later")
    team.journal.finish("other")
    team.journal.started("later", 2)


def test_pod_waits_until_the_kubelet_has_released_the_cores_of_its_victim(team, kubernetes):
    """The kubelet would fail the pod with `OutOfcpu`."""
    cores = {"cpu": kubernetes.node()["status"]["allocatable"]["cpu"]}
    start_victim(team, limits=cores)
    team.start(pod("train", 8, labels=HIGH, limits=cores))


def test_disruption_budget_does_not_block_preemption(team):
    team.create(resource("policy/v1", "PodDisruptionBudget", "all", spec={"minAvailable": 1, "selector": {}}))
    start_victim(team)
    preempt(team)
    wait("the pod to disappear", lambda: not team.pods())


def test_no_finalizer_waits_for_rowen_kube(team, rowen, api):
    train = team.start(pod("train"))
    with rowen.kube.frozen():
        api.delete(train)
        wait("the pod and its claim to disappear", lambda: not team.pods() + api.list(DRA, "ResourceClaim", team.name))


def test_unsupported_constraints_give_events(team, rowen, api):
    storage = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}
    api.create(resource("storage.k8s.io/v1", "StorageClass", "late", **storage))
    spec = {"storageClassName": "late", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    team.create(resource("v1", "PersistentVolumeClaim", "data", spec=spec))
    team.create(claim_template("nic", 1, "nic.example.com"))
    term = {"topologyKey": HOSTNAME, "labelSelector": {"matchLabels": {"app": "database"}}}
    spread = term | {"maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}
    cases = {
        "affinity": pod("a", affinity={"podAffinity": required([term])}),
        "spread": pod("b", topologySpreadConstraints=[spread]),
        "volume": pod("c", volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]),
        "claim": claiming_pod("d", "nic"),
        "example.com/row": pod("e", annotations={f"{KUEUE}/podset-required-topology": "example.com/row"}),
        "example.com/fpga": pod("f", limits={"example.com/fpga": 1}),
        "time limit": pod("g", labels={"rowen.dev/time-limit-seconds": "soon"}),
    }
    for case in cases.values():
        team.create(case)
    for word, case in cases.items():
        team.waiting(case["metadata"]["name"], word)
    assert rowen.idle_gpus() == 8


def test_node_selector_affinity_and_gate_hold_pods_until_they_are_met(team, kubernetes, api):
    terms = [{"matchExpressions": [{"key": "zone", "operator": "In", "values": ["a", "b"]}]}]
    gated = team.create(pod("gated", schedulingGates=[{"name": "example.com/approval"}]))
    team.create(pod("zone-a", nodeSelector={"zone": "a"}))
    team.create(pod("zone-b", affinity={"nodeAffinity": required({"nodeSelectorTerms": terms})}))
    team.waiting("zone-a", "selector")
    team.waiting("zone-b", "affinity")
    api.patch(kubernetes.node(), {"metadata": {"labels": {"zone": "a"}}})
    team.journal.started("zone", 2)
    assert team.rowen.idle_gpus() == 6
    api.patch(gated, {"spec": {"schedulingGates": None}})
    team.journal.started("gated")


@pytest.mark.parametrize("conflict", ["port", "affinity"])
def test_conflicting_pods_that_arrive_together_run_in_turn(team, rowen, conflict):
    term = {"topologyKey": HOSTNAME, "labelSelector": {"matchLabels": {"app": "serve"}}}
    options = {
        "port": {"containers": [container(ports=[{"containerPort": 80, "hostPort": 14080}])]},
        "affinity": {"labels": {"app": "serve"}, "affinity": {"podAntiAffinity": required([term])}},
    }
    with rowen.kube.frozen():
        for name in "ab":
            team.create(pod(name, **options[conflict]))
    (first,) = team.journal.started("")
    second = "b" if first.name == "a.main" else "a"
    team.waiting(second, conflict)
    team.journal.finish(first.name)
    team.journal.started(second)


def test_restarts_of_the_agent_and_the_kubelet_stop_no_pod(team, rowen, kubernetes):
    team.start(pod("earlier"))
    rowen.agent.restart()
    team.start(pod("middle"))
    kubernetes.programs["kubelet"].restart()
    team.start(pod("later"))
    assert len(team.journal.alive()) == len(team.journal.runs()) == 3


def test_second_copy_takes_over_from_a_frozen_rowen_kube(team, rowen, api):
    holder = lambda: api.get(LEASE)["spec"]["holderIdentity"]
    team.start(job("earlier", 2, template()), 2)
    first, first_holder = rowen.kube, holder()
    rowen.kube = Program(rowen.directory, "rowen-kube-2", first.words, first.env).start()
    try:
        with first.frozen():
            team.create(pod("middle"))
            wait("the second copy to take over", lambda: holder() != first_holder, 20)
            team.journal.started("middle")
        team.start(pod("later"))
        assert len(team.journal.alive()) == len(team.journal.runs()) == 4
        assert len(rowen.jobs()) == 3
    finally:
        first.kill()


def test_unreachable_node_stops_its_pods_before_the_job_is_requeued(team, rowen, kubernetes):
    # With witnesses, the jobs of a cluster's only node would wait for an operator.
    rowen.run("cluster", "set-timing", "--witnesses", "off")
    wait("the agent to receive the setting", lambda: not rowen.node().get("outlasts_outage"))
    team.start(job("train", 1, template(8, ticks=IGNORE_SIGTERM), podFailurePolicy=IGNORE_DISRUPTIONS))
    path = f"jobs/{team.job()['id']}"
    with kubernetes.programs["kubelet"].frozen(), rowen.agent.frozen():
        wait("the job to be requeued", lambda: rowen.get(path)["state"] == "queued")
        assert not team.journal.alive()
        wait("the condition", lambda: condition(kubernetes.node(), "RowenUnavailable").get("status") == "True")
    team.journal.started("train", 2)
