"""TorchX's `slurm` scheduler, which submits one component of a heterogeneous job per replica. run.sh calls this.

The latest release reads a job's status from `sacct`, and the nightly build from `squeue --json`."""

import importlib.metadata
import pathlib
import sys

import harness
import slurm
from torchx import specs
from torchx.runner import get_runner
from torchx.schedulers.api import Stream
from torchx.specs import AppState

from dev.testbed import wait

NIGHTLY = "torchx-nightly" in importlib.metadata.packages_distributions()["torchx"]
runner = get_runner()


def role(name, script, gpus, replicas=1, **more):
    return specs.Role(
        name=name, image="", entrypoint="bash", args=["-c", script], num_replicas=replicas,
        resource=specs.Resource(cpu=1, gpu=gpus, memMB=512), **more)


def submit(*roles):
    return runner.run(specs.AppDef("test", list(roles)), "slurm", {"time": "10", "comment": "from TorchX"})


def wait_for(app, state):
    def reached():
        status = runner.status(app)
        if status and status.state != state:
            assert not status.is_terminal(), f"{status.state} instead of {state}: {slurm.output(job_of(app))}"
            return None
        return status
    return wait(f"{app} to be {state}", reached, slurm.LIMIT_S)


def job_of(app):
    return specs.parse_app_handle(app)[2]


def log(app, name, replica, stream=Stream.STDOUT):
    return [line.strip() for line in runner.log_lines(app, name, replica, streams=stream)]


def replicas(status):
    return [(replica.role, replica.id, replica.state) for role in status.roles for replica in role.replicas]


def two_replicas():
    # TorchX substitutes its own macros in the script, so the shell's variables have no braces.
    script = (
        f'echo "replica $REPLICA of job {specs.macros.app_id}"; echo "error $REPLICA" >&2; '
        "getent ahosts $SLURM_JOB_NODELIST_HET_GROUP_0 >/dev/null && echo resolved; "
        "until [ -e released ]; do sleep 0.1; done")
    app = submit(role("trainer", script, gpus=1, replicas=2, env={"REPLICA": specs.macros.replica_id}))
    running = wait_for(app, AppState.RUNNING)
    assert replicas(running) == [("trainer", k, AppState.RUNNING) for k in (0, 1)], running
    pathlib.Path("released").touch()
    done = wait_for(app, AppState.SUCCEEDED)
    assert replicas(done) == [("trainer", k, AppState.SUCCEEDED) for k in (0, 1)], done
    for k in (0, 1):
        assert log(app, "trainer", k) == [f"replica {k} of job {job_of(app)}", "resolved"], log(app, "trainer", k)
        assert log(app, "trainer", k, Stream.STDERR) == [f"error {k}"], log(app, "trainer", k, Stream.STDERR)
    assert slurm.run("torchx", "log", "--streams", "stdout", f"{app}/trainer/1").count("replica 1 of job") == 1


def different_roles():
    count_gpus = "echo $CUDA_VISIBLE_DEVICES | tr , ' ' | wc -w"
    app = submit(role("trainer", count_gpus, gpus=2), role("reader", count_gpus, gpus=1))
    wait_for(app, AppState.SUCCEEDED)
    found = log(app, "trainer", 0) + log(app, "reader", 0)
    assert found == ["2", "1"], found


def retries():
    script = "echo attempt $SLURM_RESTART_COUNT >>attempts; exit 3"
    app = submit(role("failing", script, gpus=0, max_retries=1))
    wait_for(app, AppState.FAILED)
    attempts = pathlib.Path("attempts").read_text().splitlines()
    assert len(attempts) == 2 and attempts[1] == "attempt 1", attempts


def cancel_and_list():
    app = submit(role("sleeper", "sleep 600", gpus=1, replicas=2))
    wait_for(app, AppState.RUNNING)
    runner.cancel(app)
    wait_for(app, AppState.CANCELLED)
    listed = {entry.app_id: entry.state for entry in runner.list("slurm")}
    assert listed.get(job_of(app)) == AppState.CANCELLED, listed


cases = [
    ("two replicas report their status and logs", two_replicas),
    ("each role receives its own GPUs", different_roles),
    ("a failing app is retried once, then fails", retries),
]
# TorchX 0.7.0 cannot parse `CANCELLED by UID`, or the `sacct --json` of Slurm 23.11 and later.
if NIGHTLY:
    cases.append(("a canceled app is listed as canceled", cancel_and_list))
sys.exit(harness.run_cases("slurm-torchx-nightly" if NIGHTLY else "slurm-torchx", cases))
