"""dask-jobqueue's SLURMCluster. run.sh calls this."""

import logging
import os
import pathlib
import sys

import harness
import slurm
from dask_jobqueue import SLURMCluster
from distributed import Client


def two_workers():
    cluster = SLURMCluster(
        cores=1, memory="1GB", nanny=False, log_directory="logs", local_directory=".", silence_logs=logging.ERROR,
        job_extra_directives=["--gres=gpu:1"], worker_extra_args=["--host", "127.0.0.1", "--no-dashboard"],
        scheduler_options={"host": "127.0.0.1", "dashboard": False, "dashboard_address": "127.0.0.1:0"})
    with cluster, Client(cluster) as client:
        cluster.scale(jobs=2)
        client.wait_for_workers(2, timeout=slurm.LIMIT_S)
        total = client.submit(sum, client.map(lambda number: number * number, range(10))).result(slurm.LIMIT_S)
        assert total == 285, total
        jobs = sorted(worker.job_id for worker in cluster.workers.values())
        found = sorted(client.run(lambda: os.environ["SLURM_JOB_ID"]).values())
        assert found == jobs, (found, jobs)
    for job in jobs:
        # A worker can exit by itself before `scancel` arrives.
        assert slurm.final_state(job) in ("CANCELLED", "COMPLETED"), slurm.field(job, "State")
        assert "Registered to" in pathlib.Path(f"logs/dask-worker-{job}.err").read_text()


sys.exit(harness.run_cases("slurm-dask", [("two worker jobs compute a sum and are stopped", two_workers)]))
