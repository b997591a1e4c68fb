"""A Ray cluster that a batch script starts with `scontrol show hostnames` and `srun -w`. run.sh calls this."""

import json
import pathlib
import re
import sys
import tempfile

import harness
import slurm

from dev.testbed import free_port


def two_nodes():
    # Without this file, Ray queries the metadata services of cloud providers, even if usage statistics are disabled.
    (pathlib.Path.home() / "ray_bootstrap_config.yaml").write_text("provider: {type: local}\n")
    slurm.run("ray", "get-auth-token", "--generate")
    # The path must be short, because Ray creates Unix sockets below it.
    with tempfile.TemporaryDirectory(dir="/tmp", ignore_cleanup_errors=True) as directory:
        job = slurm.sbatch("ray.sbatch", free_port(), directory, slurm.PROGRAMS / "ray_driver.py")
        text = slurm.completed_output(job)
    squares, nodes = zip(*json.loads(re.search(r"^results (.*)", text, re.M)[1]))
    assert squares == (9, 16) and len(set(nodes)) == 2, (squares, nodes)


sys.exit(harness.run_cases("slurm-ray", [("actors run on the head node and on a worker node", two_nodes)]))
