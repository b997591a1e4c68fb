#!/usr/bin/env python3
"""The examples in examples/roles. roles.sh calls this."""

import contextlib
import json
import os
import pathlib
import random
import re
import signal
import sys

import harness
from harness import rowen

from dev.testbed import wait

DISRUPTIONS = 30
CRASHES = 20
REPLICAS = 4


def attempts(job):
    """The attempt of each running replica, by role and number."""
    replicas = json.loads(rowen("job", "replicas", job, "-o", "json"))
    return {(one["role"], one["number"]): one["attempt"] for one in replicas if one["state"] == "running"}


def full_step(job, replica):
    """The replica's latest step if all replicas took part in it."""
    found = re.search(rf"^step (\d+) replicas {REPLICAS} ", rowen("logs", f"{job}_train_{replica}", "--stdout", "-n", 1))
    return found and int(found[1])


def pid_of(job, replica):
    wanted = {f"ROWEN_JOB_ID={job}", "ROWEN_ROLE=train", f"ROWEN_REPLICA={replica}", f"STEPS_FILE={harness.WORK}/steps"}
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        try:
            if wanted <= set((process / "environ").read_text().split("\0")):
                return int(process.name)
        except (OSError, UnicodeError):
            continue
    raise AssertionError(f"replica {replica} has no process")


def kill(job, *replicas):
    for pid in [pid_of(job, replica) for replica in replicas]:
        os.kill(pid, signal.SIGKILL)


def set_last_step(step):
    (harness.WORK / "steps.new").write_text(str(step))
    (harness.WORK / "steps.new").rename(harness.WORK / "steps")


@contextlib.contextmanager
def training(required):
    """A torchft job on all GPUs, and its first step. A case that fails leaves the GPUs to the next one."""
    set_last_step(1_000_000)
    settings = {"env.PYTHON": harness.PYTHON, "env.STEPS_FILE": harness.WORK / "steps", "roles.train.replicas": required}
    job = harness.submit("examples/roles/torchft.yaml", settings)
    try:
        wait("all replicas", lambda: len(attempts(job)) == REPLICAS + 1, 60)
        yield job, wait("the first step", lambda: full_step(job, 0), 90)
    finally:
        if harness.show(job)["state"] not in harness.ENDED:
            rowen("job", "cancel", job)


def torchft():
    with training(required=2) as (job, step):
        return finish(job, disrupt(job, step))


def torchft_with_waiting_jobs():
    # All replicas are required, because a waiting job would preempt an extra one.
    with training(required=REPLICAS) as (job, step):
        requests = [("-g", 8), ("-g", 8, "--priority", 10), ("-g", 1)]
        waiting = [rowen("submit", "--parsable", *request, "--", "true", good=(3,)).strip() for request in requests]
        # Each replica's backoff doubles from 2 to 32 s. Crashes in pairs halve the total, to 124 s.
        for number in range(0, CRASHES, 2):
            step = crash(job, step, [number % REPLICAS, (number + 1) % REPLICAS], waiting)
        assert sum(attempts(job).values()) == REPLICAS + 1 + CRASHES
        note = finish(job, wait("the latest step", lambda: full_step(job, 0)))
    for other in waiting:
        harness.wait_for_end(other, 30)
    return note


def crash(job, step, victims, waiting):
    """Kills these replicas, checks that only they restart, and returns a step after they have rejoined."""
    expected = attempts(job)
    for victim in victims:
        expected["train", victim] += 1
    kill(job, *victims)
    wait("the restarts", lambda: all(attempts(job).get(("train", one)) == expected["train", one] for one in victims), 90, 1)
    later = min(wait("the replica to rejoin", lambda one=one: full_step(job, one), 120, 1) for one in victims)
    assert later > step, f"replicas {victims} went back from step {step} to {later}"
    assert attempts(job) == expected, f"a healthy replica restarted:\n{rowen('job', 'show', job)}"
    for other in waiting:
        assert harness.show(other)["attempt"] == 0, f"a waiting job took the GPUs:\n{rowen('job', 'show', other)}"
    return later


