"""Parsl's SlurmProvider with SrunLauncher. run.sh calls this."""

import sys

import harness
import parsl
import slurm
from parsl.executors import HighThroughputExecutor
from parsl.jobs.states import JobState
from parsl.launchers import SrunLauncher
from parsl.providers import SlurmProvider


@parsl.python_app
def square(number):
    """Waits for the other call, so that the two calls run on different workers."""
    import os
    import pathlib
    import time

    pathlib.Path(f"started-{number}").touch()
    while len(list(pathlib.Path().glob("started-*"))) < 2:
        time.sleep(0.05)
    return number * number, os.environ["SLURM_JOB_ID"], os.environ["SLURMD_NODENAME"]


def block_of_two_nodes():
    provider = SlurmProvider(
        nodes_per_block=2, cores_per_node=1, mem_per_node=1, launcher=SrunLauncher(), cmd_timeout=60)
    executor = HighThroughputExecutor(provider=provider, address="127.0.0.1", max_workers_per_node=1)
    with parsl.load(parsl.Config(executors=[executor], strategy_period=0.2)):
        try:
            calls = [square(3), square(4)]
            squares, jobs, nodes = zip(*(call.result(slurm.LIMIT_S) for call in calls))
            [job] = provider.resources
            assert squares == (9, 16) and jobs == (job, job) and len(set(nodes)) == 2, (squares, jobs, nodes)
            # Parsl itself polls only once a minute, and has no setting for that interval.
            [status] = provider.status([job])
            assert status.state == JobState.RUNNING, status
        except TimeoutError as error:
            raise AssertionError(f"no result: {executor.status_facade}") from error
    assert slurm.final_state(job) == "CANCELLED"


if __name__ == "__main__":
    sys.exit(harness.run_cases("slurm-parsl", [("a block runs apps on two nodes and is canceled", block_of_two_nodes)]))
