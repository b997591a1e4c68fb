"""submitit's Slurm executor: jobs, arrays, and requeues with a checkpoint. run.sh calls this."""

import os
import pathlib
import sys
import time

import harness
import slurm
import submitit
from harness import rowen

from dev.testbed import wait


def executor(**parameters):
    # AutoExecutor would run the functions locally if it did not detect Slurm.
    found = submitit.AutoExecutor("logs")
    assert found.cluster == "slurm", found.cluster
    # With a limit of 10 minutes or less, submitit treats every signal as a timeout.
    found.update_parameters(timeout_min=60, **parameters)
    return found


def results(job):
    """Waits until Slurm reports that the job has completed, and returns the result of each task.

    `job.done()` is true as soon as the tasks have written their results, before `srun` has written their output.
    """
    state = slurm.final_state(job.job_id)
    assert state == "COMPLETED", f"job {job.job_id} is {state}: {job.stdout()}{job.stderr()}"
    return job.results()


def describe_task():
    env = submitit.JobEnvironment()
    print(f"rank {env.global_rank} was here")
    return env.job_id, env.global_rank, env.node, env.local_rank, env.num_tasks, len(env.hostnames)


def two_nodes():
    job = executor(nodes=2, tasks_per_node=2, gpus_per_node=2, mem_gb=1, slurm_comment="a b").submit(describe_task)
    found = results(job)
    assert found == [(job.job_id, rank, rank // 2, rank % 2, 4, 2) for rank in range(4)], found
    for rank in range(4):
        text = job.task(rank).stdout()
        assert text.count("was here") == 1 and f"rank {rank} was here" in text, f"rank {rank} wrote {text!r}"
    assert job.get_info()["State"] == "COMPLETED", job.get_info()
    assert slurm.field(job.job_id, "Comment") == "a b"


def square_when_released(number):
    pathlib.Path(f"started-{number}").touch()
    while not os.path.exists("released"):
        time.sleep(0.05)
    return submitit.JobEnvironment().job_id, number * number


def array():
    jobs = executor(slurm_array_parallelism=2).map_array(square_when_released, range(3))
    wait("two array tasks to start", lambda: all(os.path.exists(f"started-{n}") for n in (0, 1)), slurm.LIMIT_S)
    states = lambda: [job.watcher.get_state(job.job_id, mode="force") for job in jobs]
    wait("two array tasks to be RUNNING", lambda: states()[:2] == ["RUNNING", "RUNNING"], 30)
    assert states()[2] == "PENDING" and not os.path.exists("started-2"), states()
    pathlib.Path("released").touch()
    found = [results(job)[0] for job in jobs]
    assert found == [(job.job_id, number * number) for number, job in enumerate(jobs)], found


class Counter(submitit.helpers.Checkpointable):
    """Counts until it is interrupted. After a restart, returns the count in its checkpoint."""

    count = 0

    def __call__(self):
        if self.count:
            return self.count, os.environ["SLURM_RESTART_COUNT"]
        while True:
            self.count += 1
            if self.count == 3:
                print("counting")
            time.sleep(0.05)


def evict(job):
    """Preempts the job by draining its node, which it has to itself."""
    node = slurm.field(job, "NodeList")
    rowen("node", "drain", node)
    rowen("node", "undrain", node)


def resumes(interrupt, **parameters):
    job = executor(gpus_per_node=1, **parameters).submit(Counter())
    wait("the job to count", lambda: "counting" in (job.stdout() or ""), slurm.LIMIT_S)
    interrupt(job.job_id)
    [(count, restarts)] = results(job)
    assert count >= 3 and restarts == "1", (count, restarts)
    # The second attempt appends to the log of the first.
    for line in ("counting", "Calling checkpoint method", f"Requeued job {job.job_id}", "completed successfully"):
        assert job.stdout().count(line) == 1, f"expected {line!r} once in: {job.stdout()}{job.stderr()}"


sys.exit(harness.run_cases("slurm-submitit", [
    ("four tasks on two nodes return their ranks", two_nodes),
    ("an array with %2 runs two tasks at a time", array),
    ("a preempted job resumes from its checkpoint", lambda: resumes(evict, slurm_exclusive=True)),
    ("a signaled job requeues itself", lambda: resumes(lambda job: slurm.run("scancel", job, "--signal", "USR2"))),
]))