def disrupt(job, step):
    """Alternates between kills and preemptions, and returns the latest step."""
    draws = random.Random(1)
    for number in range(DISRUPTIONS):
        before, victim = attempts(job), draws.randrange(REPLICAS)
        if number % 2 == 0:
            kill(job, victim)
        else:
            harness.wait_for_end(rowen("submit", "--parsable", "-g", 8, "--", "true", good=(0, 3)).strip())

        def restarted(before=before):
            now = attempts(job)
            return now.keys() == before.keys() and [key for key in now if now[key] != before[key]]

        changed = wait("a restart", restarted, 90)
        assert len(changed) == 1 and changed[0][0] == "train", f"{changed} restarted:\n{rowen('job', 'show', job)}\n{rowen('logs', job, '--stderr')[-4000:]}"
        assert number % 2 == 1 or changed[0][1] == victim, f"{changed} restarted instead of replica {victim}"
        later = wait("the replica to rejoin", lambda changed=changed: full_step(job, changed[0][1]), 120)
        assert later > step, f"{changed} went back from step {step} to {later}:\n{rowen('logs', job, '-n', 3)}"
        step = later
    assert sum(attempts(job).values()) == REPLICAS + 1 + DISRUPTIONS
    return step


def finish(job, step):
    """Ends the training soon after this step, and checks its result."""
    set_last_step(step + 50)
    assert harness.wait_for_end(job)["attempt"] == 1
    log = rowen("logs", job, "--stdout")
    weights, losses = re.findall(r"weights (\w+)", log), [float(loss) for loss in re.findall(r"^train_0 .* loss (\S+)", log, re.M)]
    assert len(weights) == REPLICAS and len(set(weights)) == 1, weights
    assert losses[-1] < losses[0] / 20, f"the loss went from {losses[0]} to {losses[-1]}"
    return f"{step + 50} steps, loss {losses[0]} to {losses[-1]}"


def ray(settings=None):
    job = harness.submit("examples/roles/ray.yaml", {"env.PYTHON": harness.PYTHON} | (settings or {}))
    end = harness.wait_for_end(job)
    assert end["tasks"][0]["gpus"] == [] and end["gpus"] == 2
    assert re.search(r"sum 2470 from [23] replicas", harness.logs(job, 0)), harness.logs(job, 0)


def ray_behind_a_filler():
    nodes = json.loads(rowen("node", "list", "-o", "json"))["nodes"]
    filler = {
        "name": "serve",
        "resources": {"gpus": len(nodes[0]["gpus"]), "cpus": nodes[0]["cpus"]},
        "instances": {"min": 0, "max": len(nodes)},
        "warm_up": "0s",
        "settle": "0s",
        "notice": "2s",
        "withdraw": "0s",
        "command": f'touch "{harness.WORK}/serves.$ROWEN_NODE"; exec sleep 600',
    }
    file = harness.WORK / "filler.json"
    file.write_text(json.dumps(filler))
    rowen("filler", "deploy", file)
    try:
        wait("an instance on each node", lambda: len(list(harness.WORK.glob("serves.*"))) == len(nodes), 60)
        ray({"roles.head.resources.cpus": 4, "roles.worker.resources.cpus": 8})
    finally:
        rowen("filler", "remove", "serve", "--yes")


def reinforcement_learning():
    job = harness.submit("examples/roles/rl.yaml", {"env.UPDATES": 300})

    def workers():
        counts = re.findall(r"rollout workers: (\d+)", harness.logs(job, 0)) if harness.show(job)["attempt"] else []
        return counts[-1:]

    wait("6 rollout workers", lambda: workers() == ["6"], 60)
    other = rowen("submit", "--parsable", "-n", 2, "-g", 8, "--", "sleep", 600, good=(0, 3)).strip()
    wait("2 rollout workers", lambda: workers() == ["2"], 60)
    rowen("job", "cancel", other)
    assert harness.wait_for_end(job)["attempt"] == 1
    rewards = [float(reward) for reward in re.findall(r"reward (\S+)", harness.logs(job, 0))]
    assert max(rewards[-3:]) > 0.9, rewards


CASES = [
    ("a reinforcement learning loop follows the idle GPUs", reinforcement_learning),
    ("Ray runs with a head that has no GPU", ray),
    (f"torchft trains through {DISRUPTIONS} kills and preemptions", torchft),
    (f"torchft keeps its GPUs through {CRASHES} crashes while other jobs wait", torchft_with_waiting_jobs),
    ("Ray starts through a filler that has all GPUs and cores", ray_behind_a_filler),
]
sys.exit(harness.run_cases("roles", CASES))
