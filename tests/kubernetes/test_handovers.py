"""Passes GPUs between pods, Slurm jobs and fillers while programs are killed and frozen.

In each round, a pod or a Slurm job preempts the filler, the other kind preempts it in turn, and the filler returns.
Pods ignore SIGTERM and the other workloads exit late, so a GPU that is released early appears in the journal.
ROWEN_CI_SAMPLE seeds the order and timing of the faults.
"""

import os
import random
import subprocess
import time
from collections import Counter
from dataclasses import dataclass

import pytest
from journal import IGNORE_SIGTERM, Journal, now_s
from manifests import FILLER, HIGH, IGNORE_DISRUPTIONS, LOW, deployment, job, labeled, pod, template
from programs import wait

REPLICAS = 3
ROUNDS = 34
LATE_TICKS = 10
# Longer than a pod's grace period, and than an election.
FAULT_S = 4
KUBERNETES_PROGRAMS = ("kubelet", "rowen-kube", "kube-apiserver")


@dataclass(frozen=True)
class Round:
    victim: str
    program: str | None = None
    fault: str | None = None


def test_checker_catches_two_processes_on_one_gpu(tmp_path):
    journal = Journal(tmp_path)

    def start(name, gpus):
        process = subprocess.Popen(journal.command(name), env={"ROWEN_GPUS": gpus})
        journal.started(name)
        return process

    with start("a", "0,1"), start("b", "2"):
        journal.finish("")
    with start("c", "1,2"):
        journal.check()
        with start("d", "2,3"):
            journal.alive()
            journal.finish("")
    assert journal.overlaps == {(2, "c", "d")}
    with pytest.raises(AssertionError, match="two owners"):
        journal.check()


def test_pod_slurm_job_and_filler_share_a_node(team, rowen):
    team.start(pod("pod", 3))
    team.sbatch("slurm", 3)
    team.journal.started("slurm")
    deploy_filler(team, 2)
    team.journal.started("filler")
    runs = team.journal.alive()
    rowen.run("filler", "remove", "filler")
    assert len(runs) == 3
    assert sorted(gpu for run in runs for gpu in run.gpus) == list(range(8))


def test_no_gpu_has_two_owners_in_100_handovers_with_15_faults(team, rowen, capsys):
    seed = int(os.environ.get("ROWEN_CI_SAMPLE", "1"))
    rng = random.Random(seed)
    rounds = plan_rounds(rng)
    deploy_filler(team, 6)
    team.journal.started("filler")
    for number, plan in enumerate(rounds):
        print(f"{now_s()}: seed {seed}, round {number}: {plan}")
        if number == ROUNDS // 2:
            rowen.run("filler", "remove", "filler")
            team.start(labeled(deployment("filler-pod", 1, template(6, ticks=IGNORE_SIGTERM)), FILLER))
        play_round(team, f"{number:02}", plan, rng)
        team.journal.check()

    handovers = count_handovers(team.journal)
    faults = sum(plan.fault is not None for plan in rounds)
    with capsys.disabled():
        print(f"\n{handovers.total()} handovers with {faults} faults: {dict(handovers)}")
    assert handovers.total() >= 100 and faults == 15
    assert all(len(run.gpus) == 6 for run in team.journal.runs())
    assert not rowen.get("status")["violations"]


def plan_rounds(rng):
    rounds = []
    for program in (*KUBERNETES_PROGRAMS, "agent", "leader"):
        rounds += [Round("pod", program, "killed"), Round("pod", program, "frozen")]
        rounds.append(Round("slurm", program, rng.choice(["killed", "frozen"])))
    rounds += [Round("slurm" if number % 3 else "pod") for number in range(ROUNDS - len(rounds))]
    rng.shuffle(rounds)
    return rounds


def play_round(team, number, plan, rng):
    victim, successor = f"{plan.victim}-{number}", f"{'slurm' if plan.victim == 'pod' else 'pod'}-{number}"
    remove_victim = submit(team, victim, LOW)
    team.journal.started(victim)
    fault = plan.fault and getattr(find_program(team.rowen, plan.program), plan.fault)
    if plan.victim == "pod" and plan.program in KUBERNETES_PROGRAMS:
        # A Slurm job must receive a pod's GPUs without any help from these programs.
        with fault():
            submit(team, successor, HIGH)
            team.journal.started(successor)
    else:
        submit(team, successor, HIGH)
        if fault:
            time.sleep(rng.uniform(0, 1.5))
            with fault():
                time.sleep(FAULT_S)
        team.journal.started(successor)
    remove_victim()
    wait("the victim's pods to disappear", lambda: not team.pods(victim))
    finished_s = now_s()
    team.journal.finish(successor)
    team.journal.started("filler", since_s=finished_s)


def submit(team, name, pod_priority):
    """Requests six of the eight GPUs, and returns a function that removes the workload."""
    if name.startswith("slurm"):
        number = team.sbatch(name, 6, ticks=LATE_TICKS)
        return lambda: team.rowen.run("cancel", number)
    pods = template(6, pod_priority, ticks=IGNORE_SIGTERM)
    created = team.create(job(name, 1, pods, podFailurePolicy=IGNORE_DISRUPTIONS))
    return lambda: team.api.delete(created)


def find_program(rowen, name):
    programs = rowen.kubernetes.programs | {"rowen-kube": rowen.kube, "agent": rowen.agent}
    return rowen.leader() if name == "leader" else programs[name]


def deploy_filler(team, gpus):
    spec = {
        "name": "filler",
        "model": "journal",
        "command": team.journal.command("filler", LATE_TICKS),
        "resources": {"gpus": gpus},
        "instances": {"min": 0, "max": 1},
        "value_per_gpu_hour": 1,
        "warm_up": "0s",
        "notice": "2s",
    }
    team.rowen.run("filler", "deploy", team.rowen.kubernetes.write("filler.yaml", spec))


def count_handovers(journal):
    """Counts, by kind, the processes that took GPUs from another kind of workload. Each counts once for all its GPUs."""
    kind = lambda name: name.split("-")[0]
    return Counter(
        kind(run.name)
        for process, run in journal.processes.items()
        if any(kind(name) != kind(run.name) for name in journal.predecessors[process])
    )
