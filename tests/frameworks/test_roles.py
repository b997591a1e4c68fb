#!/usr/bin/env python3
"""The examples in examples/roles. roles.sh calls this."""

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
REPLICAS = 4


def attempts(job):
    """The attempt of each running replica, by role and number."""
    replicas = json.loads(rowen("job", "replicas", job, "-o", "json"))
    return {(one["role"], one["number"]): one["attempt"] for one in replicas if one["state"] == "running"}


def full_step(job, replica):
    """The replica's latest step if all replicas took part in it."""
    found = re.search(rf"^step (\d+) replicas {REPLICAS} ", rowen("logs", f"{job}_train_{replica}", "--stdout", "-n", 1))
    return found and int(found[1])


def kill(job, replica):
    wanted = {f"ROWEN_JOB_ID={job}", "ROWEN_ROLE=train", f"ROWEN_REPLICA={replica}", f"STEPS_FILE={harness.WORK}/steps"}
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        try:
            if wanted <= set((process / "environ").read_text().split("\0")):
                return os.kill(int(process.name), signal.SIGKILL)
        except (OSError, UnicodeError):
            continue
    raise AssertionError(f"replica {replica} has no process")


def torchft():
    steps_file, draws = harness.WORK / "steps", random.Random(1)
    settings = {"env.PYTHON": harness.PYTHON, "env.STEPS": 1_000_000, "env.STEPS_FILE": steps_file}
    job = harness.submit("examples/roles/torchft.yaml", settings)
    wait("all replicas", lambda: len(attempts(job)) == REPLICAS + 1, 60)
    step = wait("the first step", lambda: full_step(job, 0), 90)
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
    (harness.WORK / "steps.new").write_text(str(step + 50))
    (harness.WORK / "steps.new").rename(steps_file)
    assert harness.wait_for_end(job)["attempt"] == 1
    log = rowen("logs", job, "--stdout")
    weights, losses = re.findall(r"weights (\w+)", log), [float(loss) for loss in re.findall(r"^train_0 .* loss (\S+)", log, re.M)]
    assert len(weights) == REPLICAS and len(set(weights)) == 1, weights
    assert losses[-1] < losses[0] / 20, f"the loss went from {losses[0]} to {losses[-1]}"
    return f"{step + 50} steps, loss {losses[0]} to {losses[-1]}"


def ray():
    job = harness.submit("examples/roles/ray.yaml", {"env.PYTHON": harness.PYTHON})
    end = harness.wait_for_end(job)
    assert end["tasks"][0]["gpus"] == [] and end["gpus"] == 2
    assert re.search(r"sum 2470 from [23] replicas", harness.logs(job, 0)), harness.logs(job, 0)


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
]
sys.exit(harness.run_cases("roles", CASES))
